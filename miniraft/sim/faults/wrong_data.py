"""Silently changes a value, a key or a password on one member, with valid checksums.

It happens twice in a run. The first change comes among all other faults, so snapshots spread it, members are
replaced, and those that know of a copy restart. `checkers/verdicts.py` watches that no intact data is given
up. When the faults end, an operator follows the manual for whatever the members have not repaired.

The second change comes in the settled cluster, in which the member may reach only the leader. Then one member
runs a check, as with --corrupt-check-time. The wrong member has to be repaired within seconds, without an
alarm.

A member with wrong data gets no calls from clients, because its answers would fail the other checkers before
any check has run. It votes, leads and sends snapshots like any other.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from miniraft.member.maintenance.alarms import CORRUPT
from miniraft.pb.auth_pb2 import User
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.raft.quorum import majority
from miniraft.sim.world import Violation
from miniraft.storage.keyspace.encoding import is_tombstone
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from random import Random

    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.simulation import Simulation
    from miniraft.storage.memory_store import MemoryStore

_STEP_US = 200_000
_LEADER_SHARE = 0.6
_RESTART_SHARE = 0.5
_CHECK_AFTER_US = 4_000_000  # at most, from the first change to a check by some member
_OPERATOR_AFTER_US = 15_000_000  # from the end of the faults
_OPERATOR_LIMIT_US = 30_000_000
# At most, until a healthy cluster has no check running and only witnesses. A question that was lost during
# the faults waits for its timeout, which doubles each time: 10, 20 and 40 seconds.
_QUIET_US = 80_000_000
_REPAIR_US = 5_000_000
_WATCH_US = 15_000_000  # longer than a member waits before it raises the alarm
_LONG_WATCH_US = 40_000_000  # with the timeouts of its questions


class WrongData:
    """The two changes of a run, and what follows each."""

    def __init__(self, simulation: Simulation, random: Random) -> None:
        self.count = 0  # of the changes so far
        self._simulation = simulation
        self._world = simulation.world
        self._random = random

    # Among the other faults -------------------------------------------------------------------
    def start(self) -> None:
        """Schedules the first change."""
        self._world.scheduler.after(self._random.randrange(self._world.options.safety_ms * 600), self._strike)

    def _strike(self) -> None:
        if self._simulation.faults.is_healed:
            return
        serving = [server for server in self._world.servers if server.is_serving]
        leaders = [server for server in serving if server.leads]
        candidates = leaders if leaders and self._random.random() < _LEADER_SHARE else serving
        has_peers = len(self._simulation.membership.newest.voters) > 1
        if has_peers and candidates and self._change(self._random.choice(candidates), may_restart=True):
            self._world.scheduler.after(self._random.randrange(_CHECK_AFTER_US), self._check_somewhere)
        else:
            self._world.scheduler.after(_STEP_US, self._strike)

    def _check_somewhere(self) -> None:
        process = self._random.choice(self._world.servers).process
        if process is not None:
            process.run(process.compare_data)

    def recover(self) -> bool:
        """Lets the members repair what they can, and does the rest as an operator would.

        Returns False if no member is left from which the others could copy the right data.
        """
        is_repaired = self._wait(lambda: not self._wrong(), _OPERATOR_AFTER_US) or self._replace_keyspaces()
        if not is_repaired or self._simulation.verdicts.have_all_voters_been_wrong:
            return False
        # A lost voter might have other data, so the alarm may stay until it is removed.
        operators = self._simulation.operators
        self._wait(
            lambda: not (operators.lost and _has_alarm(self._world.servers)),
            _OPERATOR_LIMIT_US,
            operators.remove_lost,
        )
        return True

    def _replace_keyspaces(self) -> bool:
        """Lets each wrong member copy a right one; returns whether all of them could."""
        self._world.trace.add("faults", "an operator sets the wrong keyspaces aside")
        for server in self._wrong():
            server.must_copy_from = frozenset(
                other.member_id for other in self._simulation.members if not other.persistence.has_wrong_data
            )
            server.crash(power_loss=False, reason="to set its keyspace aside")
        return self._wait(lambda: not self._wrong(), _OPERATOR_LIMIT_US)

    def _wrong(self) -> list[SimServer]:
        return [server for server in self._simulation.members if server.persistence.has_wrong_data]

    def _wait(
        self, condition: Callable[[], bool], limit_us: int, act: Callable[[], None] = lambda: None
    ) -> bool:
        """Runs the cluster, and restarts its members, until a condition holds; returns whether it does.

        `act` is what an operator does meanwhile, again and again.
        """
        scheduler = self._world.scheduler
        until_us = scheduler.now_us + limit_us
        while not condition() and scheduler.now_us < until_us:
            self._simulation.servers.start_all()
            self._simulation.operators.move_all()
            act()
            scheduler.run_until(scheduler.now_us + _STEP_US)
        return condition()

    # In the settled cluster -------------------------------------------------------------------
    def strike_healthy_cluster(self) -> None:
        """Changes the data of one voter. Raises Violation unless it is repaired without an alarm."""
        simulation, network = self._simulation, self._world.network
        voter_ids = simulation.membership.newest.voters
        voters = [server for server in simulation.members if server.member_id in voter_ids]
        if len(voters) < len(voter_ids) or len(voters) <= majority(len(voters)) or simulation.has_lost_quorum:
            return
        if not self._wait(lambda: all(map(_is_quiet_witness, voters)), _QUIET_US):
            waiting = [server.name for server in voters if not _is_quiet_witness(server)]
            raise Violation(f"corruption checks: in a healthy cluster, {waiting} do not finish their checks")
        victim = self._random.choice(voters)
        leader = next((server for server in voters if server.leads), None)
        if leader is None or not self._change(victim, may_restart=False):
            return
        checker = self._random.choice(voters)
        if victim is not leader and self._world.options.pre_vote and self._random.random() < 0.5:
            self._world.trace.add("faults", f"{victim.name} reaches only {leader.name}")
            links = [(victim.member_id, other) for other in voter_ids if other != leader.member_id]
            network.cut([*links, *((receiver, sender) for sender, receiver in links)])
            checker = self._random.choice((victim, leader))
        self._watch_repair(victim, checker, voters)
        network.heal()

    def _watch_repair(self, victim: SimServer, checker: SimServer, voters: list[SimServer]) -> None:
        has_alarm = partial(_has_alarm, voters)
        wrong_process = victim.process
        if checker.process is not None:
            checker.process.compare_data()
        has_stopped = self._wait(lambda: victim.process is not wrong_process, _REPAIR_US)
        if self._wait(has_alarm, _WATCH_US if has_stopped else _LONG_WATCH_US):
            raise Violation(
                f"corruption checks: the wrong data of {victim.name} stops a majority that agrees"
            )
        if not has_stopped:
            raise Violation(
                f"corruption checks: {victim.name} serves wrong data after {checker.name}'s check"
            )
        if victim.persistence.has_wrong_data:
            raise Violation(f"corruption checks: {victim.name} is not repaired by a majority of witnesses")

    # The change -------------------------------------------------------------------------------
    def _change(self, server: SimServer, *, may_restart: bool) -> bool:
        """Changes one record in a running member's store; returns False if there is none to change."""
        process, store = server.process, server.persistence.store
        if process is None or process.is_paused or store.is_changing or store.failure is not None:
            return False
        changes = [_change_value, _change_password, *([_change_key] if may_restart else [])]
        for change in self._random.sample(changes, len(changes)):
            if what := change(store, self._random):
                server.trace(f"silently gets a wrong {what}")
                self._simulation.verdicts.begin_fault(server.applied_index)
                server.persistence.mark_as_wrong()
                self.count += 1
                process.turn_clients_away()
                # A wrong key reaches the index only at a start.
                if change is _change_key or (may_restart and self._random.random() < _RESTART_SHARE):
                    server.persistence.commit_and_crash()
                return True
        return False


