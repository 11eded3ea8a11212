"""Simulates a StatefulSet of pods with --self-heal: its controller, its faults, and the checks of healing.

The size changes, pods are deleted and killed, and the API server fails. Volumes are lost, found again, and
restored from a backup. `pod_operator.py` adds what people do by hand. The guarantees:

- no pod bootstraps a cluster while an existing pod has the data of one; with outdated flags, not while a
  running member has that pod in its member list, or after such a member has connected to it;
- a member is removed only if its volume was lost, its pod was beyond the size, or it is a learner that has
  had time to lose its turn;
- a directory is set aside only if its member was removed or has run with another one, and not because a
  cluster was forced without it;
- no member keeps restarting itself, unless a peer may need its vote;
- once the faults end, the voters become the pods. The operator runs only the commands that a pod's log asks
  for, and forces a new cluster after quorum loss. Runs in which it cannot do so end there;
- without faults, any change of the size succeeds in one step.
"""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import TYPE_CHECKING

from miniraft.member.healing import decisions
from miniraft.member.healing.healer import ABSENT_MS, LISTEN_MS
from miniraft.member.identity.ids import new_identity
from miniraft.member.start.bootstrap import RESTORED_INDEX, new_cluster
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft.entry import EntryKind
from miniraft.sim.checkers.membership import is_majority
from miniraft.sim.cluster.pods import Pod, PodServer
from miniraft.sim.cluster.server import Servers, ServerSetup
from miniraft.sim.faults.pod_operator import PodOperator
from miniraft.sim.faults.quorums import (
    COPY_WAIT_US,
    is_blocked,
    unapplied_changes,
    voters_in_force,
)
from miniraft.sim.world import Violation

if TYPE_CHECKING:
    from collections.abc import Container

    from miniraft.member.healing.decisions import DesiredMembers
    from miniraft.member.start.bootstrap import FirstState
    from miniraft.raft.entry import Entry
    from miniraft.sim.checkers.membership import MembershipModel
    from miniraft.sim.cluster.persistence import Persistence
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.faults.random_faults import Faults
    from miniraft.sim.simulation import Simulation
    from miniraft.sim.world import World
    from miniraft.storage.log.records import WalError

_NAME = "db"
_SIZES = (0, 1, 1, 2, 3, 3, 3, 4, 5, 5)
_RECKLESS_SHARE = 0.02  # of the chances to lose a volume that may cost the majority
_ALL_DOWN_SHARE = 0.25  # of lost volumes: the empty pod may be the first to come back
_STEP_US = 300_000
_LIMIT_US = 90_000_000  # to converge
_STUCK_US = 5_000_000  # until the operator gives up on a cluster without a majority
_WATCH_STUCK_US = 30_000_000  # for members that keep restarting
_MAX_RESTARTS = 3


