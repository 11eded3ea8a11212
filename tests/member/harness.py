"""A cluster of real members without clock, disk or network: their effects are carried out immediately."""

from __future__ import annotations

from random import Random

from miniraft.api.operations import COMMANDS
from miniraft.member.commands import CommandKind, RequestKind
from miniraft.member.config import MemberConfig
from miniraft.member.position import load_position
from miniraft.member.start.bootstrap import NOTHING, new_cluster, seed_store
from miniraft.member.start.restore import restore_member
from miniraft.pb.auth_pb2 import Permission
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.pb.rpc_pb2 import PutRequest
from miniraft.raft.message import AppendEntries, InstallSnapshot
from miniraft.raft.state import HardState, ProposalDropped, RaftConfig
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import RecoveredLog
from miniraft.storage.memory_store import MemoryStore

RAFT_SETTINGS = ("max_append_bytes", "max_uncommitted_bytes")
TICK_MS = 100
TICKS_TO_TIMEOUT = (5000 + 2 * 1000) // TICK_MS  # of a request: 5 s and two election timeouts, as in etcd


def put(key: bytes, value: bytes = b"v") -> bytes:
    return PutRequest(key=key, value=value).SerializeToString()


def entries_for(*nodes):
    """Returns a filter for `MemoryCluster.lose` that drops the entries for these nodes."""
    receivers = {node.member.member_id for node in nodes}
    return lambda message: type(message) is AppendEntries and message.receiver in receivers


ROOT_TOKEN = b"root.1"
ANN_TOKEN = b"ann.1"


def enable_authentication(*nodes):
    """Adds root and ann with a token each, without the log. Ann may write the key `own` and read `shown`."""
    for node in nodes:
        authorization = node.member.authorization
        users = authorization.users
        users.add_role("ann")
        users.grant_permission("ann", Permission(permType="WRITE", key=b"own"))
        users.grant_permission("ann", Permission(permType="READ", key=b"shown"))
        for name in ("root", "ann"):
            users.add_user(name, b"hash", no_password=False)
            users.grant_role(name, name)
            authorization.tokens.create(name, 1, name)
        authorization.enable()


class FakeRaft:
    """Records proposals and read index requests. Drops proposals that exceed its remaining `capacity`."""

    leader = 1
    term = 1

    def __init__(self, capacity=1000, forward_number=0):
        self.capacity = capacity
        self.forward_number = forward_number  # of the next ForwardProposals; 0: this member leads
        self.proposed = []
        self.read_contexts = []

    def propose(self, payloads):
        if len(payloads) > self.capacity:
            raise ProposalDropped("no capacity")
        self.capacity -= len(payloads)
        self.proposed.append(list(payloads))
        number = self.forward_number
        self.forward_number += bool(number)
        return number

    def propose_config_change(self, payload):
        return self.propose([payload])

    def read_index(self, context):
        self.read_contexts.append(context)


class Answers:
    """The replies of a member. They are never delivered, so tests use names in place of futures."""

    def __init__(self):
        self.replies = {}

    def take(self, replies):
        for reply in replies:
            assert reply.future not in self.replies, f"{reply.future} was answered twice"
            self.replies[reply.future] = reply

    def result(self, future):
        reply = self.replies[future]
        assert reply.error is None, reply.error
        return reply.result

    def error(self, future):
        """Returns the class of the error, or None."""
        error = self.replies[future].error
        return error and type(error)


REQUEST_KINDS = {kind for kind in vars(RequestKind).values() if isinstance(kind, CommandKind)}


