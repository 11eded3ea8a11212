"""The log lines that describe an election."""

import errno
from operator import itemgetter

import pytest

from miniraft.raft import observation
from miniraft.raft.message import VoteResult, is_granted
from miniraft.raft.narration import Narrator
from miniraft.raft.observation import (
    ElectionStarted,
    LeaderChanged,
    LeaderElected,
    LogTruncated,
    SnapshotNeeded,
    SteppedDown,
    TransferAborted,
    TransferStarted,
    VoteCast,
    VoteReceived,
)
from miniraft.server.reporting.narration import disk_failure
from tests.raft.harness import RaftCluster, entries_of

NAMES = {1: "m1", 2: "m2", 3: "m3"}


def new_narrator():
    return Narrator(1, 100, lambda member_id: NAMES.get(member_id, f"{member_id:x}"))


def messages(*observations):
    narrator = new_narrator()
    return [narrator.describe(seen, 1000 + 50 * number).message for number, seen in enumerate(observations)]


def test_an_election_won():
    assert messages(
        LeaderChanged(2, 0, 3),
        ElectionStarted(3, True, 12, "timeout"),
        VoteReceived(3, 1, True, 0, 1, 0, 2),
        VoteReceived(3, 2, True, 0, 2, 0, 2),
        ElectionStarted(3, False, 12, "timeout"),
        VoteReceived(3, 3, False, VoteResult.LEADER_ALIVE, 1, 1, 2),
        VoteReceived(3, 2, False, 0, 2, 1, 2),
        LeaderElected(3),
    ) == [
        "lost its leader m3",
        "no message from a leader for 1200 ms: requesting pre-votes",
        "gave its pre-vote to itself (1 of 2 needed)",
        "received the pre-vote of m2 (2 of 2 needed)",
        "standing for election in term 3",
        "m3 refused its vote (1 of 2 needed): it believes that its own term has a live leader",
        "received the vote of m2 (2 of 2 needed)",
        "elected leader of term 3",
    ]


def test_a_deposed_leader_is_not_called_the_leader_of_the_new_term():
    assert messages(LeaderElected(4), SteppedDown(5, "leader", "higher term"), LeaderChanged(5, 0, 1)) == [
        "elected leader of term 4",
        "steps down as leader: it has seen the higher term 5",
        "no longer leads",
    ]


def test_a_followers_outage_has_its_duration_only_in_a_field():
    narrator = new_narrator()
    narrator.describe(LeaderChanged(2, 0, 3), 1000)
    line = narrator.describe(LeaderChanged(3, 2, 0), 1040)
    assert (line.message, line.fields["leaderless_ms"]) == ("follows m2, leader of term 3", 40)


def test_the_outage_is_measured_from_when_the_leader_closed_its_connection():
    narrator = new_narrator()
    narrator.describe(LeaderChanged(2, 3, 0), 1000)
    narrator.leader_disconnected(5000)
    narrator.describe(ElectionStarted(3, True, 12, "disconnected"), 5150)
    assert narrator.describe(LeaderElected(3), 5190).fields == {
        "term": 3,
        "took_ms": 40,
        "leaderless_ms": 190,
    }


def test_a_leader_that_reconnects_ends_the_election():
    started = ElectionStarted(3, True, 0, "disconnected")
    assert messages(started, LeaderChanged(2, 3, 3), started)[1:] == [
        "still follows m3, leader of term 2, which has reconnected",
        "the leader's connection closed: requesting pre-votes",
    ]


def test_a_closed_connection_is_mentioned_only_for_the_first_attempt():
    assert messages(
        ElectionStarted(3, True, 4, "disconnected"),
        ElectionStarted(3, True, 16, "disconnected"),
    ) == [
        "the leader's connection closed: requesting pre-votes",
        "no message from a leader for 1600 ms: requesting pre-votes",
    ]


def test_failed_attempts_are_logged_with_exponential_backoff():
    narrator = new_narrator()

    def are_logged(*observations):
        return [narrator.describe(seen, 0).level == "info" for seen in observations]

    attempts = range(15, 600, 15)
    seen = [
        are_logged(ElectionStarted(3, True, ticks, "timeout"), VoteReceived(3, 1, True, 0, 1, 0, 2))
        for ticks in attempts
    ]
    assert [ticks for ticks, both in zip(attempts, seen, strict=True) if all(both)] == [
        15,
        30,
        60,
        120,
        240,
        480,
    ]
    assert seen.count([False, False]) == len(seen) - 6
    assert are_logged(ElectionStarted(3, False, 600, "timeout"), VoteReceived(3, 1, False, 0, 1, 0, 2)) == [
        True,
        True,
    ]
    assert are_logged(LeaderChanged(3, 2, 0), ElectionStarted(4, True, 12, "timeout")) == [True, True]


