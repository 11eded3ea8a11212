"""What a member's corruption checks share with its peers: its standing, and notices in both directions."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Cause, Fix
from miniraft.common.procedures import LINK_TO_DIFFERENT_DATA
from miniraft.common.tasks import InlineFuture, Signal
from miniraft.member.maintenance.witnesses import Standing
from miniraft.storage.store import StoreDamaged

if TYPE_CHECKING:
    from miniraft.member.member import Member
    from miniraft.pb.peer_pb2 import HashNotice


class DataDiffers(StoreDamaged):
    """A majority of witnesses agrees on other data than this member's. The member has to fetch their copy."""

    def __init__(self, name: str, reason: str, intact_ids: frozenset[int]) -> None:
        """`intact_ids` are the members of that majority. A copy must come from one of them."""
        super().__init__(name, reason)
        self.intact_ids = intact_ids


class DataDisputed(Exception):
    """A majority has other data, but may consist of copies. The member has to stop, and keep its data."""

    def __init__(self, reason: str) -> None:
        self.advice = Advice(
            Cause("data-differs"),
            f"{reason}. This member keeps its data, because those members may have copied each other",
            Fix(". "),
            LINK_TO_DIFFERENT_DATA,
        )
        super().__init__(self.advice)


class Findings:
    """The state of one member's checks that its peers can ask for or change."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self.standing = Standing.UNCHALLENGED
        self.outvoted_among: frozenset[int] = frozenset()  # the voters when it was last OUTVOTED
        self.askers: set[int] = set()  # the peers that have asked for a check which has not begun yet
        self.defeat: InlineFuture[DataDiffers | DataDisputed] = InlineFuture()  # why it has to stop
        self.unsent: dict[int, HashNotice] = {}  # by receiver
        self.has_unsent = Signal()

    def standing_for_peers(self, voters: frozenset[int]) -> Standing:
        """Returns what this member reports. A majority among other voters than `voters` no longer counts.

        A round may wait long for a peer. Meanwhile, all who have outvoted this member may be removed.
        """
        is_outdated = self.standing is Standing.OUTVOTED and self.outvoted_among != voters
        return Standing.UNCHALLENGED if is_outdated else self.standing

    def send(self, receiver: int, notice: HashNotice) -> None:
        """Queues a notice in place of an earlier one, but never a request in place of a verdict."""
        earlier = self.unsent.get(receiver)
        if earlier is None or notice.majority or not earlier.majority:
            self.unsent[receiver] = notice
            self.has_unsent.set()

    def receive(self, notice: HashNotice) -> None:
        """Acts on a peer's notice. A verdict about a keyspace that this member no longer has is dropped."""
        if not notice.majority:
            if self._member.cluster.member(notice.sender) is not None:
                self.askers.add(notice.sender)
        elif notice.keyspace_id == self._member.provenance.keyspace_id:
            self.concede(frozenset(notice.majority), notice.revision, is_proven=notice.is_proven)

    def concede(self, agreeing: frozenset[int], revision: int, *, is_proven: bool) -> None:
        """Makes this member stop, because the members in `agreeing` are a majority with other data."""
        names = ", ".join(sorted(map(self._member.name_of, agreeing)))
        reason = f"at revision {revision}, its data differs from that of the majority ({names})"
        if is_proven:
            self.defeat.resolve(DataDiffers("member/snap/db", reason, agreeing))
        else:
            self.defeat.resolve(DataDisputed(reason))
