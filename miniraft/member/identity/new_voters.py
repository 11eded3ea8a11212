"""Decides whether a voter with a new data directory has to catch up before it counts.

Such a voter cannot prove that it has never voted or acknowledged an entry, because it may be running for
the second time after the loss of its disk. Peers that know its earlier directory refuse it, but a peer that
was down during its first run cannot. Say B is down when C first starts, and A and C acknowledge a write. Then
A is down, C loses its disk, and B returns. B and C are a majority, and neither has the write.

So a voter that finds a cluster which has already elected a leader without its directory behaves like one
that was rolled back (`raft/recovery.py`): it counts only after a majority of the others has committed an
entry. In the example, C's first run acknowledges nothing until B is back. Members that form a cluster
together do not wait, because each of them takes part in the first election.

A learner need not catch up in this way. It is promoted only after the log has recorded its directory, so
every member that counts its vote can refuse another directory.

As a rule, the only new voter among two or four need not catch up either, because each majority then has
another member with every write.

If an old voter is removed before the new one is ready, or many are added with --strict-reconfig-check=false,
the old voters may be no majority. All voters together can still accept the new ones, but not while a further
change is pending, and not if only one is left. The cluster then waits until an operator forces a new one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.member.position import FIRST_TERM

if TYPE_CHECKING:
    from collections.abc import Container

    from miniraft.member.identity.introduction import Introduction


def must_catch_up(own: Introduction, peer: Introduction, learners: Container[int]) -> bool:
    """Returns whether this member, after it has met `peer`, must not count until it has caught up.

    `learners` are those in its own member list. That list may come from a peer which does not know this
    member yet, and the member then has to assume that it is a voter.
    """
    if own.member_id in learners or own.directory.is_established or _has_entries(own):
        return False
    voters = {record.member_id for record in own.records if record.member_id not in learners}
    return _has_begun_without(own, peer) and not _may_forget(own, peer, voters)


def _has_entries(member: Introduction) -> bool:
    """Whether a leader has added to the log with which the member was bootstrapped or restored."""
    log = member.log
    if not log.term:  # it has not heard from any member yet, or only fetches a keyspace and has no summary
        return member.last_index > 1
    terms = [log.commit_term, *(fingerprint.term for fingerprint in log.fingerprints)]
    return max(terms) > FIRST_TERM


def _has_begun_without(own: Introduction, peer: Introduction) -> bool:
    """Whether the peer has seen a majority agree on something, and this directory was no part of it.

    A leader alone does not show that if this member has seen an election too. That leader may have been
    elected by this member's vote, and then needs this member for its first entry.
    """
    if peer.log.commit_term > FIRST_TERM:
        return True
    return (peer.has_leader or _has_entries(peer)) and own.log.term <= FIRST_TERM


def _may_forget(own: Introduction, peer: Introduction, voters: set[int]) -> bool:
    """Whether two majorities share a second voter, which has forgotten nothing, so that this one may count.

    That is so if the number of voters is even: any two sets of three out of four have two in common. Four
    voters tolerate the loss of one disk only, but of six or more, a second new voter may be wiped too.
    Waiting without need would also do harm, because the old voters alone may be no majority.
    """
    if len(voters) % 2 == 1 or own.member_id not in voters:
        return False
    if len(voters) == 2:
        return True
    if {record.member_id for record in peer.records} != {record.member_id for record in own.records}:
        return False  # the peer may count with other voters
    have_run = {record.member_id for record in peer.records if record.has_run}
    return len(voters) == 4 or voters - have_run == {own.member_id}
