"""A restored or forced cluster continues from a revision that no client has seen."""

from datetime import UTC, datetime
from random import Random

import pytest

from miniraft.common.revision_clock import revision_at, term_at
from miniraft.errors import Compacted
from miniraft.member.commands import RequestKind
from miniraft.member.proposals import encode_proposal, split_proposal
from miniraft.member.start.bootstrap import plan_new_cluster, seed_store
from miniraft.member.start.revision_bump import BumpProposer, choose_bump, is_marked_for_bump, mark_for_bump
from miniraft.pb.log_pb2 import BumpRevision
from miniraft.pb.rpc_pb2 import CompactionRequest, PutRequest, RangeRequest
from miniraft.raft.entry import Entry, EntryKind
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.memory_store import MemoryStore
from tests.member.driven import DrivenCluster, MemoryDriver
from tests.member.harness import entries_for
from tests.member.start.survivor import TERM, THREE, log_of, start_with_plan, store_of

NOW = datetime(2027, 1, 1, tzinfo=UTC).timestamp()
YEAR = 365 * 86400


# The number -----------------------------------------------------------------------------------
def test_a_restore_begins_above_all_earlier_ones_whichever_backup_it_takes():
    """Each cluster writes 50,000 revisions a second, and is backed up before the next restore."""
    random, now, backups = Random(1), NOW, [1, 2 * 10**9]
    for _ in range(200):
        bump = choose_bump(random.choice(backups), now)
        assert bump.is_by_clock
        assert max(backups) < bump.revision < 10**14
        seconds = random.choice((1, 60, 86400))
        now += seconds
        backups.append(bump.revision + 50_000 * seconds)


@pytest.mark.parametrize("clock", [0, NOW - 5 * YEAR, NOW - YEAR, NOW + 30 * YEAR, NOW + 8000 * YEAR])
def test_with_a_wrong_clock_at_least_a_billion_is_added_and_a_later_restore_adds_more(clock):
    revision = choose_bump(1, NOW).revision
    first, second = choose_bump(revision, clock), choose_bump(revision, clock + 60)
    assert not first.is_by_clock
    assert revision + 10**9 <= first.revision < second.revision - 10**6 < 10**14


def test_the_latest_time_that_is_believed_leaves_room_for_many_bumps():
    revision = choose_bump(1, NOW + 26 * YEAR).revision
    assert revision > 8 * 10**13
    for attempt in range(100):
        revision = choose_bump(revision, NOW + attempt * 86400).revision
    assert revision < 10**14


def test_a_cluster_that_is_hours_ahead_of_the_clock_does_not_get_days_ahead():
    revision = revision_at(NOW) + 10**9
    first, second = choose_bump(revision, NOW + 60), choose_bump(revision, NOW + 120)
    assert revision + 10**9 <= first.revision < second.revision < revision_at(NOW + 6 * 3600)


# The keyspace ---------------------------------------------------------------------------------
def test_a_keyspace_that_has_skipped_revisions_equals_one_that_is_loaded_afterwards():
    store = MemoryStore()
    keyspace = Keyspace(store)
    for revision in (1000, 2000):
        keyspace.put(PutRequest(key=b"k", value=b"%d" % revision))
        keyspace.skip_to(revision)
        while keyspace.compact_step(100):
            pass
        commit = store.begin_commit()
        commit.write()
        commit.finish()
        loaded = Keyspace(store.copy())
        for each in (keyspace, loaded):
            assert (each.revision, each.compact_revision, each.key_count) == (revision, revision, 1)
            with pytest.raises(Compacted):
                each.range(RangeRequest(key=b"k", revision=revision - 1))
            each.put(PutRequest(key=b"k"))
        assert keyspace.hash_kv(0) == loaded.hash_kv(0)


@pytest.mark.parametrize("is_loaded", [False, True])
def test_a_compaction_fails_only_if_a_client_has_compacted_that_revision(is_loaded):
    store = MemoryStore()
    keyspace = Keyspace(store)
    keyspace.skip_to(1000)
    keyspace = Keyspace(store) if is_loaded else keyspace
    keyspace.put(PutRequest(key=b"k"))
    for revision in (980, 1000):
        assert keyspace.compact(CompactionRequest(revision=revision)).revision == 1001
    assert keyspace.compact_revision == 1000
    keyspace.compact(CompactionRequest(revision=1001))
    with pytest.raises(Compacted):
        keyspace.compact(CompactionRequest(revision=1000))


# The cluster ----------------------------------------------------------------------------------
@pytest.fixture
def cluster(monkeypatch):
    """Three restored members. The first is elected, but has had no tick since. Their clocks differ."""

    def seed_restored(store, first):
        seed_store(store, first)
        mark_for_bump(store)

    monkeypatch.setattr("tests.member.harness.seed_store", seed_restored)
    with monkeypatch.context() as patch:
        patch.setattr(DrivenCluster, "tick", lambda *_: None)
        made = DrivenCluster()
    clocks = {node.driver: NOW + 3600 * number for number, node in enumerate(made.nodes)}
    monkeypatch.setattr(MemoryDriver, "unix_seconds", lambda driver: clocks[driver])
    return made


def bumps_in_log(node):
    log = node.member.raft.log
    entries = log.slice(log.first_index, log.last_index)
    return sum(split_proposal(entry.data)[1] == RequestKind.BUMP_REVISION for entry in entries if entry.data)