class Node:
    """One member; `hold_log` keeps its writes from becoming durable."""

    def __init__(self, initial_state, name, number, **settings):
        self.name = name
        self.initial_state = initial_state
        self.store = MemoryStore()
        seed_store(self.store, initial_state)
        self.answers = Answers()
        self.hold_log = False
        self.written = 0  # the sequence of the last Persist
        self.effects = []
        self.stopped = ""
        self.config = make_config(initial_state, name, **settings)
        log = RecoveredLog(
            WalMetadata(initial_state.cluster_id, initial_state.member_id),
            HardState(1, 0, 1),
            initial_state.snapshot,
            [],
        )
        self.member = restore_member(self.config, log, self.store, Random(number), number << 48, 0)

    def put(self, future, key=b"k", value=b"v", now_ms=0):
        self.member.requests.propose(future, RequestKind.PUT, put(key, value), b"", now_ms)

    def propose(self, future, kind, request, header=b""):
        requests = self.member.requests
        requests.propose(future, kind, request.SerializeToString(), header, requests.now_ms)

    def change_members(self, future, **change):
        requests = self.member.requests
        requests.propose_config_change(future, ConfigChange(**change).SerializeToString(), requests.now_ms)

    def commit_store(self):
        commit = self.store.begin_commit()
        if commit is not None:
            commit.write()
            commit.finish()
        self.member.store_committed(self.member.applied_snapshot.index)


def make_config(initial_state, name, **settings):
    raft_settings = {key: settings.pop(key) for key in RAFT_SETTINGS if key in settings}
    return MemberConfig(
        cluster_id=initial_state.cluster_id,
        raft=RaftConfig(initial_state.member_id, **raft_settings),
        name=name,
        client_urls=(f"http://{name}:2379",),
        tick_ms=TICK_MS,
        commands=COMMANDS,
        **settings,
    )


class MemoryCluster:
    """A cluster whose messages arrive immediately, unless `down` or `lose` drops them."""

    def __init__(self, count=3, **settings):
        names = [f"n{number}" for number in range(1, count + 1)]
        initial = {name: (f"http://{name}:2380",) for name in names}
        self.nodes = [
            Node(new_cluster(initial, name, "t"), name, number, **settings)
            for number, name in enumerate(names, start=1)
        ]
        self.now_ms = 0
        self.down = set()  # nodes that are partitioned from all others
        self.lose = lambda message: False  # messages to drop
        self.by_id = {node.member.member_id: node for node in self.nodes}

    def pump(self):
        """Drains all members until they are idle, without advancing the time."""
        is_busy = True
        while is_busy:
            is_busy = False
            for node in self.nodes:
                is_busy |= self.step(node)

    def step(self, node):
        effects = node.member.drain()
        node.effects.append(effects)
        node.answers.take(effects.replies)
        node.stopped = node.stopped or effects.stop_reason
        self.send(node, effects.messages)
        if effects.install_snapshot is not None:
            node.member.snapshot_installed(effects.install_snapshot, Keyspace(node.store), node.store)
        sequence = effects.persist.sequence if effects.persist is not None else 0
        if sequence:
            node.written = sequence
        if sequence and not node.hold_log:
            self.send(node, node.member.persisted(sequence))
        return bool(sequence or effects.messages or effects.replies or effects.is_unfinished)

    def release(self, node):
        """Ends `hold_log`: all log records of the node become durable."""
        node.hold_log = False
        self.send(node, node.member.persisted(node.written))
        self.pump()

    def send(self, node, messages):
        for message in messages:
            receiver = self.by_id.get(message.receiver)
            if receiver is None or node in self.down or receiver in self.down or self.lose(message):
                continue
            if type(message) is InstallSnapshot:
                receiver.store = node.store.copy()
                message.snapshot = load_position(receiver.store)
            receiver.member.receive([message])

    def tick(self, count=1, nodes=None):
        for _ in range(count):
            self.now_ms += TICK_MS
            for node in nodes or self.nodes:
                node.member.tick(self.now_ms)
            self.pump()

    def elect(self, node=None):
        """Elects a node (the first by default) and ticks until the members have made their own proposals."""
        node = node or self.nodes[0]
        node.member.raft.campaign()
        self.pump()
        assert node.member.raft.role == "leader"
        self.tick(2)
        return node


def joiner_log(initial_state):
    """Returns the empty log of a member that joins a running cluster."""
    return RecoveredLog(
        WalMetadata(initial_state.cluster_id, initial_state.member_id), HardState(0, 0, 0), NOTHING, []
    )