def _has_alarm(servers: Iterable[SimServer]) -> bool:
    return any(server.member is not None and server.member.alarms.has(CORRUPT) for server in servers)


def _is_quiet_witness(server: SimServer) -> bool:
    process = server.process
    if process is None or process.check.is_comparing:
        return False
    findings = process.service.findings
    return process.member.provenance.is_witness and not (findings.askers or findings.unsent)


def _pairs(store: MemoryStore) -> list[tuple[bytes, KeyValue]]:
    """Returns the newest revision of each key that exists, with its place. No compaction removes those."""
    stored = [(place, KeyValue.FromString(pair)) for place, pair in store.scan(Bucket.KEY)]
    newest = {pair.key: (place, pair) for place, pair in stored if pair.key}
    return [(place, pair) for place, pair in newest.values() if not is_tombstone(place)]


def _change_value(store: MemoryStore, random: Random) -> str:
    if not (pairs := _pairs(store)):
        return ""
    place, pair = random.choice(pairs)
    pair.value = b"wrong " + pair.value
    store.put(Bucket.KEY, place, pair.SerializeToString())
    return f"value of {pair.key!r}"


def _change_key(store: MemoryStore, random: Random) -> str:
    if not (
        pairs := [(place, pair) for place, pair in _pairs(store) if pair.version == 1 and not pair.lease]
    ):
        return ""
    place, pair = random.choice(pairs)
    pair.key = b"wrong " + pair.key
    store.put(Bucket.KEY, place, pair.SerializeToString())
    return f"key, {pair.key!r}"


def _change_password(store: MemoryStore, random: Random) -> str:
    if not (users := [*store.scan(Bucket.AUTH_USERS)]):
        return ""
    name, record = random.choice(users)
    user = User.FromString(record)
    user.password += b" wrong"
    store.put(Bucket.AUTH_USERS, name, user.SerializeToString())
    return f"password of {name.decode()}"
