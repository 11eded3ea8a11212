"""Linearizable reads without a log entry (thesis 6.4, section 8).

The leader records its commit index, confirms that it still leads, and returns that index; the reader waits
until it has applied it. A round of heartbeats confirms the leadership once a majority has replied. All
requests since the last Ready share a round. Rounds have unique, increasing numbers: a reply to one also
confirms all earlier rounds, and a late reply never confirms a later one.

Why confirm: A is partitioned and still believes that it leads, while B is elected and commits x=2. Without
the round, A would answer x=1 after a client has seen x=2. Now no majority replies, and the read waits.

Our additions, both optimizations:
- If no other round is open, heartbeats go only to as many followers as a majority needs, preferring those
  that replied to the last round first. Heartbeats still go to all followers periodically, when a round starts
  while another is open or a chosen follower is busy with large entries, and when a connection breaks. Each of
  these confirms all open rounds. So a follower that has stopped delays a single read, by at most a heartbeat
  interval.
- A follower that forwards a read confirms with that message that it still followed this leader after the
  read began. If the follower and the leader form a majority, no heartbeats are needed.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from miniraft.raft.message import ReadIndex, ReadIndexReply
from miniraft.raft.quorum import majority
from miniraft.raft.state import NO_MEMBER, Role

if TYPE_CHECKING:
    from miniraft.raft.raft import Raft

FAILED = -1


class ReadState(NamedTuple):
    """The reply to `Raft.read_index`: the reads of `context` may be served once `index` is applied.

    `index` is FAILED if there is no leader or it lost its leadership; the application may retry.
    """

    context: int
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is not used


ReadRequest = tuple[int, int]  # the requesting member and its context for the request


@dataclass(slots=True)
class ReadRound:
    """Requests that share one confirmation of this member's leadership."""

    number: int
    read_index: int  # the commit index when the round started
    requests: list[ReadRequest]


@dataclass(slots=True)
class Reads:
    """Pending read-index requests. Followers use only `forwarded`, leaders the other fields."""

    waiting: list[ReadRequest] = field(default_factory=list)  # not part of a round yet
    rounds: list[ReadRound] = field(default_factory=list)  # unconfirmed, oldest first
    newest_round: int = 0  # never reset while this member runs
    # Whether the newest round's heartbeats still have to be sent to `recipients`.
    heartbeats_due: bool = False
    # The followers that get a round's heartbeats. It is empty until they are chosen.
    recipients: list[int] = field(default_factory=list)
    # Maps the context of each request that was forwarded to the leader to its tick, oldest first.
    forwarded: dict[int, int] = field(default_factory=dict)

    def heartbeats_sent(self, *, to_all: bool) -> None:
        """Records that the heartbeats of the newest round have gone to `recipients`, or to all followers."""
        self.heartbeats_due = False
        if to_all and self.rounds:
            self.forget_recipients()  # the next rounds will use the followers that reply first

    def forget_recipients(self) -> None:
        """Makes the next round choose anew which followers confirm it."""
        self.recipients = []


def request(raft: Raft, context: int) -> None:
    """Requests a read index for this member: a leader queues the request, a follower forwards it.

    `context` is the caller's id for the request, which the ReadState with the answer repeats.
    """
    if raft.role == Role.LEADER:
        raft.reads.waiting.append((raft.member_id, context))
    elif raft.leader == NO_MEMBER or raft.must_not_confirm:
        raft.outbox.read_states.append(ReadState(context, FAILED))
    else:
        raft.reads.forwarded[context] = raft.ticks
        raft.outbox.messages.append(
            ReadIndex(sender=raft.member_id, receiver=raft.leader, term=raft.term, context=context)
        )


# Leader ------------------------------------------------------------------------------------
def start_round(raft: Raft) -> None:
    """Starts one round for all waiting requests, if this leader has committed an entry of its term.

    Section 8: a leader "must have the latest information on which entries are committed". It has that
    information once its own no-op is committed.
    """
    reads = raft.reads
    if not raft.has_committed_in_term():
        return
    is_alone = not reads.rounds
    reads.newest_round += 1
    reads.rounds.append(ReadRound(reads.newest_round, raft.log.committed, reads.waiting))
    reads.waiting = []
    if not is_alone:
        raft.replication.request_heartbeats()  # to all: the previous recipients have not replied yet
    elif raft.config.voters == (raft.member_id,):
        confirm(raft)
    else:
        reads.heartbeats_due = True
        if not reads.recipients:
            choose_recipients(raft)