class StatefulSet(Servers):
    """The pods of a run. It replaces `Servers`: the members add each other, without an operator."""

    _membership: MembershipModel  # set by `start`
    _faults: Faults
    operator: PodOperator

    def __init__(self, world: World, seed: int) -> None:
        self.world = self._world = world
        self.size = world.options.nodes
        self.counts: Counter[str] = Counter()  # of the faults, by their name in a run's summary
        self.is_stuck = False  # too much data is lost to heal
        self._seed = seed
        self._random = Random(f"{seed} statefulset")
        self._waiting = []
        names = [f"{_NAME}-{ordinal}" for ordinal in range(max(self.size, *_SIZES))]
        self.pods = {name: Pod(self, name, Random(f"{seed} {name}")) for name in names}
        self._added_us: dict[int, int] = {}  # by member id
        self._api_is_back_us = 0
        self._has_grown = self.has_outdated_flags = False
        self._lost_volumes: dict[Pod, tuple[PodServer, Persistence]] = {}  # the last one of each pod
        self._may_go: set[int] = set()  # the members whose volume was lost, or whose pod was not desired
        self._surplus: set[Pod] = set()  # the pods that have been beyond the size
        bootstrap_member = self.pods[names[0]]
        self.first = new_cluster(
            {bootstrap_member.name: (bootstrap_member.url,)}, bootstrap_member.name, "simulated"
        )
        self._bootstrap_member = self._make_for(bootstrap_member, self.first.member_id, self.first)
        world.servers.append(self._bootstrap_member)

    def start(self, simulation: Simulation) -> None:
        """Creates the pods, and starts their faults."""
        self._membership = simulation.membership
        faults = self._faults = simulation.faults
        self.operator = PodOperator(self, simulation, Random(f"{self._seed} operator"))
        options = self.world.options
        faults.repeat(options.lost_volume_rate, self._lose_volume)
        faults.repeat(options.found_volume_rate, self._find_volume)
        faults.repeat(options.restored_volume_rate, self._restore_volume)
        faults.repeat(options.addition_rate, self.operator.add_member)
        faults.repeat(options.force_rate, self.operator.force_new_cluster)
        faults.repeat(options.pod_restart_rate, self._restart_pod)
        if options.statefulset:
            faults.repeat(options.scale_rate, lambda: self.scale(self._random.choice(_SIZES)))
            faults.repeat(options.api_outage_rate, self._fail_api)
        self._control()

    def add(self, member_id: int, url: str) -> None:
        self._make_for(next(pod for pod in self.pods.values() if pod.url == url), member_id, None)

    def _make_for(self, pod: Pod, member_id: int, first: FirstState | None) -> PodServer:
        name, lineage = f"{pod.name}#{len(self.world.all_servers) + 1}", self.world.options.lineage
        setup = ServerSetup(name, pod.url, self.first.cluster_id, member_id, first, lineage, pod.name)
        server = PodServer(self.world, setup, Random(f"{self._seed} {name}"))
        server.pod = pod
        return server

    # Kubernetes -------------------------------------------------------------------------------
    @property
    def desired_pods(self) -> list[Pod]:
        """The pods within the StatefulSet's size."""
        return [*self.pods.values()][: self.size]

    def scale(self, size: int) -> None:
        """Sets the number of replicas. The controller creates or deletes pods a moment later."""
        self.world.trace.add("faults", f"the StatefulSet is scaled from {self.size} to {size}")
        if size != self.size:
            self.counts["new sizes"] += 1
        self.size = size
        if size:
            self._surplus.update([*self.pods.values()][size:])

    def _control(self) -> None:
        for pod in self.pods.values():
            if pod not in self.desired_pods:
                pod.delete()
            elif self._faults.is_healed or self._random.random() < 0.4:
                pod.exists = True
                pod.start()
        if self.world.options.outdated_flags and not self._has_grown and not self._problems():
            self.world.trace.add("faults", "each pod's flags list only itself and those before it")
            self._has_grown = self.has_outdated_flags = True
        self.world.scheduler.after(self._random.randrange(_STEP_US), self._control)

    def desired_by(self, pod: Pod) -> DesiredMembers | None:
        """Returns the desired members as this pod sees them; None while the API server is down."""
        if self.world.scheduler.now_us < self._api_is_back_us and not self._faults.is_healed:
            return None
        pod.company = [other for other in self.pods.values() if other.exists or other in self.desired_pods]
        if self.has_outdated_flags:  # as if the cluster had grown from one member, by `member add`
            pod.company = self.desired_pods[: self.desired_pods.index(pod) + 1]
            return decisions.DesiredMembers({other.name: (other.url,) for other in pod.company})
        running = sum(other.exists for other in self.pods.values())
        desired = decisions.pods(_NAME, (pod.name, (pod.url,)), self.size, running)
        return desired if self.world.options.statefulset else decisions.DesiredMembers(desired.members)

    # Faults -----------------------------------------------------------------------------------
    def _fail_api(self) -> None:
        duration_ms = self._random.randint(*self.world.options.fault_ms)
        self.world.trace.add("faults", f"the API server fails for {duration_ms} ms")
        self._api_is_back_us = self.world.scheduler.now_us + duration_ms * 1000

    def _restart_pod(self) -> None:
        pod = self._random.choice([*self.pods.values()])
        self._random.choice((pod.delete, pod.end_process))()

    def _lose_volume(self) -> None:
        pod = self._random.choice(self.desired_pods or [*self.pods.values()])
        if pod.server is None or not self._may_lose(pod.server):
            return
        self.counts["lost volumes"] += 1
        self._lost_volumes[pod] = (pod.server, pod.server.persistence)
        self.empty(pod)
        if self._random.random() < _ALL_DOWN_SHARE:
            back_us = self.world.scheduler.now_us + self._random.choice((0, 1, 2, 2)) * LISTEN_MS * 1000
            for other in self.pods.values():
                other.end_process()
                other.not_before_us = 0 if other is pod else back_us

    def _find_volume(self) -> None:
        """Gives a pod its lost volume back, whatever it has done on another one meanwhile."""
        if not self._lost_volumes or any(server.is_behind for server in self.world.servers):
            return  # the old directory could not recognise a stale one
        pod = self._random.choice([*self._lost_volumes])
        server, persistence = self._lost_volumes.pop(pod)
        is_superseded = server.persistence is not persistence or server.is_left_behind
        if not is_superseded and (pod.server is None or self._may_lose(pod.server)):
            self.counts["found volumes"] += 1
            self.empty(pod)
            server.trace("its volume is mounted again")
            server.is_lost = False
            pod.server = server

    def _restore_volume(self) -> None:
        """Restores a backup on one pod as a cluster of one, while the others keep their data."""
        pod = self._random.choice([*self.pods.values()])
        if pod.server is not None and self._may_lose(pod.server):
            self.counts["restored volumes"] += 1
            self.empty(pod)
            self.world.trace.add(pod.name, "is restored from a backup")
            cluster_id = self._random.choice((self.first.cluster_id, self._random.getrandbits(64)))
            member_id, lineage = self._random.getrandbits(64), self._random.getrandbits(64)
            identity = new_identity(self._random, lineage)
            indexes = (RESTORED_INDEX, RESTORED_INDEX)
            pod.restored = decisions.Holding(
                cluster_id, member_id, identity, *indexes, is_alone=True, is_listed=True
            )

    def empty(self, pod: Pod) -> None:
        """Ends a pod's process and empties its volume, after which its member may be removed."""
        if pod.server is not None:
            self._may_go.add(pod.server.member_id)
        pod.lose_volume()

    def _may_lose(self, server: SimServer) -> bool:
        lacking = [other for other in self.world.servers if other.lacks_data]
        intact = self._intact() - {other.member_id for other in (server, *lacking)}
        return self._has_majority(intact) or bool(intact and self._random.random() < _RECKLESS_SHARE)

    def _intact(self, *, only_desired: bool = False) -> set[int]:
        pods = self.desired_pods if only_desired else self.pods.values()
        servers = [pod.server for pod in pods if pod.server is not None]
        return {server.member_id for server in servers if not self._is_replaced(server)}

    def _is_replaced(self, server: SimServer) -> bool:
        """Whether the server runs a new data directory under the member id of a lost one.

        An outdated member list can cause that.
        """
        lists = (other.member.cluster for other in self.world.servers if other.member is not None)
        known = (listed.directory_id for members in lists if (listed := members.member(server.member_id)))
        return any(directory_id not in (0, server.persistence.identity.id) for directory_id in known)

    def _has_majority(self, member_ids: Container[int]) -> bool:
        """Whether `member_ids` are a majority of every set of voters that some member may still use."""
        choices = voters_in_force(self.world, self._membership)
        return all(is_majority(member_ids, voters) for voters in choices)

    # Checks -----------------------------------------------------------------------------------
    def bootstrap(self, pod: Pod) -> PodServer | None:
        """Returns the server with which `pod` bootstraps the cluster. Raises Violation on a split brain.

        Returns None, and marks the run as stuck, if the first cluster has lost all its data.
        """
        self._check_is_only_cluster(pod)
        if pod is not self._bootstrap_member.pod:
            raise Violation(f"second cluster: {pod.name} bootstraps, although it is not the first pod")
        self.is_stuck |= self._bootstrap_member.is_lost
        return None if self._bootstrap_member.is_lost else self._bootstrap_member

    def start_from_backup(self, pod: Pod) -> None:
        """Marks the run as stuck: the checkers cannot follow a restore. Raises Violation on a split brain."""
        self._check_is_only_cluster(pod)
        self.is_stuck = True

    def _check_is_only_cluster(self, pod: Pod) -> None:
        if with_data := [other.name for other in pod.company if other.server is not None]:
            raise Violation(f"second cluster: {pod.name} bootstraps, although {with_data} have data")
        others = (other for other in self.pods.values() if other.runs_since_us < pod.looks_since_us)
        witnesses = [*pod.callers, *(other for other in others if other.lists(pod))]
        if with_data := [other.name for other in witnesses if other.server is not None]:
            raise Violation(
                f"second cluster: {pod.name} bootstraps, although {with_data} have it as a member"
            )

    def replace_corrupt_log(self, pod: Pod, error: WalError) -> None:
        """Empties the volume of a pod that refuses its log. Raises Violation if that log was not damaged."""
        if pod.server is None or not pod.server.is_damaged:
            raise Violation(f"{pod.name} refuses to start: {error}") from error
        self.counts["corrupt logs"] += 1
        self.empty(pod)

    def check_restart(self, pod: Pod) -> None:
        """Raises Violation if a pod keeps restarting itself, although no running peer has its member's id."""
        if pod.server is None or pod.restarts <= _MAX_RESTARTS:
            return
        lineage = pod.server.persistence.identity.lineage
        peers = [server.member for server in self.world.servers if server.member is not None]
        lists = [peer.cluster for peer in peers if peer.recognition.directory.lineage == lineage]
        if not any(members.member(pod.server.member_id) for members in lists):
            raise Violation(f"{pod.server.name} has restarted itself {pod.restarts} times, and does not join")

    def note_new_directory(self, server: SimServer) -> None:
        """Reports a new, empty directory under an existing member id to the checkers, as a rollback."""
        for observer in self.world.observers:
            observer.rolled_back(server)

    def check_set_aside(self, pod: Pod) -> None:
        """Raises Violation if the pod sets aside a data directory that the cluster still needs."""
        server = pod.server
        if server is None:
            return
        if server.member_id in self.operator.forced_out and server.persistence.identity.is_established:
            raise Violation(f"{server.name} sets aside a directory that a forced cluster has left behind")
        if server.member_id not in self._membership.removed and not server.may_be_rejected:
            raise Violation(f"{server.name} sets its directory aside, though it was not removed")

    def follow(self, entry: Entry) -> None:
        """Raises Violation if the next committed entry removes a member that should stay.

        It must be called before the membership model applies the entry.
        """
        if entry.kind != EntryKind.CONFIG_CHANGE:
            return
        change = ConfigChange.FromString(entry.data)
        server = self.world.all_servers.get(change.member_id)
        now_us = self.world.scheduler.now_us
        added_us = self._added_us.setdefault(change.member_id, now_us)
        if change.kind != ConfigChange.REMOVE or not isinstance(server, PodServer):
            return
        is_voter = change.member_id in self._membership.newest.voters
        if not is_voter and now_us >= added_us + ABSENT_MS * 1000:
            return
        may_go = change.member_id in self._may_go | self.operator.forced_out
        if not may_go and server.pod not in self._surplus:
            raise Violation(f"{server.name} is removed, though it has its volume and is desired")

    def settle(self) -> None:
        """Waits until the voters match the pods, then scales to a random size and waits again.

        If scaling down has cost the majority, it first scales up, as an operator would. Raises Violation.
        """
        stale = {server.member_id for server in self.world.all_servers.values() if server.is_behind}
        if not self.size or not self._has_majority(self._intact(only_desired=True) - stale):
            self.scale(len(self.pods) if self.world.options.statefulset else self.size)
        self._converge()
        if self.world.options.statefulset and not self.is_stuck:
            self.scale(self._random.choice([size for size in _SIZES if size]))
            self._converge()
        if self.is_stuck:
            self.world.scheduler.run_until(self.world.scheduler.now_us + _WATCH_STUCK_US)

    def _converge(self) -> None:
        scheduler = self.world.scheduler
        began_us = scheduler.now_us
        while not self.is_stuck and (problems := self._problems()):
            if self._has_lost_quorum(scheduler.now_us - began_us):
                self.is_stuck = not self.operator.force_new_cluster()
                began_us = scheduler.now_us
            if scheduler.now_us >= began_us + _LIMIT_US:
                raise Violation(f"healing: {_LIMIT_US // 1_000_000} s without faults, {'; '.join(problems)}")
            self.operator.attend()
            scheduler.run_until(scheduler.now_us + _STEP_US)

    def _has_lost_quorum(self, waited_us: int) -> bool:
        if waited_us >= _STUCK_US and not self._has_majority(self._intact()):
            return True
        return waited_us >= COPY_WAIT_US and is_blocked(self.world, self._membership)

    def _problems(self) -> list[str]:
        desired, newest = self.desired_pods, self._membership.newest
        found = [f"{pod.name} still runs" for pod in self.pods.values() if pod.exists and pod not in desired]
        for pod in desired:
            server = pod.server
            if server is None or not server.is_serving or server.member_id not in newest.voters:
                found.append(f"{pod.name} is no voter that serves")
            elif pod.is_terminating or unapplied_changes(server):
                found.append(f"{pod.name} is in the middle of a change")
        if len(newest.members) != self.size:
            found.append(f"the members are {[self.world.names[member_id] for member_id in newest.members]}")
        return found
