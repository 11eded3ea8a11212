"""No check blames an intact member, wherever the members are in the log and in their compactions."""

from collections import deque
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.errors import Compacted
from miniraft.member.maintenance import hash_questions
from miniraft.member.maintenance.corruption_checks import DataCheck
from miniraft.member.maintenance.findings import Findings
from miniraft.member.maintenance.hash_questions import answer_hash, hash_keyspace
from miniraft.member.maintenance.witnesses import Provenance
from miniraft.member.service import Service
from miniraft.pb.peer_pb2 import HashAnswer
from miniraft.storage.memory_store import MemoryStore
from tests.storage.keyspace.helpers import compact, delete, new_keyspace, put

CHECKS = {
    "all data": lambda service: DataCheck(service).compare_data(),
    "at compactions": lambda service: DataCheck(service).compare_compaction(),
}


def drawn_log(random):
    """Returns entries as functions of a keyspace. Compactions often meet a delete of all keys."""
    log, keyspace = [], new_keyspace()
    for _ in range(30):
        key, oldest = b"k%d" % random.randrange(3), max(keyspace.compact_revision + 1, 1)
        entries = [partial(put, key=key), partial(delete, key=key), partial(delete, key=b"k", range_end=b"l")]
        if oldest <= keyspace.revision:
            revisions = keyspace.revision, random.randint(oldest, keyspace.revision)
            entries += [partial(compact, revision=revision, finish=False) for revision in revisions]
        log.append(random.choice([entries[0], *entries]))
        log[-1](keyspace)
    return log


class Follower:
    """The part of a `Service` that the checks use, around a real keyspace that follows a log."""

    read_in_turns = Service.read_in_turns
    name_of = str

    def __init__(self, cluster, member_id):
        self.cluster, self.speed = cluster, cluster.random.choice((0.05, 0.3, 0.9))
        self.position = SimpleNamespace(index=0)
        self.member = SimpleNamespace(
            member_id=member_id,
            keyspace=new_keyspace(),
            applied_snapshot=self.position,
            raft=SimpleNamespace(committed=0),
            cluster=SimpleNamespace(
                members=lambda: [SimpleNamespace(id=member_id, is_learner=False) for member_id in range(1, 4)]
            ),
            alarms=SimpleNamespace(is_raised=lambda *_: False, all=tuple),
            authorization=SimpleNamespace(version=(1, False), after_each_change=[]),
            store=MemoryStore(),
            provenance=Provenance(member_id, is_new=True),
            metrics=SimpleNamespace(clock=int, hash_seconds=SimpleNamespace(observe=int)),
        )
        self.findings = Findings(self.member)
        self.turns = SimpleNamespace(next=cluster.later)
        self.host = SimpleNamespace(
            call_peer=cluster.call,
            sleep=cluster.sleep,
            now_ms=lambda: cluster.now_ms,
            call_later=lambda delay_ms, callback: delay_ms < 1000 and cluster.later().when_done(callback),
            connected_since_ms=lambda _: 0,
            log=self.log,
        )

    async def read_index(self):
        committed = max(node.position.index for node in self.cluster.members.values())
        while self.position.index < committed:
            await self.cluster.later()

    def log(self, level, message, **fields):
        assert level != "error", (message, fields)

    @property
    def revision(self):
        return self.member.keyspace.revision

    def propose(self, _kind, alarm):
        raise AssertionError(f"an alarm was raised: {alarm!r}")

    def apply(self):
        if self.position.index < len(self.cluster.log):
            self.cluster.log[self.position.index](self.member.keyspace)
            self.member.raft.committed = self.position.index = self.position.index + 1


class ComparingMembers:
    def __init__(self, seed):
        self.random, self.waiting = Random(seed), deque()
        self.now_ms = 0
        self.log = drawn_log(self.random)
        self.members = {member_id: Follower(self, member_id) for member_id in range(1, 4)}

    def later(self, *_):
        self.waiting.append(InlineFuture())
        return self.waiting[-1]

    def sleep(self, delay_ms):
        self.now_ms += delay_ms
        return self.later()

    async def call(self, member_id, _method, question, _timeout_ms):
        await self.later()
        return await answer_hash(self.members[member_id], question)

    def advance(self):
        for node in self.members.values():
            if self.random.random() < node.speed:
                node.apply()
            for _ in range(self.random.choice((0, 1, 30))):
                node.member.keyspace.compact_step(2)

    def run(self, check):
        """Returns the result and the error of a check, during which the members go on."""
        outcomes = []
        InlineTask(check, lambda *outcome: outcomes.append(outcome))
        while not outcomes:
            if self.random.random() < 0.3:
                self.advance()
            self.waiting.popleft().resolve(None)
        return outcomes[0]


