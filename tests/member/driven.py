"""A `MemoryCluster` whose members also have the real driver, service and client API, in virtual time."""

from functools import cached_property
from types import SimpleNamespace

from miniraft.api.context import Context
from miniraft.api.direct import DirectUnaryCall
from miniraft.api.operations import OPERATIONS
from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.member.backpressure import Backpressure
from miniraft.member.driver import Driver
from miniraft.member.host import ASK_SPACE, PeerUnreachableError
from miniraft.member.service import Service
from miniraft.pb.peer_pb2 import SpaceAnswer
from miniraft.storage.keyspace.keyspace import Keyspace
from tests.member.harness import TICK_MS, MemoryCluster
from tests.support.memory_service import VirtualHost, resolved

MAX_UNSTORED_BYTES = 1000


def complete(future):
    """Returns a callback that passes a result or an error to the future."""
    return lambda result, error: future.resolve(result) if error is None else future.fail(error)


def error_of(future):
    """Returns the class of a finished future's error, or None."""
    assert future.is_done
    try:
        future.result()
    except Exception as error:  # noqa: BLE001
        return type(error)
    return None


class MemoryDriver(VirtualHost, Driver):
    """Drains its member only when it is woken, as a server does."""

    def __init__(self, cluster, node, settings):
        super().__init__()
        self._cluster = cluster
        self._node = node
        self.member = node.member
        self.member.metrics.clock = lambda: self.now_ms() / 1000
        self.service = Service(self.member, self, settings)
        self.committer = SimpleNamespace(is_committing=False, committed=self.member.applied_snapshot)
        self._backpressure = Backpressure(self.member, self.committer, MAX_UNSTORED_BYTES)
        self.is_woken = False
        self.synced = 0  # the sequence of the last durable Persist
        self.receiving_from = []
        self.warnings = []  # their causes
        self.notes = []
        self.peers = ()
        self.log_start = None

    @cached_property
    def context(self):
        return Context(self.service, OPERATIONS, progress_interval_ms=600_000)

    def work(self):
        """Handles one event; returns False if there was none."""
        if any(due_ms <= self.now_ms() for due_ms, _ in self.timers):
            self.pass_time(0)
        elif self.is_woken:
            self.is_woken = False
            self._drain_and_carry_out()
        elif self.synced < self._node.written and not self._node.hold_log:
            self.synced = self._node.written
            self.log_durable(self.synced)
        else:
            return False
        return True

    def tick(self):
        self.pass_time(self._cluster.now_ms - self.now_ms())
        self._tick_member(self.receiving_from)

    # Host
    def unix_seconds(self):
        raise AssertionError("no write, read, lease or election may depend on the wall clock")

    def wake(self):
        self.is_woken = True

    def log(self, level, message, **fields):
        if level == "warn":
            self.warnings.append(fields["cause"])

    def connected_since_ms(self, member_id):
        peer = self._cluster.by_id.get(member_id)
        if peer is None or {self._node, peer} & self._cluster.down:
            return None
        return self._cluster.connected_ms

    def call_peer(self, member_id, method, question, timeout_ms):
        answer = InlineFuture()
        if self._cluster.do_calls_fail or self.connected_since_ms(member_id) is None:
            answer.fail(PeerUnreachableError("no route"))
            return answer
        peer = self._cluster.by_id[member_id]
        if method == ASK_SPACE:
            return resolved(SpaceAnswer(applied_index=peer.member.raft.applied).SerializeToString())
        InlineTask(peer.service.answer_peer(method, question), complete(answer))
        return answer

    # Driver
    def _begin(self, effects):
        if effects.install_snapshot is not None:
            store = self._node.store
            self.member.snapshot_installed(effects.install_snapshot, Keyspace(store), store)
        return True

    def _reply(self, replies):
        self._node.answers.take(replies)
        for reply in replies:
            if isinstance(reply.future, InlineFuture):
                reply.deliver()

    def _report(self, effects):
        self.notes += effects.notes

    def _transmit(self, messages):
        self._cluster.send(self._node, messages)
        for message in messages:
            if receiver := self._cluster.by_id.get(message.receiver):
                receiver.driver.wake()

    def _write_log(self, persist):
        self._node.written = persist.sequence

    def _compact_log(self, snapshot):
        self.log_start = snapshot

    def _update_peers(self):
        self.peers = self.member.cluster.members()

    def _finish(self, effects):
        self._node.stopped = self._node.stopped or effects.stop_reason


class DrivenCluster(MemoryCluster):
    """Its first node is the leader. Each node has a `driver` and a `service`."""

    def __init__(self, count=3, service_settings=None, **settings):
        super().__init__(count, **settings)
        # Held, or an unfinished task could be freed while the garbage collector is closing its coroutine.
        self._tasks = []
        self.connected_ms = 5000  # the age of all connections
        self.do_calls_fail = False  # between members; Raft's messages still arrive
        for node in self.nodes:
            node.driver = MemoryDriver(self, node, service_settings)
            node.service = node.driver.service
        self.elect()

    def settle(self):
        """Runs until no driver has work, without advancing the time."""
        is_busy = True
        while is_busy:
            is_busy = False
            for node in self.nodes:
                is_busy |= node.driver.work()

    def pump(self):
        for node in self.nodes:
            node.driver.wake()
        self.settle()

    def tick(self, count=1, nodes=None):
        for _ in range(count):
            self.now_ms += TICK_MS
            for node in nodes or self.nodes:
                node.driver.tick()
            self.settle()

    def run(self, awaitable):
        """Runs a request of a service as far as it gets without a tick; returns its future."""

        async def wait():
            return await awaitable

        outcome = InlineFuture()
        self._tasks.append(InlineTask(wait(), complete(outcome)))
        self.settle()
        return outcome

    def call(self, node, method, request, token=None):
        """Makes a client's call, such as `KV/Put`; returns the future of its serialized response."""
        outcome = InlineFuture()
        metadata = {b"token": token} if token else {}
        path = f"/etcdserverpb.{method}"
        DirectUnaryCall(node.driver.context, path, request.SerializeToString(), complete(outcome), metadata)
        self.settle()
        return outcome
