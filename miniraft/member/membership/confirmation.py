"""Waits until a majority of the new voters has applied a change of the voters.

A change takes effect on each member when that member applies it. If the leader were lost before anyone else
knew of the commit, the others would still need a majority of the old voters. Once this wait is over, every
majority of the new voters has a member that knows of the commit, also after a crash, and its vote requests
tell the others.

During the wait, both old voters may be needed when two become three. And if a removal has timed out and one
of the voters that it would leave is then lost, the cluster may have no majority, as it would after the
removal. Each change by self-healing has such a moment too; it lasts for one message and one sync.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from miniraft.errors import TimedOut
from miniraft.member.host import ASK_SPACE, PeerUnreachableError
from miniraft.member.membership.member_list import voters_of
from miniraft.pb.peer_pb2 import SpaceAnswer
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.common.tasks import InlineFuture
    from miniraft.member.host import Host
    from miniraft.member.member import Member
    from miniraft.member.membership.member_list import MemberInfo

# No peer call asks only for the applied index. The one for defragmentation has it in its answer, and
# changes nothing.
_ASK_APPLIED_INDEX = ASK_SPACE
_POLL_MS = 10
_PEER_TIMEOUT_MS = 1000


def needs_confirmation(before: Iterable[MemberInfo], after: Sequence[MemberInfo], own_id: int) -> bool:
    """Returns whether this member must wait for `confirm_change` after applying a membership change.

    It must if the voters have changed, with two exceptions. Of one or two voters, every majority includes
    this member. And a member that was removed would get no answers.
    """
    voters = {voter.id for voter in voters_of(after)}
    has_changed = voters != {voter.id for voter in voters_of(before)}
    return has_changed and len(voters) > 2 and any(member.id == own_id for member in after)


async def confirm_change(member: Member, host: Host) -> None:
    """Returns once a majority of the voters has applied as much as this member. Raises TimedOut."""
    index, until_ms = member.raft.applied, host.now_ms() + member.requests.timeout_ms
    confirmed = {member.member_id}
    calls: dict[int, InlineFuture[bytes]] = {}
    while len(confirmed.intersection(voters := member.raft.config.voters)) < majority(len(voters)):
        if host.now_ms() >= until_ms:
            raise TimedOut
        for voter in voters:
            if voter not in confirmed and voter not in calls:
                calls[voter] = host.call_peer(voter, _ASK_APPLIED_INDEX, b"", _PEER_TIMEOUT_MS)
        await host.sleep(_POLL_MS)
        for voter in [voter for voter, call in calls.items() if call.is_done]:
            with suppress(PeerUnreachableError):
                if SpaceAnswer.FromString(calls.pop(voter).result()).applied_index >= index:
                    confirmed.add(voter)