def test_a_voter_logs_its_votes_and_reasons_for_refusal():
    assert messages(
        VoteCast(3, 2, False, 0),
        VoteCast(3, 3, False, VoteResult.ALREADY_VOTED),
        VoteCast(4, 3, True, VoteResult.LOG_BEHIND),
        LeaderChanged(3, 2, 0),
    ) == [
        "gave its vote to m2 for term 3",
        "refused its vote to m3 for term 3: it has already voted in this term",
        "refused its pre-vote to m3 for term 4: the candidate's log is less up to date than the voter's",
        "follows m2, leader of term 3",
    ]


def test_step_downs_truncations_snapshots_and_transfers_are_logged():
    assert messages(
        SteppedDown(3, "leader", "quorum lost"),
        LogTruncated(4, 10, 12),
        LogTruncated(4, 10, 10),
        SnapshotNeeded(2, 5, 100),
        TransferStarted(4, 0xAB),
        TransferStarted(4, 2, 10),
        TransferAborted(4, 2),
        ElectionStarted(5, False, 3, "transfer"),
    ) == [
        "steps down as leader in term 3: quorum lost",
        "dropped entries 10 to 12, which were uncommitted and conflicted with the leader's log",
        "dropped entry 10, which was uncommitted and conflicted with the leader's log",
        "m2 needs entry 5, the log starts at 100: sending a snapshot",
        "transfers leadership to ab",
        "transfers leadership to m2: its own disk has completed no write for 1000 ms",
        "aborted the leadership transfer to m2",
        "the leader asked it to take over: starting an election",
    ]


@pytest.mark.parametrize(("reason", "event"), [("restore", "restored"), ("forced", "forced")])
def test_the_election_after_a_restore_is_logged_as_that_and_without_a_warning(reason, event):
    cluster = RaftCluster()
    cluster.elect(1)
    led_term = cluster[1].term
    for host in cluster.hosts.values():
        host.observations.clear()
    cluster[1].campaign_in(63_873_854, reason)
    cluster.settle()
    assert (cluster[1].leader, cluster[1].term) == (1, 63_873_854)
    lines = {
        member_id: [new_narrator().describe(seen, 0) for seen in host.observations]
        for member_id, host in cluster.hosts.items()
    }
    every_line = [line for own in lines.values() for line in own]
    assert {line.level for line in every_line} == {"info"}
    assert {line.fields["term"] for line in every_line} == {led_term, 63_873_854}
    assert lines[1][0].message == f"steps down as leader in term {led_term}: raising the term"
    assert lines[1][1].message.startswith(f"the cluster was {event}: standing for election")
    assert [line.message for line in lines[2]] == [
        "gave its vote to m1 for term 63873854",
        "follows m1, leader of term 63873854",
    ]


def test_the_fields_of_a_real_election_count_the_votes_as_they_arrive():
    """Of five members, m2 refuses m1, because it has a longer log. The votes of two others are enough."""
    cluster = RaftCluster(voters=(1, 2, 3, 4, 5), logs={2: entries_of(1)}, terms={2: 1}, pre_vote=False)
    cluster.elect(1)
    votes = [seen for seen in cluster.hosts[1].observations if type(seen) is VoteReceived]
    lines = [new_narrator().describe(vote, 0) for vote in votes]
    counts = itemgetter("voter", "granted", "granted_count", "rejected_count", "quorum")
    assert [counts(line.fields) for line in lines] == [
        ("m1", True, 1, 0, 3),
        ("m2", False, 1, 1, 3),
        ("m3", True, 2, 1, 3),
        ("4", True, 3, 1, 3),
    ]
    assert {line.level for line in lines} == {"info"}


@pytest.mark.parametrize(
    "kind",
    [kind for kind in vars(observation).values() if hasattr(kind, "_fields")],
    ids=lambda kind: kind.__name__,
)
def test_every_observation_has_a_message(kind):
    values = [
        {"str": "x", "tuple[int, ...]": (1, 2)}.get(getattr(hint, "__forward_arg__", hint), 1)
        for hint in kind.__annotations__.values()
    ]
    assert new_narrator().describe(kind(*values), 0).message


