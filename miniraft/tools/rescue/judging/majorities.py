"""Decides whether the given logs can show that the cluster wrote nothing later.

A write is acknowledged once a majority has it. If n1 and n2 go on while n3 is down, n3's files are intact,
and nothing in them shows what they lack. But of any two of the three logs, one has each acknowledged write.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft.entry import EntryKind
from miniraft.raft.quorum import majority
from miniraft.tools.rescue.judging.replacing import committed_index
from miniraft.tools.rescue.judging.roster import MemberRole

if TYPE_CHECKING:
    from miniraft.tools.rescue.evidence import Evidence, SalvagedData
    from miniraft.tools.rescue.judging.roster import Roster


def why_others_may_have_more(evidence: Evidence, roster: Roster) -> str:
    """Returns the first half of a sentence, or "" if the logs overlap with every majority."""
    voter_count = len(roster.voters) or _voter_count_in_logs(evidence)
    if not voter_count:
        return "The files do not show whether the cluster had other members"
    voters = [member for member in evidence.members if roster.standing(member) is MemberRole.VOTER]
    witness_ids = {voter.id for voter in voters if _has_its_last_entry(voter)}
    needed = voter_count - majority(voter_count) + 1
    if len(witness_ids) >= needed:
        return ""
    running = ", not counting any that still run" if any(voter.is_in_use for voter in voters) else ""
    return f"This rests on the whole log of {len(witness_ids)} of {voter_count} members{running}"


def _has_its_last_entry(member: SalvagedData) -> bool:
    """Whether a log ends where its member has stopped. One that still runs may have written more since."""
    log = member.log
    if log is None or log.bad_end or member.is_in_use:
        return False
    return log.last_index >= committed_index(member)


def _voter_count_in_logs(evidence: Evidence) -> int:
    """Returns the number of voters if no member list is left, or 0 if it is unknown."""
    if any(entry.kind == EntryKind.CONFIG_CHANGE for entry in evidence.log.member_changes):
        return 0
    return max((member.log.voter_count for member in evidence.members if member.log), default=0)
