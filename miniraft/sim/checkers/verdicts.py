"""Checks that no verdict of the corruption checks goes against intact data.

A member with intact data never gives it up. It may be stopped, with its data, but only by a majority in which
the wrong data has been copied. Neither holds once every voter has had the wrong data: Raft's snapshots or the
operators have then replaced all that was right, and nothing is left to compare with.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.member.maintenance.findings import DataDiffers
from miniraft.sim.world import Observer, Violation

if TYPE_CHECKING:
    from miniraft.member.maintenance.findings import DataDisputed
    from miniraft.sim.checkers.membership import MembershipModel
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.world import World


class VerdictChecker(Observer):
    """Checks each member that a corruption check stops."""

    def __init__(self, world: World, membership: MembershipModel) -> None:
        self.defeat_count = 0
        self._world = world
        self._membership = membership
        self._since_index = 1

    def begin_fault(self, applied_index: int) -> None:
        """Forgets earlier wrong data. `applied_index`: that of the member whose data is about to change."""
        self._world.have_been_wrong.clear()
        self._since_index = applied_index

    @property
    def have_all_voters_been_wrong(self) -> bool:
        """Whether the wrong data has reached all voters of some membership since the change."""
        wrong = self._world.have_been_wrong
        memberships = self._membership.between(self._since_index, self._membership.newest_index)
        return any(wrong.issuperset(membership.voters) for membership in memberships)

    def defeated(self, server: SimServer, verdict: DataDiffers | DataDisputed) -> None:
        self.defeat_count += 1
        if server.persistence.has_wrong_data or self.have_all_voters_been_wrong:
            return
        if isinstance(verdict, DataDiffers):
            raise Violation(f"{server.name} gives up an intact keyspace: {verdict.reason}")
        if len(self._world.have_been_wrong) < 2:
            raise Violation(f"{server.name} stops although its keyspace is intact: {verdict}")
