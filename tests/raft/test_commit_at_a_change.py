"""After a membership change, nothing rests on the former voters: neither a commit nor an election."""

import pytest

from miniraft.raft.entry import Entry
from miniraft.raft.message import AppendEntriesReply, RequestVoteReply
from miniraft.raft.state import ConfigChangeKind
from tests.raft.harness import RaftCluster, entries_of
from tests.raft.single import drain, lead, member, receive, step

REMOVE_3 = f"{ConfigChangeKind.REMOVE} 3".encode()
CHANGE, WRITE = 2, 3  # their indexes


def change_and_write(kind, target, voters=(1, 2, 3), learners=()):
    """Returns a cluster whose leader has just appended a change and then a write."""
    cluster = RaftCluster(voters, learners)
    cluster.elect(1)
    cluster[1].propose_config_change(f"{kind} {target}".encode())
    cluster[1].propose([b"write"])
    return cluster


@pytest.mark.parametrize(
    ("kind", "target", "learners"),
    [(ConfigChangeKind.REMOVE, 3, ()), (ConfigChangeKind.PROMOTE, 4, (4,))],
    ids=["removal", "promotion"],
)
def test_a_write_after_a_change_waits_for_a_majority_of_the_new_voters(kind, target, learners):
    cluster = change_and_write(kind, target, learners=learners)
    cluster.cut(2, *learners)
    cluster.settle()
    assert (cluster[3].durable, cluster[1].applied, cluster[1].committed) == (WRITE, CHANGE, CHANGE)
    cluster.heal()
    cluster.tick(3)
    assert cluster[1].committed == WRITE


@pytest.mark.parametrize("voters", [(1,), (1, 2, 3)])
@pytest.mark.parametrize(
    "kind", [ConfigChangeKind.ADD_LEARNER, ConfigChangeKind.UPDATE, ConfigChangeKind.PROMOTE]
)
def test_the_write_is_committed_as_soon_as_a_change_that_keeps_the_voters_is_applied(kind, voters):
    """The promotion is refused, because there is no such learner."""
    cluster = change_and_write(kind, 9, voters)
    leader = cluster.hosts[1]
    leader.auto_apply = False
    cluster.settle()
    assert leader.raft.committed == CHANGE
    leader.apply()
    assert [entry.index for entry in leader.raft.ready().committed] == [WRITE]


def test_a_leader_that_removes_itself_leaves_the_write_to_the_next_leader():
    cluster = change_and_write(ConfigChangeKind.REMOVE, 1)
    cluster.settle()
    assert (cluster[1].role, cluster[1].committed) == ("follower", CHANGE)
    cluster.tick(40)
    assert cluster.hosts[2].store.data == cluster.hosts[3].store.data == (b"write",)


def test_an_inherited_change_is_not_committed_by_counting_its_replicas():
    raft = lead(member([*entries_of(1), Entry(1, CHANGE, 1, REMOVE_3)], term=1))
    receive(raft, AppendEntriesReply, 3, term=2, match_index=CHANGE)
    assert raft.committed == 0
    receive(raft, AppendEntriesReply, 3, term=2, match_index=raft.last_index)
    assert (raft.committed, raft.has_committed_in_term()) == (CHANGE, False)


def test_a_leader_whose_disk_stalls_at_a_change_transfers_leadership():
    """Its disk has the change, but not the commit index that it needs to apply the change."""
    cluster = RaftCluster()
    cluster.elect(1)
    cluster[1].propose_config_change(f"{ConfigChangeKind.UPDATE} 3".encode())
    cluster.run()
    cluster.hosts[1].auto_sync = False
    cluster.settle()
    cluster.propose(1, "write")
    assert (cluster[1].durable, cluster[1].committed) == (CHANGE, CHANGE)
    cluster.tick(cluster[1].settings.election_ticks + 2)
    assert cluster.leader() in (2, 3)
    assert cluster.hosts[2].store.data == (b"write",)


@pytest.mark.parametrize(
    ("change", "granting", "is_elected"),
    [
        (REMOVE_3, (3,), False),
        (REMOVE_3, (2,), True),
        (f"{ConfigChangeKind.REMOVE} 1".encode(), (2,), False),
        (f"{ConfigChangeKind.REMOVE} 1".encode(), (2, 3), True),
        (f"{ConfigChangeKind.REMOVE} 9".encode(), (3,), True),
        (f"{ConfigChangeKind.UPDATE} 3".encode(), (3,), True),
    ],
)
def test_a_candidate_needs_a_majority_of_the_voters_that_a_removal_leaves(change, granting, is_elected):
    raft = member([*entries_of(1), Entry(1, CHANGE, 1, change)], term=1)
    raft.campaign()
    drain(raft)
    for voter in granting:
        step(raft, RequestVoteReply, voter, term=2, campaign_term=2)
    assert (raft.role == "leader") == is_elected


def test_a_sole_voter_is_elected_although_its_log_has_its_removal():
    raft = member([Entry(1, 1, 1, f"{ConfigChangeKind.REMOVE} 1".encode())], term=1, voters=(1,))
    raft.campaign()
    assert raft.role == "leader"
