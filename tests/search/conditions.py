"""The conditions of our own rules. Each is taken out in turn, by changing the text of its function."""

import __future__

import contextlib
import inspect
import io
import textwrap
from typing import NamedTuple

import pytest

from miniraft.member.identity import stale_directories
from miniraft.member.membership import confirmation
from miniraft.member.proposals import ProposalBuffer
from miniraft.raft import (
    election,
    following,
    leadership,
    liveness,
    log,
    proposals,
    read_index,
    ready,
    recovery,
    replication,
)
from miniraft.raft.raft import Raft
from tests.search import progress
from tests.search.explore import search
from tests.search.scenarios import SCENARIOS

_CONDITION_SECONDS = 120


class Condition(NamedTuple):
    function: object
    text: str
    without: str  # what takes the place of that text
    noticed_by: str  # a scenario; or a file of tests, if the search finds no harm

    def source_without(self):
        source = textwrap.dedent(inspect.getsource(self.function))
        assert source.count(self.text) == 1, f"{self.function.__name__} no longer has {self.text!r} once"
        return source.replace(self.text, self.without)

    @contextlib.contextmanager
    def taken_out(self):
        function, defined = self.function, {}
        code = compile(self.source_without(), "changed", "exec", __future__.annotations.compiler_flag)
        exec(code, function.__globals__, defined)
        original, function.__code__ = function.__code__, defined[function.__name__].__code__
        progress.is_answered.cache_clear()
        try:
            yield
        finally:
            function.__code__ = original
            progress.is_answered.cache_clear()


