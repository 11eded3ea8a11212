"""One run: a safety phase with faults, a liveness phase without, then the final checks."""

from __future__ import annotations

from random import Random
from traceback import format_exc
from typing import TYPE_CHECKING

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import RangeRequest
from miniraft.sim.checkers.access import AccessChecker
from miniraft.sim.checkers.answers import AnswerChecker
from miniraft.sim.checkers.membership import MembershipChecker, MembershipModel, is_majority
from miniraft.sim.checkers.message_rules import MessageRules
from miniraft.sim.checkers.model import Model
from miniraft.sim.checkers.raft_checker import RaftChecker
from miniraft.sim.checkers.replicas import ReplicaChecker
from miniraft.sim.checkers.verdicts import VerdictChecker
from miniraft.sim.clients.administrators import Administrators
from miniraft.sim.clients.client import Clients
from miniraft.sim.clients.leases import LeaseChecker, LeaseClients
from miniraft.sim.clients.locks import LockChecker, LockClients
from miniraft.sim.clients.opportunists import Opportunists
from miniraft.sim.clients.watches import WatchChecker, WatchClients
from miniraft.sim.clients.workload import Workload
from miniraft.sim.cluster.network import Network
from miniraft.sim.cluster.server import Servers
from miniraft.sim.faults.aimed_faults import AimedFaults
from miniraft.sim.faults.half_broken import HalfBroken
from miniraft.sim.faults.operators import Operators
from miniraft.sim.faults.random_faults import Faults
from miniraft.sim.faults.statefulset import StatefulSet
from miniraft.sim.faults.wrong_data import WrongData
from miniraft.sim.options import Overrides, generate_options
from miniraft.sim.settling import BareMajority, LeaderLoss, Settling
from miniraft.sim.world import Scheduler, Trace, Violation, World

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.options import Options

_HASH_INTERVAL_US = 1_000_000  # the minimum
_LEADER_CRASHES = 2  # at the end of a run, one after the other


