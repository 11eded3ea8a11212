"""--force-new-cluster: from the log and store of one member of three to a cluster of one."""

import pytest

from miniraft.member.commands import RequestKind
from miniraft.member.start.bootstrap import BootstrapError, plan_new_cluster
from miniraft.member.start.fit import RestoreError
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.pb.rpc_pb2 import RangeRequest
from miniraft.raft.state import ConfigState, HardState, SnapshotMetadata
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import RecoveredLog
from miniraft.storage.memory_store import MemoryStore
from tests.member.harness import put
from tests.member.start.survivor import (
    APPLIED,
    START,
    TERM,
    THREE,
    change,
    drain,
    info,
    log_of,
    start_with_plan,
    store_of,
)


def kinds(plan):
    changes = [ConfigChange.FromString(entry.data) for entry in plan.changes]
    return [(ConfigChange.Kind.Name(change.kind), change.member_id) for change in changes]


def key_count(member):
    return member.keyspace.range(RangeRequest(key=b"\0", range_end=b"\0")).count


def test_the_other_members_are_removed_and_uncommitted_entries_are_kept():
    recovered, store = log_of(), store_of(THREE)
    plan = plan_new_cluster(recovered, store, 1)
    assert plan.hard_state == HardState(TERM + 1, 1, 16), "all 16 count as committed, 15 and 16 too"
    assert kinds(plan) == [("REMOVE", 2), ("REMOVE", 3)]
    assert [(entry.term, entry.index) for entry in plan.changes] == [(TERM + 1, 17), (TERM + 1, 18)]
    assert plan.others == THREE[1:]
    member = start_with_plan(recovered, plan, store)
    assert [(listed.id, listed.name, listed.peer_urls) for listed in member.cluster.members()] == [
        (1, "n1", ("http://n1:2380",))
    ]
    assert key_count(member) == 4, "the entries from 13 to 16 were applied"
    assert member.cluster.is_removed(2)
    assert member.cluster.is_removed(3)
    member.requests.propose("write", RequestKind.PUT, put(b"alone"), b"", 0)
    assert [reply.error for reply in drain(member)] == [None]


def test_planning_changes_nothing():
    store = store_of(THREE)
    before = [list(store.scan(bucket)) for bucket in store._buckets]
    plan_new_cluster(log_of(change(15, ConfigChange.REMOVE, 2)), store, 1)
    assert [list(store.scan(bucket)) for bucket in store._buckets] == before


def test_changes_that_are_only_in_the_log_count():
    """Entry 13 adds a member, 15 removes one, 16 would add one that was removed and is refused."""
    recovered = log_of(
        change(13, ConfigChange.ADD_LEARNER, 4, peer_urls=["http://n4:2380"]),
        change(15, ConfigChange.REMOVE, 2),
        change(16, ConfigChange.ADD_VOTER, 2, peer_urls=["http://n2:2380"]),
    )
    store = store_of(THREE)
    plan = plan_new_cluster(recovered, store, 1)
    assert kinds(plan) == [("REMOVE", 3), ("REMOVE", 4)]
    start_with_plan(recovered, plan, store)


def test_applied_changes_are_not_evaluated_again():
    """Entry 11 was refused because member 3 was still a learner; now it would be accepted."""
    recovered = log_of(
        change(11, ConfigChange.ADD_LEARNER, 4, peer_urls=["http://n4:2380"]),
        change(12, ConfigChange.PROMOTE, 3),
    )
    assert kinds(plan_new_cluster(recovered, store_of(THREE), 1)) == [("REMOVE", 2), ("REMOVE", 3)]


def test_a_surviving_learner_becomes_a_voter():
    members = (info(1, is_learner=True), info(2))
    recovered, store = log_of(members=members), store_of(members)
    plan = plan_new_cluster(recovered, store, 1)
    assert kinds(plan) == [("PROMOTE", 1), ("REMOVE", 2)]
    start_with_plan(recovered, plan, store)


def test_a_single_member_needs_no_changes():
    plan = plan_new_cluster(log_of(members=THREE[:1]), store_of(THREE[:1]), 1)
    assert not plan.is_needed
    assert not plan.others


def test_an_uncommitted_last_removal_is_committed():
    """This is the state after a crash just before the last change was committed."""
    recovered = log_of(change(15, ConfigChange.REMOVE, 2), change(16, ConfigChange.REMOVE, 3), commit=15)
    store = store_of(THREE)
    plan = plan_new_cluster(recovered, store, 1)
    assert plan.is_needed
    assert (plan.hard_state.commit, plan.changes) == (16, ())
    start_with_plan(recovered, plan, store)


def test_the_new_term_is_above_every_term_on_disk():
    assert plan_new_cluster(log_of(term=7), store_of(THREE), 1).hard_state.term == 8
    empty = RecoveredLog(WalMetadata(9, 1), HardState(2, 0, 0), SnapshotMetadata(12, 5, ConfigState(())), [])
    plan = plan_new_cluster(empty, store_of(THREE, term=5), 1)
    assert plan.hard_state == HardState(6, 1, 12)
    assert plan.changes[0].index == 13


def test_entries_superseded_by_a_snapshot_are_not_restored():
    recovered = log_of()
    recovered.snapshot = SnapshotMetadata(START, TERM + 1, ConfigState((1, 2, 3)))
    plan = plan_new_cluster(recovered, store_of(THREE, applied=START, term=TERM + 1), 1)
    assert plan.hard_state.commit == START
    assert plan.changes[0].index == START + 1


@pytest.mark.parametrize(
    ("members", "entries", "applied", "message"),
    [
        (THREE, [change(15, ConfigChange.REMOVE, 1)], APPLIED, "has been removed from its cluster"),
        (THREE[1:], [], APPLIED, "etcdutl-py snapshot restore"),
        (THREE, [], 17, "the keyspace contains log entry 17, but the log ends at entry 16"),
    ],
)
def test_an_impossible_plan_is_refused_with_the_reason(members, entries, applied, message):
    with pytest.raises((BootstrapError, RestoreError), match=message):
        plan_new_cluster(log_of(*entries), store_of(members, applied), 1)


def test_a_member_that_never_got_data_is_refused():
    nothing = RecoveredLog(WalMetadata(9, 1), HardState(0, 0, 0), SnapshotMetadata(0, 0, ConfigState(())), [])
    with pytest.raises(BootstrapError, match="never received any data"):
        plan_new_cluster(nothing, MemoryStore(), 1)
