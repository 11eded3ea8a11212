"""Operators' mistakes with data directories: a member is started on a stale, wiped or foreign one.

In a rollback, an earlier copy replaces the directory permanently. The member catches up among all other
faults, and `checkers/raft_checker.py` checks that it does not count for a quorum before that. A member is
rolled back only while the manual promises that nothing is lost.

Otherwise a stand-in runs at the member's address for a while, on a directory that was wiped or restored. It
is a real member too, but no client or checker sees it. Then the operator puts the right directory back.
`cluster/network.py` checks that no message passes between a stand-in and a true member, that a stand-in stops
when it is contradicted, and that an established true member stops only for a whole other cluster with a
leader.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.membership.member_list import Cluster, MemberInfo, config_of
from miniraft.member.position import FIRST_TERM, load_position
from miniraft.member.start.bootstrap import FIRST_INDEX, FirstState
from miniraft.raft.quorum import majority
from miniraft.raft.state import SnapshotMetadata
from miniraft.sim.cluster.server import SimServer
from miniraft.sim.faults.quorums import voters_in_force
from miniraft.sim.world import World
from miniraft.storage.store import StoreDamaged

if TYPE_CHECKING:
    from collections.abc import Container
    from random import Random

    from miniraft.sim.checkers.membership import MembershipModel
    from miniraft.sim.cluster.persistence import DirectoryCopy

_LOST_KEYSPACE_SHARE = 0.25  # of the rollbacks: the copy's keyspace file is deleted, empty or truncated


class Mistake(Enum):
    """A kind of wrong data directory: its description, and whether one true member must stop it."""

    WIPED = ("an empty directory", True)  # in a restored cluster: the same snapshot, restored again
    WIPED_ALONE = ("an empty directory, as the only member of a cluster with the same id", True)
    STRANGER = ("an empty directory, as the only member of another cluster", True)
    OTHER_SNAPSHOT = ("a directory restored from another snapshot", False)
    NOT_RESTORED = ("a directory that was left out of a restore", False)


class _Backup(NamedTuple):
    directory: DirectoryCopy
    commit_index: int


class MixUps:
    """Copies directories and rolls back to them, and starts and ends stand-ins."""

    def __init__(self, world: World, random: Random, membership: MembershipModel) -> None:
        self.count = 0
        self._membership = membership
        self._world = world
        self._random = random
        self._backups: dict[SimServer, _Backup] = {}
        self._running: dict[SimServer, Mistake] = {}

    def back_up(self, server: SimServer) -> None:
        """Copies the directory of a server that is down for a later rollback, unless it has a copy."""
        if _is_intact(server) and server not in self._backups:
            directory = server.persistence.copy()
            self._backups[server] = _Backup(directory, directory.commit_index())
            server.trace("its directory is copied")

    def drop_backups(self) -> None:
        """Forgets all copies of directories."""
        self._backups.clear()

    def begin(self, server: SimServer) -> None:
        """Rolls back a server that is down, or else starts a stand-in for it on a wrong data directory.

        It chooses only among the mistakes that the peers can detect.
        """
        if self.may_roll_back(server):
            self.roll_back(server)
            return
        possible = [mistake for mistake in Mistake if self._is_possible(server, mistake)]
        if not possible or server.stand_in is not None:
            return
        mistake = self._random.choice(possible)
        server.trace(f"is started on {mistake.value[0]}")
        self.count += 1
        self._running[server] = mistake
        server.stand_in = self._stand_in(server, mistake)
        server.stand_in.start()

    def end(self, server: SimServer) -> None:
        """Ends the server's stand-in, if it has one."""
        if server.stand_in is not None:
            server.stand_in.crash(power_loss=False, reason="the right directory is put back")
            server.stand_in = None
            del self._running[server]

    def end_all(self) -> None:
        """Ends all stand-ins."""
        for server in [*self._running]:
            self.end(server)

    def _stand_in(self, server: SimServer, mistake: Mistake) -> SimServer:
        world = self._world
        apart = World(world.scheduler, world.network, world.trace, world.options)
        apart.names = dict(world.names)
        apart.servers = [*world.servers]
        setup = server.setup._replace(url=server.url)
        if mistake in (Mistake.WIPED_ALONE, Mistake.STRANGER):
            alone = (MemberInfo(server.member_id, server.name, (server.url,), (), is_learner=False),)
            cluster_id = setup.cluster_id ^ (mistake is Mistake.STRANGER)
            start = SnapshotMetadata(FIRST_INDEX, FIRST_TERM, config_of(alone))
            first = FirstState(cluster_id, server.member_id, alone, start)
            setup = setup._replace(cluster_id=cluster_id, first=first, lineage=0)
        elif mistake is Mistake.OTHER_SNAPSHOT:
            setup = setup._replace(lineage=setup.lineage + 1)
        stand_in = SimServer(apart, setup, self._random)
        stand_in.is_stand_in = True
        stand_in.must_give_way = mistake.value[1]
        if mistake is Mistake.NOT_RESTORED:
            directory = server.persistence.copy()
            earlier = directory.identity._replace(lineage=setup.lineage + 2, is_established=True)
            stand_in.persistence.use(directory._replace(identity=earlier))
        return stand_in

    def roll_back(self, server: SimServer) -> None:
        """Replaces the directory of a server that is down with its copy."""
        backup = self._backups.pop(server)
        server.trace(f"is rolled back to a copy of its directory that has committed {backup.commit_index}")
        self.count += 1
        server.persistence.use(backup.directory)
        server.forgotten_index = backup.commit_index + 1
        for observer in self._world.observers:
            observer.rolled_back(server)
        if self._random.random() < _LOST_KEYSPACE_SHARE and self._world.may_damage_keyspace:
            server.trace("its keyspace is lost")
            server.persistence.store.damage_all()

    def may_roll_back(self, server: SimServer) -> bool:
        """Whether the server has a backup, and rolling back to it is guaranteed to lose no committed write.

        The conditions are the limits in docs/reference/reliability.md.
        """
        backup, servers = self._backups.get(server), self._world.servers
        if backup is None or server not in servers or server.is_damaged:
            return False
        if self._running:
            return False  # it could forget the directory that a stand-in lacks
        behind = [other for other in servers if other.is_behind]
        if server in behind or not all(other.persistence.identity.is_catching_up for other in behind):
            return False  # a member that does not know yet that it is stale cannot detect another
        copied = load_position(backup.directory.store)
        lost = [other for other in self._world.all_servers.values() if other.is_lost or other.is_damaged]
        lacking = [other for other in servers if other.lacks_data]
        forgetful = {other.member_id for other in (server, *lost, *lacking)}
        choices = voters_in_force(self._world, self._membership, copied.index)
        if any(len(forgetful & voters) >= majority(len(voters)) for voters in choices):
            return False
        return self._all_know(server, backup.commit_index + 1, copied.config.members)

    def _is_possible(self, server: SimServer, mistake: Mistake) -> bool:
        if len(self._world.servers) == 1:
            return False
        if any(other.is_behind for other in self._world.servers):
            return False  # it may have forgotten the others' directories
        if not all(other.persistence.identity.is_established for other in self._world.servers):
            return False  # a member that is still empty may rightly side with restored ones
        if mistake is Mistake.OTHER_SNAPSHOT:
            return server.setup.first is not None
        if mistake is Mistake.NOT_RESTORED:
            return _is_intact(server) and not self._world.options.operators  # or it could be a majority
        return self._all_know(server, 0)

    def _all_know(self, server: SimServer, held_index: int, former: Container[int] = ()) -> bool:
        """Whether all other servers have recorded this server's directory id, and that it held `held_index`.

        Of the removed servers that have exited, only the `former` members count.
        """
        for other in self._world.all_servers.values():
            has_exited = other.incarnation and other not in self._world.servers
            if other is server or other.is_lost or (has_exited and other.member_id not in former):
                continue
            try:
                known = Cluster(other.persistence.store.copy()).member(server.member_id)
            except StoreDamaged:
                return False
            if known is None or not known.directory_id or known.held_index < held_index:
                return False
        return True


def _is_intact(server: SimServer) -> bool:
    return not server.is_damaged and not server.persistence.store.holds_damage and server.incarnation > 0