def test_no_member_serves_before_it_has_applied_the_leaders_bump(cluster):
    leader, follower, lagging = cluster.nodes
    assert all(node.member.requests.catch_up.is_done for node in cluster.nodes)
    cluster.lose = entries_for(lagging)
    assert [node.member.is_caught_up for node in cluster.nodes] == [False] * 3
    cluster.tick(3)
    assert [node.member.is_caught_up for node in cluster.nodes] == [True, True, False]
    cluster.lose = lambda _message: False
    cluster.tick(5)
    assert {node.member.keyspace.revision for node in cluster.nodes} == {choose_bump(1, NOW).revision}
    assert lagging.member.is_caught_up
    assert not is_marked_for_bump(follower.store)
    assert leader.driver.warnings == []


@pytest.mark.parametrize("is_replicated", [False, True])
def test_the_log_gets_one_bump_if_the_first_leader_fails_before_it_is_committed(cluster, is_replicated):
    first, second, third = cluster.nodes
    cluster.tick()  # it takes its term from the clock
    cluster.lose = entries_for(third) if is_replicated else entries_for(second, third)
    second.hold_log = True
    cluster.tick(3)
    assert (bumps_in_log(first), first.member.is_bump_due) == (1, True)
    cluster.down.add(first)
    second.hold_log = False
    cluster.lose = entries_for(second, third)
    for _ in range(100):  # the next leader has ticks before it can commit anything
        cluster.tick()
    cluster.lose = lambda _message: False
    cluster.down.clear()
    cluster.tick(50)
    assert [bumps_in_log(node) for node in cluster.nodes] == [1] * 3
    (revision,) = {node.member.keyspace.revision for node in cluster.nodes}
    assert revision > 10**9


def test_the_term_of_a_restored_cluster_comes_from_the_clock(cluster):
    cluster.tick(5)
    assert {node.member.raft.term for node in cluster.nodes} == {term_at(NOW)}
    assert all(node.member.is_caught_up for node in cluster.nodes)


def test_the_term_of_a_forced_cluster_comes_from_the_clock(cluster):
    """The lost members may have gone through elections that the survivor has not heard of."""
    for node in cluster.nodes:
        mark_for_bump(node.member.store, after_index=1)  # as a forced start marks it
    cluster.tick(5)
    assert {node.member.raft.term for node in cluster.nodes} == {term_at(NOW)}
    assert all(node.member.is_caught_up for node in cluster.nodes)


def test_a_leader_waits_until_its_clock_has_been_set(cluster, monkeypatch):
    monkeypatch.setattr(MemoryDriver, "unix_seconds", lambda _driver: 100)
    cluster.tick(20)
    assert not any(node.member.is_caught_up for node in cluster.nodes)
    assert [node.driver.warnings for node in cluster.nodes] == [["clock-not-set"], [], []]
    monkeypatch.setattr(MemoryDriver, "unix_seconds", lambda _driver: NOW)
    cluster.tick(5)
    assert {node.member.keyspace.revision for node in cluster.nodes} == {choose_bump(1, NOW).revision}


@pytest.mark.parametrize(("clock", "amount"), [(100, 1000), (NOW, 1000), (NOW, 10**15), (NOW, 2**63 - 100)])
def test_the_amount_of_a_restore_is_a_minimum_and_needs_no_clock(cluster, monkeypatch, clock, amount):
    monkeypatch.setattr(MemoryDriver, "unix_seconds", lambda _driver: clock)
    for node in cluster.nodes:
        node.member.keyspace.skip_to(amount)
    cluster.tick(5)
    assert all(node.member.is_caught_up for node in cluster.nodes)
    (revision,) = {node.member.keyspace.revision for node in cluster.nodes}
    assert amount < revision < 2**63
    assert revision >= choose_bump(1, clock).revision


@pytest.mark.parametrize("is_from_restore", [True, False], ids=["an amount", "the backup's own bump"])
def test_only_an_amount_explains_a_revision_that_is_ahead_of_the_clock(cluster, is_from_restore):
    ahead = revision_at(NOW) + 10**9
    for node in cluster.nodes:
        node.member.keyspace.skip_to(ahead)
        while not is_from_restore and node.member.keyspace.compact_step(100):
            pass
        node.service._bump_proposer = BumpProposer(node.member, node.driver)  # as at its start
    cluster.tick(5)
    (revision,) = {node.member.keyspace.revision for node in cluster.nodes}
    expected = (ahead + 1, []) if is_from_restore else (ahead + 10**9, ["doubtful-setting"])
    assert (revision, cluster.nodes[0].driver.warnings) == expected


def test_a_leader_warns_of_a_clock_that_is_far_ahead(cluster, monkeypatch):
    monkeypatch.setattr(MemoryDriver, "unix_seconds", lambda _driver: NOW + 100 * YEAR)
    cluster.tick(3)
    assert cluster.nodes[0].driver.warnings == ["doubtful-setting"]
    assert cluster.nodes[0].member.keyspace.revision > 10**9


def test_a_bump_from_before_a_forced_start_does_not_count_for_it():
    request = BumpRevision(revision=10**12).SerializeToString()
    recovered = log_of(
        Entry(TERM, 14, EntryKind.NORMAL, encode_proposal(14, RequestKind.BUMP_REVISION, request))
    )
    store = store_of(THREE)
    plan = plan_new_cluster(recovered, store, 1)
    mark_for_bump(store, plan.hard_state.commit)
    member = start_with_plan(recovered, plan, store)
    assert (member.keyspace.revision, member.is_bump_due) == (10**12 + 2, True)