def choose_recipients(raft: Raft, avoided: int = NO_MEMBER) -> None:
    """Chooses which followers get the heartbeats that confirm reads: just enough for a majority.

    `avoided` is chosen only if there are too few others.
    """
    voters, followers = raft.config.voters, raft.replication.followers
    others = [followers[voter] for voter in voters if voter != raft.member_id]
    # Prefer voters that confirmed the newest round, then those with the longest logs.
    others.sort(key=lambda other: (other.member_id == avoided, -other.read_round, -other.match))
    others.sort(key=lambda other: other.member_id in raft.barriers)
    needed = majority(len(voters)) - (raft.member_id in voters)
    raft.reads.recipients = [other.member_id for other in others[:needed]]


def round_acked(raft: Raft, member_id: int, number: int) -> None:
    """Records that a member still followed this leader after round `number` had started."""
    follower = raft.replication.followers[member_id]
    if number > follower.read_round:
        follower.read_round = number
        confirm(raft)


def messages_lost(raft: Raft, member_id: int) -> None:
    """Repeats the heartbeats of open rounds to all followers, and prefers other recipients from now on."""
    if member_id in raft.reads.recipients:
        choose_recipients(raft, avoided=member_id)
    if raft.reads.rounds:
        raft.replication.request_heartbeats()


def confirm(raft: Raft) -> None:
    """Replies to the requests of all rounds that a majority of the voters has confirmed."""
    reads = raft.reads
    rounds = reads.rounds
    while rounds and _is_confirmed(raft, rounds[0].number):
        if not reads.recipients:
            choose_recipients(raft)  # the round went to all followers: prefer those that replied first
        read_round = rounds.pop(0)
        for member_id, context in read_round.requests:
            _reply(raft, member_id, context, read_round.read_index)


def _is_confirmed(raft: Raft, number: int) -> bool:
    """Returns whether a majority of the voters has confirmed round `number` or a later one."""
    voters, followers = raft.config.voters, raft.replication.followers
    if raft.barriers:
        own_id = raft.member_id
        return raft.is_quorum(
            [voter for voter in voters if voter == own_id or followers[voter].read_round >= number]
        )
    missing = majority(len(voters))
    for voter in voters:
        if voter == raft.member_id or followers[voter].read_round >= number:
            missing -= 1
    return missing <= 0


def handle_read_index(raft: Raft, message: ReadIndex) -> None:
    """Answers a follower's request for a read index: at once if the two are a majority, else in a round."""
    voters = raft.config.voters
    confirmed_by = (raft.member_id in voters) + (message.sender in voters)
    if (
        message.term == raft.term  # the sender followed this leader when it sent the message
        and message.sender not in raft.barriers
        and confirmed_by >= majority(len(voters))
        and raft.has_committed_in_term()
    ):
        _reply(raft, message.sender, message.context, raft.log.committed)
    else:
        raft.reads.waiting.append((message.sender, message.context))


def refuse_read_index(raft: Raft, message: ReadIndex) -> None:
    """Fails a request that was sent to this member although it does not lead."""
    _reply(raft, message.sender, message.context, FAILED)


def fail_received(raft: Raft) -> None:
    """Fails all pending requests when this leader steps down."""
    reads = raft.reads
    for read_round in reads.rounds:
        reads.waiting.extend(read_round.requests)
    reads.rounds.clear()
    for member_id, context in reads.waiting:
        _reply(raft, member_id, context, FAILED)
    reads.waiting.clear()
    reads.heartbeats_due = False
    reads.recipients = []


def _reply(raft: Raft, member_id: int, context: int, index: int) -> None:
    if member_id == raft.member_id:
        raft.outbox.read_states.append(ReadState(context, index))
    else:
        raft.outbox.messages.append(
            ReadIndexReply(
                sender=raft.member_id, receiver=member_id, term=raft.term, context=context, index=index
            )
        )
        follower = raft.replication.followers.get(member_id)
        if follower is not None and follower.is_busy and index != FAILED:
            follower.awaited_commit = index
            raft.replication.request_append()


# Follower ----------------------------------------------------------------------------------
def handle_read_index_reply(raft: Raft, message: ReadIndexReply) -> None:
    """Handles the leader's reply to a forwarded request.

    A reply of an earlier term is valid too, because that member still led after the request was made.
    """
    if raft.reads.forwarded.pop(message.context, None) is not None:
        raft.outbox.read_states.append(ReadState(message.context, message.index))


def fail_forwarded(raft: Raft) -> None:
    """Fails all forwarded requests, because their leader no longer leads or is unreachable."""
    forwarded = raft.reads.forwarded
    if forwarded:
        raft.outbox.read_states.extend(ReadState(context, FAILED) for context in forwarded)
        forwarded.clear()


def expire_forwarded(raft: Raft) -> None:
    """Fails forwarded requests after two election timeouts, because their replies may be lost."""
    forwarded = raft.reads.forwarded
    oldest = raft.ticks - 2 * raft.settings.election_ticks
    for context in [context for context, sent_at in forwarded.items() if sent_at <= oldest]:
        del forwarded[context]
        raft.outbox.read_states.append(ReadState(context, FAILED))
