"""Tracks a member's role and votes. Each election event is a `Step`; in order, they give a `RaftState`."""

from __future__ import annotations

from typing import NamedTuple

FOLLOWER = "follower"
PRE_CANDIDATE = "pre-candidate"
CANDIDATE = "candidate"
LEADER = "leader"


class Step(NamedTuple):
    """One step of a member in an election.

    `what` is stands (for election), cast (a vote on another member's candidacy), received (a vote on its
    own), elected, follows, leaderless, steps-down or truncated (its log). `other` is the other member
    involved.
    """

    what: str
    term: int
    pre_vote: bool = False
    other: str = ""
    granted: bool = False
    reason: str = ""  # why a vote was refused, or why it stands or steps down
    needed: int = 0  # votes
    silence_ms: int = 0  # when it stands: since it last heard from a leader


class Vote(NamedTuple):
    """A vote that was granted or refused. `member` is the other member: the voter or the candidate."""

    member: str
    granted: bool
    reason: str = ""


class Round(NamedTuple):
    """The votes of one round of an election, as one member knows them."""

    term: int = 0
    pre_vote: bool = False
    votes: tuple[Vote, ...] = ()
    needed: int = 0

    def with_vote(self, step: Step) -> Round:
        """Returns this round with the step's vote added, or a new round if the vote belongs to another."""
        same = (self.term, self.pre_vote) == (step.term, step.pre_vote)
        others = tuple(vote for vote in self.votes if vote.member != step.other) if same else ()
        vote = Vote(step.other, step.granted, step.reason)
        return Round(step.term, step.pre_vote, (*others, vote), step.needed)


class RaftState(NamedTuple):
    """A member's role, term, leader and latest votes. Empty values and 0 mean "not reported yet"."""

    role: str = ""
    term: int = 0
    leader: str = ""
    cast: Round = Round()  # its votes on others, in the latest round it voted in
    received: Round = Round()  # the votes on its own latest candidacy
    why: str = ""  # the reason for its last candidacy, as in `ElectionStarted`
    silence_ms: int = 0  # how long it had not heard from a leader before that candidacy

    def after(self, step: Step, name: str) -> RaftState:
        """Returns the state of the member `name` after a step."""
        if step.what == "stands":
            role = PRE_CANDIDATE if step.pre_vote else CANDIDATE
            # A pre-vote does not change the candidate's term.
            term = self.term if step.pre_vote else step.term
            # The election that follows a pre-vote has that one's reason.
            goes_on = not step.pre_vote and self.role == PRE_CANDIDATE and step.reason != "transfer"
            why, silence_ms = (self.why, self.silence_ms) if goes_on else (step.reason, step.silence_ms)
            return RaftState(role, term, "", self.cast, Round(step.term, step.pre_vote), why, silence_ms)
        if step.what == "truncated":
            return self
        if step.what == "received":
            # Only a candidate counts votes.
            role = PRE_CANDIDATE if step.pre_vote else CANDIDATE
            return self._replace(role=role, leader="", received=self.received.with_vote(step))
        if step.what == "cast":
            cast = self.cast.with_vote(step)
            if step.granted and not step.pre_vote:
                leader = self.leader if self.term == step.term else ""
                return self._replace(role=FOLLOWER, term=step.term, leader=leader, cast=cast)
            return self._replace(cast=cast)
        if step.what == "elected":
            return self._replace(role=LEADER, term=step.term, leader=name)
        if step.what == "follows":
            return self._replace(role=FOLLOWER, term=step.term, leader=step.other)
        if step.what == "steps-down":
            return self._replace(role=FOLLOWER, term=step.term, leader="")
        standing = self.role in (PRE_CANDIDATE, CANDIDATE)
        return self._replace(role=self.role if standing else FOLLOWER, term=step.term, leader="")