@pytest.mark.parametrize(("count", "value_bytes"), [(4000, 1), (400, 10_000)])
def test_a_hash_for_a_peer_is_the_same_but_takes_shorter_steps(count, value_bytes):
    cluster = ComparingMembers(0)
    cluster.log = []
    node = cluster.members[1]
    for number in range(count):
        put(node.member.keyspace, b"k%d" % number, bytes(value_bytes))
    node.turns = SimpleNamespace(next=Mock(wraps=cluster.later))
    own, _ = cluster.run(hash_keyspace(node, 0))
    own_steps = node.turns.next.call_count
    answer, _ = cluster.run(answer_hash(node, b""))
    assert HashAnswer.FromString(answer).hash == own.hash
    assert node.turns.next.call_count - own_steps > 3 * own_steps


def test_the_peers_hash_at_the_same_time_as_a_member_with_much_data(monkeypatch):
    monkeypatch.setattr(hash_questions, "_STEP_REVISIONS", 2)
    cluster = ComparingMembers(0)
    cluster.log = []
    finished = []
    for node in cluster.members.values():
        for _ in range(100):
            put(node.member.keyspace, b"k")
    own = cluster.members[1]
    own.member.metrics.hash_seconds.observe = finished.append
    finished_when_asking = []

    def call_peer(*arguments):
        finished_when_asking.append(len(finished))
        return cluster.call(*arguments)

    own.host.call_peer = call_peer
    assert cluster.run(DataCheck(own).compare_data()) == (True, None)
    assert finished_when_asking == [0, 0]


def test_while_clients_write_each_peer_hashes_only_once():
    cluster = ComparingMembers(0)
    cluster.log = []
    keyspaces = [node.member.keyspace for node in cluster.members.values()]

    def write():
        for keyspace in keyspaces:
            put(keyspace, b"k")

    write()
    cluster.later().when_done(write)
    host = cluster.members[1].host
    host.call_peer = Mock(wraps=host.call_peer)
    assert cluster.run(DataCheck(cluster.members[1]).compare_data()) == (True, None)
    assert sorted(call.args[0] for call in host.call_peer.call_args_list) == [2, 3]


@pytest.mark.medium
@pytest.mark.parametrize("name", CHECKS)
def test_intact_members_pass_while_the_cluster_compacts(monkeypatch, name):
    monkeypatch.setattr(hash_questions, "_STEP_REVISIONS", 2)
    compared = 0
    for seed in range(20):
        cluster = ComparingMembers(seed)
        while any(node.position.index < len(cluster.log) for node in cluster.members.values()):
            cluster.advance()
            result, error = cluster.run(CHECKS[name](cluster.random.choice([*cluster.members.values()])))
            assert error is None, f"seed {seed}"
            assert not any(node.findings.unsent for node in cluster.members.values()), f"seed {seed}"
            compared += result is True
    assert compared or name != "all data"


@pytest.mark.parametrize("name", CHECKS)
@pytest.mark.parametrize("ahead", [(1,), (2,), (1, 2), (2, 3)], ids=str)
@pytest.mark.parametrize("have_written_since", [False, True])
def test_a_compaction_at_the_delete_that_emptied_the_keyspace(name, ahead, have_written_since):
    """The members that are not ahead catch up only once the check waits for them."""
    cluster = ComparingMembers(0)
    cluster.log = []
    later_entries = [partial(compact, revision=3), *([partial(put, key=b"k")] if have_written_since else [])]
    for member_id, node in cluster.members.items():
        keyspace = node.member.keyspace
        put(keyspace, b"k")
        compact(keyspace, 2)
        delete(keyspace, b"k")
        for entry in later_entries if member_id in ahead else ():
            entry(keyspace)
            node.member.raft.committed = node.position.index = node.position.index + 1
    assert len({node.member.keyspace.hash_kv(3) for node in cluster.members.values()}) == 2, "as in etcd"

    def release_log_before(wait):
        def release_and_wait(*arguments):
            cluster.log = later_entries
            return wait(*arguments)

        return release_and_wait

    checking = cluster.members[1]
    checking.host.sleep = release_log_before(cluster.sleep)
    checking.read_index = release_log_before(checking.read_index)
    assert cluster.run(CHECKS[name](checking)) == (True if name == "all data" else None, None)
    assert not any(node.findings.unsent for node in cluster.members.values())


def test_a_member_starts_although_a_compacted_snapshot_replaces_what_it_hashes():
    cluster = ComparingMembers(0)
    cluster.log, member, newer = [], cluster.members[1].member, new_keyspace()
    for keyspace in (newer, cluster.members[2].member.keyspace, cluster.members[3].member.keyspace):
        put(keyspace, b"k")
        compact(keyspace, 2)
    with pytest.raises(Compacted):
        newer.hash_kv(1)
    cluster.later().when_done(lambda: setattr(member, "keyspace", newer))
    assert cluster.run(DataCheck(cluster.members[1]).compare_data()) == (True, None)
