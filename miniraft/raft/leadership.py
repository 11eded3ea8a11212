"""Check-quorum, leadership transfer and membership changes on the leader.

A leader steps down if it does not hear from a majority (check-quorum, thesis 6.2). Our additions: it gives
way if only heartbeats get through (`liveness.py`), and transfers leadership if its disk stalls.

For a transfer (thesis 3.10) it stops accepting proposals, waits until the target's log
is as long as its own, and tells the target to start an election immediately. It repeats that with every tick:
the message may be lost, and a target that has yet to apply a membership change, such as its own promotion,
ignores it. If the target is not elected within an election timeout, the leader aborts the transfer.

Membership changes add or remove one member at a time (thesis 4.1, 4.2). They take effect when they are
applied, not when they are appended as in the thesis, so a member's configuration may be one change behind its
log. Quorums of configurations that are one change apart overlap. Two rules prevent a difference of two
changes: a leader accepts no change before the last one is applied, and a member with a committed but
unapplied change does not campaign (`election.may_campaign`). Entries after a change are committed only by the
new voters (`replication.advance_commit`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from miniraft.raft import liveness, read_index, replication
from miniraft.raft.election import become_follower
from miniraft.raft.message import Handover, TimeoutNow, TransferLeadership
from miniraft.raft.observation import TransferAborted, TransferStarted
from miniraft.raft.state import NO_MEMBER, Role

if TYPE_CHECKING:
    from miniraft.raft.raft import Raft


@dataclass(slots=True)
class Transfer:
    """A leadership transfer in progress."""

    target: int
    elapsed: int = 0  # ticks
    notified: bool = False  # TimeoutNow was sent since the last tick


# Timers ------------------------------------------------------------------------------------
def tick(raft: Raft) -> None:
    """Advances a leader's timers: heartbeats, the quorum check, and the checks for stalls."""
    settings = raft.settings
    replication.tick(raft)
    liveness.tick(raft)
    if raft.timer.advance() >= settings.election_ticks:
        raft.timer.reset()
        if settings.check_quorum and not liveness.hears_quorum(raft):
            become_follower(raft, raft.term, NO_MEMBER, "quorum lost")
            return
    if (successor := liveness.better_leader(raft)) is not None:
        _give_way(raft, successor)
    elif raft.transfer is not None:
        _tick_transfer(raft, raft.transfer)
    elif _is_disk_stalled(raft):
        best = max(liveness.other_voters(raft), key=lambda follower: follower.match)
        start_transfer(raft, best.member_id, raft.durability.stalled_ticks)


def _give_way(raft: Raft, successor: liveness.Successor) -> None:
    """Steps down, and has a follower campaign at once. A transfer would wait for entries that do not arrive.

    This member has the longest log, and would win any election. So it lets the others try first.
    """
    own_id, count = raft.member_id, liveness.count_handover(raft)
    raft.outbox.messages.extend(
        Handover(sender=own_id, receiver=follower, term=raft.term, count=count)
        for follower in raft.replication.followers
    )
    raft.outbox.messages.append(TimeoutNow(sender=own_id, receiver=successor.member_id, term=raft.term))
    become_follower(raft, raft.term, NO_MEMBER, successor.reason)
    raft.timer.postpone(3 * raft.settings.election_ticks)


def _is_disk_stalled(raft: Raft) -> bool:
    """Returns whether this leader's disk is stalled while a majority still stores entries.

    Heartbeats do not depend on the disk, so the member would lead forever. But its clients' writes would not
    complete, because it may apply a committed entry only after its own disk has it. After a membership change
    nobody's writes would, because the commit index stops there until this member has applied the change.
    """
    durability = raft.durability
    is_stalled = durability.stalled_ticks >= raft.settings.election_ticks
    return is_stalled and replication.committable_index(raft) > durability.index


# Leadership transfer -----------------------------------------------------------------------
def request_transfer(raft: Raft, target: int) -> None:
    """Starts a transfer (on the leader) or forwards the request (on a follower)."""
    if raft.role != Role.LEADER:
        if raft.leader != NO_MEMBER:
            raft.outbox.messages.append(
                TransferLeadership(sender=raft.member_id, receiver=raft.leader, term=raft.term, target=target)
            )
    elif target != raft.member_id and target in raft.config.voters:
        start_transfer(raft, target)


def handle_transfer_leadership(raft: Raft, message: TransferLeadership) -> None:
    """Handles a request that a follower forwarded."""
    request_transfer(raft, message.target)


def start_transfer(raft: Raft, target: int, stalled_ticks: int = 0) -> None:
    """Starts a transfer to another voter. It replaces one to a different target.

    `stalled_ticks` is only reported: how long this leader's disk has stalled, if that is the reason.
    """
    if raft.transfer is not None:
        if raft.transfer.target == target:
            return
        abort_transfer(raft)
    raft.transfer = Transfer(target)
    raft.outbox.observations.append(TransferStarted(raft.term, target, stalled_ticks))


def notify_target(raft: Raft, transfer: Transfer) -> None:
    """Tells the target to campaign as soon as its log is complete, so that no voter's log is ahead of it."""
    if not transfer.notified and raft.replication.followers[transfer.target].match == raft.log.last_index:
        transfer.notified = True
        raft.outbox.messages.append(
            TimeoutNow(sender=raft.member_id, receiver=transfer.target, term=raft.term)
        )


def _tick_transfer(raft: Raft, transfer: Transfer) -> None:
    """Schedules another TimeoutNow, and aborts a transfer that takes longer than an election timeout."""
    transfer.notified = False
    transfer.elapsed += 1
    if transfer.elapsed >= raft.settings.election_ticks:
        abort_transfer(raft)
        if _is_disk_stalled(raft):
            become_follower(raft, raft.term, NO_MEMBER, "disk stalled")  # the others elect a leader


def abort_transfer(raft: Raft) -> None:
    """Aborts the transfer, if any. If the target still campaigns, that is an ordinary election."""
    if raft.transfer is not None:
        raft.outbox.observations.append(TransferAborted(raft.term, raft.transfer.target))
        raft.transfer = None


# Membership --------------------------------------------------------------------------------
def membership_changed(raft: Raft) -> None:
    """Adjusts the followers to `raft.config`, or steps down if this leader was removed."""
    if raft.member_id not in raft.config.members:
        become_follower(raft, raft.term, NO_MEMBER, "removed")
        return
    replication.update_followers(raft)
    if raft.transfer is not None and raft.transfer.target not in raft.config.voters:
        abort_transfer(raft)
    raft.reads.forget_recipients()
    read_index.confirm(raft)
