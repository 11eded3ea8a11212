"""What counts as a sign of life or of progress, and how long a half-broken leader waits to step down."""

import pytest

from miniraft.raft import liveness
from miniraft.raft.entry import Entry
from miniraft.raft.message import (
    AppendEntriesRejection,
    AppendEntriesReply,
    ForwardProposals,
    ForwardQuery,
    Handover,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ProgressQuery,
    ProgressReport,
    Reception,
    RecoveryRequest,
)
from miniraft.raft.state import ConfigChangeKind, SnapshotMetadata
from tests.raft.single import CONFIG, ack, drain, lead, member, of_type, step

ELECTION_TICKS = 10


def settled_leader(raft):
    lead(raft)
    for follower in (2, 3):
        ack(raft, follower, raft.last_index)
    raft.tick()
    return raft


def wait(raft, ticks):
    for _ in range(ticks):
        raft.tick()


def ticks_while(raft, holds):
    for ticks in range(2000):
        if not holds():
            return ticks
        raft.tick()
    raise AssertionError("it still holds")


def ticks_alive(raft, follower):
    return ticks_while(raft, lambda: liveness.is_alive(raft, raft.replication.followers[follower])) - 1


def timeouts_until_it_gives_way(raft):
    """Elects the member, whose followers then answer that its entries do not arrive."""

    def still_leads():
        for query in of_type(ProgressQuery, drain(raft)):
            step(raft, ProgressReport, query.receiver, term=raft.term, reception=Reception.STARVED)
        return raft.role == "leader"

    settled_leader(raft).propose([b"lost"])
    return ticks_while(raft, still_leads) // ELECTION_TICKS


# Alive ---------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    "reply", [AppendEntriesReply, AppendEntriesRejection, HeartbeatReply, ProgressReport, RecoveryRequest]
)
def test_any_reply_keeps_a_follower_alive_for_one_election_timeout(reply):
    raft = lead(member())
    step(raft, reply, term=1)
    assert ticks_alive(raft, 2) == ELECTION_TICKS


def test_forwarded_entries_do_so_too():
    raft = settled_leader(member())
    wait(raft, 5)
    step(raft, ForwardProposals, term=1, number=1, entries=[Entry(0, 0, 0, b"put")])
    assert ticks_alive(raft, 2) == ELECTION_TICKS


def test_a_new_voter_has_one_election_timeout_for_its_first_reply():
    raft = settled_leader(member())
    raft.apply_config_change(ConfigChangeKind.ADD_VOTER, 4)
    assert ticks_alive(raft, 4) == ELECTION_TICKS


@pytest.mark.parametrize(("sender", "leader"), [(2, 2), (3, 0)])
def test_only_data_from_the_leader_delays_an_election(sender, leader):
    raft = member()
    step(raft, Heartbeat, term=1)
    for _ in range(2 * ELECTION_TICKS):
        raft.report_receiving(sender)
        raft.tick()
    assert raft.leader == leader


def test_leases_can_be_renewed_only_while_a_quorum_replies():
    raft = settled_leader(member())
    step(raft, HeartbeatReply, term=1)
    assert ticks_while(raft, lambda: liveness.can_renew_leases(raft, within_ticks=4)) == 5


def test_data_from_followers_that_do_not_reply_renews_no_lease():
    def can_renew_while_data_arrives():
        for follower in (2, 3):
            raft.report_receiving(follower)
        return liveness.can_renew_leases(raft, within_ticks=4)

    raft = settled_leader(member())
    step(raft, HeartbeatReply, term=1)
    assert ticks_while(raft, can_renew_while_data_arrives) == 5


# Progressing ---------------------------------------------------------------------------------
def test_short_delays_do_not_add_up_to_a_stall():
    raft = settled_leader(member())
    for _ in range(5):
        raft.propose([b"put"])
        drain(raft)
        wait(raft, ELECTION_TICKS)
        assert liveness.can_commit(raft)
        ack(raft, 2, raft.last_index)


def test_a_follower_that_installs_a_snapshot_waits_for_its_disk():
    raft = member()
    step(raft, InstallSnapshot, term=1, snapshot=SnapshotMetadata(9, 1, CONFIG))
    [report] = step(raft, ProgressQuery, term=1)
    assert report.reception == Reception.STORING


# Giving way ----------------------------------------------------------------------------------
def test_each_leader_waits_four_times_as_long_as_the_last_up_to_a_limit():
    raft = member()
    assert [timeouts_until_it_gives_way(raft) for _ in range(5)] == [2, 8, 32, 128, 128]


@pytest.mark.parametrize(("quiet_timeouts", "expected"), [(560, 32), (600, 2)])
def test_the_wait_is_passed_on_and_is_reset_after_ten_minutes(quiet_timeouts, expected):
    raft = member()
    step(raft, Handover, term=1, count=2)
    wait(raft, quiet_timeouts * ELECTION_TICKS)
    assert timeouts_until_it_gives_way(raft) == expected


def test_a_leader_does_not_give_way_to_dead_followers():
    raft = settled_leader(member())
    for _ in range(3 * ELECTION_TICKS):
        step(raft, HeartbeatReply, 2, term=1)
        for follower in (2, 3):
            step(raft, ForwardQuery, follower, term=1)
        raft.tick()
    assert raft.role == "leader"


def test_a_leader_that_has_given_way_lets_the_others_campaign_first():
    raft = member()
    timeouts_until_it_gives_way(raft)
    assert ticks_while(raft, lambda: raft.role == "follower") > 2 * ELECTION_TICKS