C = Condition
CONDITIONS = {
    # Succession
    "a member gives up its turn only once": C(
        election._give_up_turn, "raft.timer.leader_gone = False", "pass", "a successor that cannot receive"
    ),
    "a member that doubts its leader grants pre-votes": C(
        election._refusal_of_election, "and not succession.doubts_leader(raft)", "", "a leader that all doubt"
    ),
    "a member that doubts its leader always asks for pre-votes": C(
        election.campaign, " or succession.doubts_leader(raft)", "", "tests/raft/test_succession.py"
    ),
    "a doubted leader is forgotten after an election timeout": C(
        election.tick, "succession.has_lost_leader(raft)", "False", "tests/raft/test_succession.py"
    ),
    "a doubted leader is forgotten with its term": C(
        election._start, "pre_vote and succession", "succession", "tests/raft/test_succession.py"
    ),
    # Who counts
    "a leader doubts its voters while it has a committed, unapplied change": C(
        Raft.is_quorum, "is_settled=is_settled", "is_settled=True", "a stale member and a leader that lags"
    ),
    "a candidate doubts its voters while it has an unapplied change": C(
        election._has_quorum, "is_settled=is_settled", "is_settled=True", "a stale member after a promotion"
    ),
    "a stale member says so when it votes": C(
        election._granted_vote,
        "VoteResult.GRANTED_WHILE_RECOVERING",
        "VoteResult.GRANTED",
        "a stale follower",
    ),
    "a stale member is elected only by all": C(
        election._has_quorum,
        "if raft.recovery is None else voters",
        "",
        "a stale member that has voted among five",
    ),
    "all voters decide, stale or not": C(
        election.is_quorum, "return is_settled and", "return False and", "a stale member among two"
    ),
    "a stale sole voter does not campaign": C(
        election.may_campaign, "== 1", "== 0", "a stale former sole voter"
    ),
    "a stale member begins with a pre-vote": C(
        election.campaign, "raft.recovery is not None or ", "", "a stale leader whose entries are late"
    ),
    "a vote counts only for the process that asked": C(
        election.handle_vote_reply,
        "not raft.is_own(message.start_id)",
        "False",
        "a stale member and late votes",
    ),
    "a stale member acknowledges nothing before the leader knows": C(
        Raft.step, "self.must_not_confirm and", "False and", "a stale member and a deposed leader"
    ),
    "a stale member forwards no read before the leader knows": C(
        read_index.request, " or raft.must_not_confirm", "", "a stale member and a deposed leader"
    ),
    "a stale member does not count for a commit": C(
        replication.committable_index, "if raft.barriers", "if False", "a stale member and a deposed leader"
    ),
    "a stale member does not confirm its forwarded read": C(
        read_index.handle_read_index,
        "message.sender not in raft.barriers",
        "True",
        "a stale member and a deposed leader",
    ),
    "a stale member does not confirm a round of reads": C(
        read_index._is_confirmed, "if raft.barriers", "if False", "a stale member and a deposed leader"
    ),
    "a stale member does not keep a leader in office": C(
        liveness._is_quorum,
        "raft.is_quorum(own + [follower.member_id for follower in followers])",
        "2 * len(own + followers) > len(raft.config.voters)",
        "tests/raft/test_recovery.py",
    ),
    "a stale member accepts no leadership transfer": C(
        election.handle_timeout_now, " and raft.recovery is None", "", "tests/raft/test_recovery.py"
    ),
    "a stale member acknowledges no snapshot before the leader knows": C(
        following.snapshot_installed, " and not raft.must_not_confirm", "", "tests/raft/test_recovery.py"
    ),
    # Recovery
    "a stale member drops the acknowledgement that it was about to send": C(
        recovery.start, "raft.following.drop_ack()", "pass", "tests/raft/test_recovery.py"
    ),
    "a leader that finds itself stale steps down": C(
        recovery.start, "raft.role != Role.FOLLOWER", "False", "tests/raft/test_recovery.py"
    ),
    "a stale member takes only the reply to its own request": C(
        recovery.handle_reply, " and recovery.nonce == message.nonce", "", "a second rollback"
    ),
    "a leader makes a barrier for each recovery": C(
        recovery.handle_request, " or barrier.nonce != message.nonce", "", "a stale member that syncs slowly"
    ),
    "a barrier holds only in its term": C(
        recovery.Recovery.is_known_in, " and self.term == term", "", "a stale member and a deposed leader"
    ),
    "a recovery ends only when the barrier is committed": C(
        recovery.finish_if_caught_up,
        "raft.durability.commit",
        "raft.durable",
        "a stale member and a deposed leader",
    ),
    "a recovery ends only when that commit is durable": C(
        recovery.finish_if_caught_up,
        "raft.durability.commit",
        "min(raft.committed, raft.durable)",
        "a stale member that syncs slowly",
    ),
    "a leader counts a stale member only when the barrier is committed": C(
        recovery.count_recovered,
        "min(raft.log.committed, raft.replication.followers[member_id].match)",
        "raft.replication.followers[member_id].match",
        "a stale member and a deposed leader",
    ),
    "a leader counts a stale member only when it has the barrier": C(
        recovery.count_recovered,
        "min(raft.log.committed, raft.replication.followers[member_id].match)",
        "raft.log.committed",
        "a stale follower",
    ),
    "a leader starts over with a stale member that rejects what it had acknowledged": C(
        replication.handle_append_rejection,
        "message.sender in raft.barriers",
        "False",
        "a stale follower",
    ),
    "a heartbeat commits no entry of an earlier leader": C(
        following.handle_heartbeat, "log.last_term == message.term", "True", "a stale member with a long tail"
    ),
    # Recognition
    "a report is compared with the commit index": C(
        stale_directories.is_stale, "subject.held_index is None", "True", "a stale member with a long tail"
    ),
    "a heartbeat shows a log that is too short": C(
        following._has_forgotten, "> log.last_index", "< 0", "a stale member that only its leader knows"
    ),
    "a heartbeat shows an entry of another term": C(
        following._has_forgotten,
        "message.match_term != 0",
        "False",
        "a stale member with a long tail that only its leader knows",
    ),
    # Changes of members
    "a commit stops at a change": C(
        replication.advance_commit,
        "log.newest_config_change > log.applied",
        "False",
        "among abc, a removes c: a is stale, a syncs late",
    ),
    "a commit continues once the change is applied": C(
        Raft.advance_applied, "may_have_stopped and", "False and", "tests/raft/test_commit_at_a_change.py"
    ),
    "a leader whose disk stalls at a change transfers leadership": C(
        leadership._is_disk_stalled,
        "replication.committable_index(raft)",
        "raft.log.committed",
        "tests/raft/test_commit_at_a_change.py",
    ),
    "a candidate needs a majority of the voters that a removal leaves": C(
        election._has_quorum,
        " and _missing_remaining_votes(raft) <= 0",
        "",
        "an election during a removal",
    ),
    "a change is answered when the new voters know of it": C(
        confirmation.needs_confirmation, "return has_changed", "return False", "two voters to three"
    ),
    "a vote request tells of the commit": C(
        election.handle_vote_request,
        "learn_commit(raft, message.commit, message.commit_term)",
        "pass",
        "a promoted learner with the longest log",
    ),
    "a candidate learns of the commit from a vote request too": C(
        election.handle_vote_request,
        "raft.role != Role.LEADER",
        "raft.role == Role.FOLLOWER",
        "a voter with the longest log that missed a promotion",
    ),
    "a refused vote tells of the commit": C(
        election.handle_vote_reply,
        "learn_commit(raft, message.commit, message.commit_term)",
        "pass",
        "a leader that has removed itself",
    ),
    "a change is applied when its commit is durable": C(
        ready._deliverable, "if change:", "if False:", "a removal on a slow disk"
    ),
    "a start takes the second-last change as committed": C(
        log.commit_at_start, "*changes[-2:-1]", "0", "tests/raft/test_ready.py"
    ),
    "a member with a committed, unapplied change does not campaign": C(
        election.may_campaign,
        "not raft.log.config_changes(raft.log.applied, raft.log.committed)",
        "True",
        "tests/raft/test_leadership.py",
    ),
    # Forwarded writes
    "each process of a follower has its own numbers": C(
        proposals.handle_forward_proposals,
        "(sender, start_id), Received",
        "(sender, 0), Received",
        "tests/raft/test_proposals.py",
    ),
    "a leader accepts no number twice": C(
        proposals.handle_forward_proposals, "number > received.seen", "True", "forwarding in one term"
    ),
    "a leader accepts nothing after a gap": C(
        proposals.handle_forward_proposals,
        "message.previous in (0, received.accepted)",
        "True",
        "forwarding in one term",
    ),
    "a refusal is handled once": C(
        proposals.handle_forward_refusal,
        "message.number > forwarding.refused",
        "True",
        "forwarding in one term",
    ),
    "a refusal is only for the process that asked": C(
        proposals.handle_forward_refusal, "raft.is_own(message.start_id)", "True", "forwarding and restarts"
    ),
    "a refusal does not cover earlier terms": C(
        proposals.handle_forward_refusal,
        "max(message.accepted, forwarding.earlier)",
        "message.accepted",
        "forwarding to a new leader",
    ),
    "a leader drops what was forwarded in an earlier term": C(
        Raft.step,
        "kind not in _VALID_IN_A_LATER_TERM",
        "kind not in {*_VALID_IN_A_LATER_TERM, ForwardProposals}",
        "forwarding and elections",
    ),
    "only writes of earlier terms are proposed again": C(
        ProposalBuffer.term_applied, "offer.term < term", "True", "forwarding to a new leader"
    ),
    "a write that a snapshot may hold is not proposed again": C(
        ProposalBuffer.snapshot_installed, "set(self._accepted)", "set()", "forwarding and snapshots"
    ),
    "a read that was forwarded in an earlier term needs a round": C(
        read_index.handle_read_index, "message.term == raft.term", "True", "tests/raft/test_read_index.py"
    ),
    # Restores
    "a restored cluster's first leader skips to a term from the clock": C(
        election.campaign_in, "term - 1", "raft.term", "tests/member/start/test_revision_bump.py"
    ),
}


def notice(name):
    """Returns how the lack of a condition shows, or ""."""
    condition = CONDITIONS[name]
    with condition.taken_out():
        if condition.noticed_by in SCENARIOS:
            outcome = search(SCENARIOS[condition.noticed_by], seconds=_CONDITION_SECONDS)
            return outcome.violation and str(outcome)
        with contextlib.redirect_stdout(io.StringIO()):
            has_failed = (
                pytest.main([condition.noticed_by, "-x", "--assert=plain"]) == pytest.ExitCode.TESTS_FAILED
            )
        return f"a test in {condition.noticed_by} fails" if has_failed else ""