def test_an_unknown_reason_is_logged_as_a_number():
    assert messages(VoteCast(3, 2, False, 99)) == ["refused its vote to m2 for term 3: reason 99"]


def test_a_full_disk_is_reported_as_full():
    """Even if the error's text is that of an I/O error, as LMDB's is."""
    message = disk_failure("keyspace", OSError(errno.ENOSPC, "the store failed: Input/output error", "db"))
    assert message.endswith("'db'; the disk is full: free some space, then start the member again")
    assert "; check the disk, then" in disk_failure("log", OSError(errno.EIO, "Input/output error"))


def test_the_vote_of_a_recovering_member_is_logged_as_given():
    result = VoteResult.GRANTED_WHILE_RECOVERING
    caveat = "it is catching up, so its vote counts only if all voters agree"
    assert messages(VoteCast(3, 2, False, result), VoteReceived(4, 3, False, result, 1, 0, 2)) == [
        f"gave its vote to m2 for term 3: {caveat}",
        f"received the vote of m3 (1 of 2 needed): {caveat}",
    ]


def causes(*observations):
    """Returns the causes that a follower warns of. The silence doubles, so that every round is logged."""
    narrator = new_narrator()
    narrator.describe(LeaderChanged(2, 3, 0), 0)
    lines = []
    for number, seen in enumerate(observations):
        is_round = isinstance(seen, ElectionStarted)
        lines.append(
            narrator.describe(seen._replace(ticks_without_leader=2**number) if is_round else seen, 0)
        )
    assert all((line.level == "warn") == ("cause" in line.fields) for line in lines)
    return [line.fields["cause"] for line in lines if line.level == "warn"]


def replies(*results, pre_vote=True):
    """The replies to a member of five, starting with its own vote."""
    granted = rejected = 0
    for voter, result in enumerate(results, 1):
        granted += result == VoteResult.GRANTED
        rejected += not is_granted(result)
        yield VoteReceived(3, voter, pre_vote, result, granted, rejected, 3)


YES = VoteResult.GRANTED
PRE_VOTE, VOTE = ElectionStarted(3, True, 12, "timeout"), ElectionStarted(3, False, 12, "timeout")
WON_PRE_VOTE = [*replies(YES, YES, YES), VOTE]


@pytest.mark.parametrize(
    "first_round",
    [
        [*WON_PRE_VOTE, *replies(YES, VoteResult.ALREADY_VOTED, YES, pre_vote=False)],
        [*WON_PRE_VOTE, *replies(YES, VoteResult.ALREADY_VOTED, pre_vote=False)],
        [*replies(YES, YES, VoteResult.LOG_BEHIND)],
        [*replies(YES, VoteResult.LEADER_ALIVE, VoteResult.LEADER_ALIVE)],
        [*replies(YES), SteppedDown(3, "pre-candidate", "higher term")],
        [*replies(YES), SteppedDown(2, "pre-candidate", "leader found"), LeaderChanged(2, 2, 0)],
    ],
    ids=[
        "split vote",
        "retry before all reply",
        "log behind",
        "leader alive",
        "another campaigns",
        "follows",
    ],
)
def test_another_round_is_no_loss_of_quorum(first_round):
    assert causes(PRE_VOTE, *first_round, PRE_VOTE) == []


@pytest.mark.parametrize(
    "results",
    [[YES], [YES, YES], [YES, VoteResult.LOG_BEHIND], [YES, YES, VoteResult.GRANTED_WHILE_RECOVERING]],
)
def test_pre_votes_that_no_majority_answers_are_a_loss_of_quorum(results):
    assert causes(PRE_VOTE, *replies(*results), PRE_VOTE) == ["no-quorum"]
    assert causes(PRE_VOTE, *replies(*results), PRE_VOTE, *WON_PRE_VOTE, PRE_VOTE) == ["no-quorum"]


def test_a_member_that_has_had_no_leader_yet_has_lost_no_quorum():
    narrator = new_narrator()
    lines = [narrator.describe(ElectionStarted(2, True, ticks, "timeout"), 0) for ticks in (12, 30)]
    assert [(line.level, line.fields.get("cause")) for line in lines] == [("info", None)] * 2