class Simulation:
    """A deterministic run: the same seed and options give the same trace, line by line."""

    def __init__(
        self, seed: int, options: Options | None = None, echo: Callable[[str], None] | None = None
    ) -> None:
        self.seed = seed
        self.options = options or generate_options(seed)
        self.scheduler = Scheduler()
        self.trace = Trace(self.scheduler, echo)
        self.network = Network(self.scheduler, self._random("network"), self.options)
        self.world = World(self.scheduler, self.network, self.trace, self.options)
        self.pods = StatefulSet(self.world, seed) if self.options.self_heal else None
        self.servers = self.pods or Servers(self.world, seed)
        # Models and checkers
        self.model = Model()
        self.membership = MembershipModel(self.servers.first)
        self.membership.on_added = self.servers.add
        self.raft = RaftChecker(self.world.all_servers, self.membership, self.model)
        self.replicas = ReplicaChecker(self.model)
        self.access = AccessChecker(self.model)
        self.answers = AnswerChecker(self.world, self.model, self.membership, self.access)
        self.leases = LeaseChecker(self.world, self.model)
        self.raft.on_committed.append(self.leases.follow)
        self.watches = WatchChecker(self.model)
        self.locks = LockChecker(self.model)
        self.verdicts = VerdictChecker(self.world, self.membership)
        self.is_blocked = False  # see `quorums.is_blocked`
        # Clients and faults
        self.clients = Clients(self.world, self._random("clients"), self.answers)
        self.lease_clients = LeaseClients(self.clients, self.leases)
        self.watch_clients = WatchClients(self.clients, self.watches)
        self.operators = Operators(self.clients, self.membership)
        self.faults = Faults(self.world, self._random("faults"), self.clients, self.operators)
        self.wrong_data = WrongData(self, self._random("wrong data"))
        members = MembershipChecker(self.membership, self.raft)
        self.world.observers += [self.raft, MessageRules(), members, self.access, self.leases, self.clients]
        self.world.observers += [self.replicas, self.answers, self.verdicts]

    def _random(self, purpose: str) -> Random:
        return Random(f"{self.seed} {purpose}")

    def run(self) -> None:
        """Runs all phases. Raises Violation if a guarantee is violated."""
        try:
            self.start()
            self.scheduler.run_until(self.options.safety_ms * 1000)
            self.settle()
        finally:
            self.end()

    def end(self) -> None:
        """Ends all processes, which drops their scheduled actions."""
        self.faults.mix_ups.end_all()
        if self.pods is not None:
            for pod in self.pods.pods.values():
                pod.end_healer()
        for server in self.world.servers:
            if server.process is not None:
                server.process.end()

    def start(self) -> None:
        """Starts the servers, the clients and the faults."""
        if self.pods is None:
            for server in [*self.world.servers]:
                server.start()
        else:
            self.raft.on_committed.insert(0, self.pods.follow)
            self.pods.start(self)
        self._check_hashes()
        Workload(self.clients).start()
        self.lease_clients.start()
        LockClients(self.clients, self.lease_clients, self.locks).start()
        self.watch_clients.start()
        self.operators.start()
        Administrators(self.clients, self.faults).start()
        Opportunists(self.clients, self.lease_clients, self.access).start()
        self.faults.start()
        aimed = AimedFaults(self.world, self._random("aimed faults"), self.faults)
        self.operators.before_change = aimed.before_change
        aimed.start()
        if self.options.wrong_data:
            self.wrong_data.start()

    def settle(self) -> None:
        """Ends the faults, then runs the liveness phase and the final checks. Raises Violation."""
        self.faults.heal()
        self.clients.is_stopping = True
        if self.options.wrong_data and not self.wrong_data.recover():
            self.is_blocked = True
            self._check_end()
            return
        if self.pods is not None:
            self.pods.settle()
            if self.pods.is_stuck:
                self._check_end()
                return
        BareMajority(self).run()
        settling = Settling(self)
        settling.run()
        if self.options.wrong_data:
            self.wrong_data.strike_healthy_cluster()
            settling.run()
        for _ in range(self.options.half_broken_rounds):
            HalfBroken(self).run()
            settling.run()
        for _ in range(_LEADER_CRASHES):
            LeaderLoss(self).run()
            settling.run()
        self._check_end()

    @property
    def members(self) -> list[SimServer]:
        """The servers of the latest committed membership, except the lost ones."""
        servers = [self.world.all_servers[member_id] for member_id in self.membership.newest.members]
        return [server for server in servers if not server.is_lost]

    @property
    def has_lost_quorum(self) -> bool:
        """Whether the quorum is lost permanently. Only the safety guarantees apply then.

        The causes are a membership change that the operators believed had failed, one that coincides with a
        stale data directory or a corrupt keyspace, and lost volumes.
        """
        if self.is_blocked:
            return True
        if self.pods is not None:
            return self.pods.is_stuck
        return not is_majority([server.member_id for server in self.members], self.membership.newest.voters)

    # Checks -----------------------------------------------------------------------------------
    def _check_hashes(self) -> None:
        """Compares the members' keyspace hashes, and schedules the next comparison.

        The interval grows, because the data to hash keeps growing.
        """
        self.raft.check_hashes()
        self.scheduler.after(max(_HASH_INTERVAL_US, self.scheduler.now_us // 10), self._check_hashes)

    def _check_end(self) -> None:
        self.raft.check_hashes()
        self.answers.check_end()
        if not self.has_lost_quorum:
            for server in self.members:
                self._check_content(server)

    def _check_content(self, server: SimServer) -> None:
        """Compares the whole keyspace with the model, including keys that no client has read."""
        if server.member is None:
            raise Violation(f"{server.name} is down at the end")
        self.replicas.check(server, server.member)
        everything = RangeRequest(key=b"\0", range_end=b"\0")
        found = server.member.keyspace.range(everything)
        pairs = [KeyValue.FromString(pair) for pair in found.kvs]
        expected = self.model.pairs(everything.key, everything.range_end, self.model.revision)
        if (found.revision, pairs) != (self.model.revision, expected):
            raise Violation(
                f"{server.name} ends at revision {found.revision} with {pairs},"
                f" the model has {self.model.revision} with {expected}"
            )


def run_one(seed: int, overrides: Overrides, echo: Callable[[str], None] | None = None) -> tuple[bool, str]:
    """Runs one seed. Returns whether it passed, and a summary to print.

    `echo` is called with each line of the trace.
    """
    options = generate_options(seed, overrides)
    simulation = Simulation(seed, options, echo)
    try:
        simulation.run()
    except Violation as violation:
        return False, (
            f"seed {seed}: VIOLATION after {simulation.scheduler.now_us / 1e6:.6f} s: {violation}\n"
            f"to replay: {replay_command(seed, overrides)}"
        )
    except Exception:  # noqa: BLE001 (a member's or the simulator's; the other seeds should still run)
        return False, f"seed {seed}: ERROR: {format_exc()}to replay: {replay_command(seed, overrides)}"
    healed = ""
    if (pods := simulation.pods) is not None:
        healed = "".join(f" {count} {fault}," for fault, count in sorted(pods.counts.items()))
        healed += " cannot heal," if pods.is_stuck else ""
    if options.wrong_data:
        healed += f" {simulation.wrong_data.count} silent changes,"
        healed += f" {simulation.verdicts.defeat_count} members stopped for their data,"
        healed += " cannot recover," if simulation.is_blocked else ""
    return True, (
        f"seed {seed}: {options.nodes} servers, {simulation.scheduler.now_us / 1e6:.1f} virtual seconds,"
        f" {len(simulation.raft.leaders)} leaders, {simulation.raft.last_committed} entries,"
        f" {simulation.answers.counts.total()} answers, {simulation.membership.change_count} membership"
        f" changes, {simulation.faults.mix_ups.count} wrong directories,{healed}"
        f" {simulation.watches.event_count} watch events: no violations"
    )


def replay_command(seed: int, overrides: Overrides = Overrides()) -> str:  # noqa: B008 (it is immutable)
    """Returns the command that replays a run with its trace."""
    given = {
        "seed": seed,
        "nodes": overrides.nodes,
        "seconds": None if overrides.safety_ms is None else overrides.safety_ms // 1000,
        "operators": overrides.operators,
        "watches": overrides.watch_clients,
    }
    flags = [f"--{name} {value}" for name, value in given.items() if value is not None]
    if overrides.self_heal:
        flags.append("--self-heal")
    if overrides.auto_defragment:
        flags.append("--auto-defragment")
    if overrides.wrong_data:
        flags.append("--wrong-data")
    return " ".join(["python -m miniraft.sim", *flags, "--trace"])
