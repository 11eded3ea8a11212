"""Injects random faults: crashes, pauses, partitions, disk errors, clock jumps and wrong data directories."""

from __future__ import annotations

from functools import partial
from itertools import permutations
from typing import TYPE_CHECKING

from miniraft.pb.rpc_pb2 import MoveLeaderRequest
from miniraft.sim.checkers.membership import is_majority
from miniraft.sim.cluster.connection_faults import ConnectionFault, Direction
from miniraft.sim.faults.mix_ups import MixUps
from miniraft.sim.faults.quorums import voters_in_force

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Sequence
    from random import Random

    from miniraft.sim.clients.client import Clients
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.faults.operators import Operators
    from miniraft.sim.world import World

_TRACE_SOURCE = "faults"
_ISOLATION_MS = (1_000, 6_000)  # how long a leader is isolated; the election timeout is 1 to 2 seconds
_COPY_AGE_MS = (600, 1_000)
_TAIL_MS = (100, 500)  # for so long, an isolated leader appends entries before it is copied
_TAIL_COPY_AGE_MS = (3_000, 4_000)  # the next leader replaces them meanwhile
_CLOCK_JUMP_SECONDS = 1_000.0
_MTU_BYTES = (60, 300)


class Faults:
    """Injects faults until `heal` is called, which also ends the faults in progress."""

    def __init__(self, world: World, random: Random, clients: Clients, operators: Operators) -> None:
        self._random = random
        self._world = world
        self._options = world.options
        self._servers = world.servers
        self._clients = clients
        self._operators = operators
        self.mix_ups = MixUps(world, random, operators.model)
        self.is_healed = False
        self._kept_down: set[SimServer] = set()  # these are started when their fault ends

    def start(self) -> None:
        """Starts injecting faults."""
        options = self._options
        for rate, fault in (
            (options.crash_rate, self._crash_one),
            (options.all_crash_rate, self._crash_all),
            (options.stop_rate, self._stop_one),
            (options.pause_rate, self._pause_one),
            (options.partition_rate, self._partition),
            (options.isolated_leader_rate, self._isolate_leader),
            (options.disk_full_rate, self._fill_disk),
            (options.disk_hang_rate, partial(self._hang_disk, is_wal=True)),
            (options.disk_failure_rate, self._fail_disk),
            (options.bit_flip_rate, self._flip_bit),
            (options.clock_jump_rate, self._move_clock),
            (options.transfer_rate, self.transfer),
            (options.disconnect_rate, self._disconnect),
            (options.value_damage_rate, self._damage_value),
            (options.mix_up_rate, self._mix_up),
            (options.mix_up_rate / 2, self._back_up),
            (options.rollback_rate, self._roll_back),
            (options.keyspace_hang_rate, partial(self._hang_disk, is_wal=False)),
            (options.connection_fault_rate, self._break_connections),
        ):
            self.repeat(rate, fault)
        self._world.scheduler.after(500_000, self._restart_failed)

    def heal(self) -> None:
        """Stops injecting faults, repairs links and disks, and restarts the servers."""
        self.is_healed = True
        self._trace("all faults end: links restored, disks free, servers up")
        self._world.network.heal()
        self.mix_ups.end_all()
        for server in self._world.all_servers.values():  # also of pods that are gone, and may come back
            disk = server.persistence.disk
            disk.is_full = disk.fails_to_sync = False
        for server in [*self._servers]:
            server.resume()
            if server.persistence.store.holds_damage:
                server.crash(power_loss=False, reason="to detect its damaged value")
            self._start(server)

    def _trace(self, text: str) -> None:
        self._world.trace.add(_TRACE_SOURCE, text)

    def repeat(self, rate: float, fault: Callable[[], object]) -> None:
        """Injects a fault at random times, `rate` times a second on average."""

        def inject() -> None:
            if not self.is_healed:
                fault()
                self.repeat(rate, fault)

        if rate > 0:
            self._world.scheduler.after(int(self._random.expovariate(rate) * 1e6), inject)

    def _end_later(self, action: Callable[[], None], duration_ms: tuple[int, int] | None = None) -> None:
        """Schedules `action`, which ends a fault, after a random time within `duration_ms`.

        None selects the run's usual range. After `heal`, the action is skipped.
        """

        def end() -> None:
            if not self.is_healed:
                action()

        self._world.scheduler.after(
            self._random.randint(*(duration_ms or self._options.fault_ms)) * 1000, end
        )

    def _restart_failed(self) -> None:
        """Restarts the processes that have exited by themselves, as a supervisor would."""
        if not self.is_healed:
            for server in [*self._servers]:
                if server not in self._kept_down:
                    self._start(server)
            self._world.scheduler.after(500_000, self._restart_failed)

    def _start(self, server: SimServer) -> None:
        self._kept_down.discard(server)
        server.start_if_needed()

    # Processes --------------------------------------------------------------------------------
    def _crash_one(self) -> None:
        self.crash(self._random.choice(self._servers))

    def _crash_all(self) -> None:
        for server in [*self._servers]:
            self.crash(server)

    def crash(self, server: SimServer, duration_ms: tuple[int, int] | None = None) -> None:
        """Kills a server or cuts its power, and starts it again later.

        It stays down for a random time within `duration_ms`; None selects the run's usual range.
        """
        if server.process is not None:
            self._kept_down.add(server)
            server.crash(power_loss=self._random.random() < 0.7, reason="fault")
            self._end_later(partial(self._start, server), duration_ms)

    def _stop_one(self) -> None:
        server = self._random.choice(self._servers)
        if server.process is not None and not server.process.is_paused:
            self._kept_down.add(server)
            server.stop()
            self._end_later(partial(self._start, server))

    def _pause_one(self) -> None:
        self.pause(self._random.choice(self._servers))

    def pause(self, server: SimServer, duration_ms: tuple[int, int] | None = None) -> None:
        """Pauses a server's process for a random time within `duration_ms` (None: the run's usual range)."""
        server.pause()
        self._end_later(server.resume, duration_ms)

    def _move_clock(self) -> None:
        server = self._random.choice(self._servers)
        server.wall_clock_error_seconds = self._random.uniform(-_CLOCK_JUMP_SECONDS, _CLOCK_JUMP_SECONDS)
        self._trace(f"the clock of {server.name} is {server.wall_clock_error_seconds:.0f} s fast")

    def transfer(self) -> None:
        """Asks a leader to hand over to a random member."""
        leaders = [server for server in self._servers if server.leads]
        if leaders:
            request = MoveLeaderRequest(targetID=self._random.choice(self._servers).member_id)
            self._clients.start(self._clients.ask(request, self._random.choice(leaders)))

    # Links ------------------------------------------------------------------------------------
    def _partition(self) -> None:
        """Cuts links for a while: those around a random group, in one or both directions, or random ones."""
        ids = [server.member_id for server in self._servers]
        if len(ids) < 2:
            return
        group = set(self._random.sample(ids, self._random.randint(1, len(ids) - 1)))
        shape = self._random.choice(("both ways", "out of", "into", "single links"))
        if shape == "single links":
            self._cut([pair for pair in permutations(ids, 2) if self._random.random() < 0.3])
        else:
            into, out_of = shape != "out of", shape != "into"
            self._cut(_links_around(group, ids, into=into, out_of=out_of))

    def _isolate_leader(self) -> None:
        """Leaves a leader in a minority. The others elect a new one; clients can still reach the old one."""
        leaders = [server.member_id for server in self._servers if server.leads]
        ids = [server.member_id for server in self._servers]
        if leaders and len(ids) > 1:
            minority = {self._random.choice(leaders)}
            if len(ids) >= 5 and self._random.random() < 0.5:  # it still gets replies, but too few
                minority.add(self._random.choice([other for other in ids if other not in minority]))
            self._cut(_links_around(minority, ids), _ISOLATION_MS)

    def isolate(self, group: Collection[int], duration_ms: tuple[int, int], *, out_of: bool = True) -> None:
        """Cuts the links into a group of members and, with `out_of`, those out of it.

        They are restored after a random time within `duration_ms`.
        """
        ids = [other.member_id for other in self._servers]
        self._cut(_links_around(group, ids, out_of=out_of), duration_ms)

    def _cut(self, links: Sequence[tuple[int, int]], duration_ms: tuple[int, int] | None = None) -> None:
        names = self._world.names
        described = ", ".join(f"{names[sender]}>{names[receiver]}" for sender, receiver in links) or "none"
        self._trace(f"links cut: {described}")
        self._world.network.cut(links)

        def restore() -> None:
            self._trace(f"links restored: {described}")
            self._world.network.restore(links)

        self._end_later(restore, duration_ms)

    def _break_connections(self) -> None:
        """Makes a random member's control or bulk connections stall or lose messages for a while.

        The fault affects the inbound direction, the outbound one, both, or a random subset.
        """
        random = self._random
        network = self._world.network
        names = self._world.names
        victim = random.choice([server for server in self._servers if server.leads] + self._servers).member_id
        into, out_of, share = random.choice(
            ((True, False, 1), (False, True, 1), (True, True, 1), (True, True, 0.5))
        )
        ids, is_bulk = [server.member_id for server in self._servers], random.random() < 0.6
        is_mtu = is_bulk and random.random() < 0.4
        max_bytes, stalls = (random.randint(*_MTU_BYTES), False) if is_mtu else (-1, random.random() < 0.5)
        links = [
            link for link in _links_around({victim}, ids, into=into, out_of=out_of) if random.random() < share
        ]
        directions = [Direction(*link, is_bulk) for link in links]
        for direction in directions:
            fault = ConnectionFault(max_bytes, stalls)
            name = f"{names[direction.sender]}>{names[direction.receiver]}"
            self._trace(f"the {'bulk' if is_bulk else 'control'} connection {name} {fault}")
            network.break_connection(direction, fault)

        def repair() -> None:
            self._trace(f"connections of {names[victim]} repaired")
            for direction in directions:
                network.repair_connection(direction)

        self._end_later(repair, _ISOLATION_MS)

    def _disconnect(self) -> None:
        """Closes a connection between two members without affecting either process."""
        if len(self._servers) > 1:
            one, other = self._random.sample(self._servers, 2)
            self._trace(f"the connection of {one.name} to {other.name} breaks")
            self._world.network.close(one.member_id, to=other.member_id)

    # Disks ------------------------------------------------------------------------------------
    def _fill_disk(self) -> None:
        server = self._random.choice(self._servers)
        self._trace(f"the disk of {server.name} is full")
        server.persistence.disk.is_full = True

        def free() -> None:
            self._trace(f"the disk of {server.name} has space again")
            server.persistence.disk.is_full = False

        self._end_later(free)

    def _hang_disk(self, *, is_wal: bool) -> None:
        server, delay_ms = self._random.choice(self._servers), self._random.randint(*self._options.fault_ms)
        self._trace(f"the {'disk' if is_wal else 'keyspace disk'} of {server.name} hangs for {delay_ms} ms")
        server.persistence.hang(is_wal=is_wal)
        self._world.scheduler.after(delay_ms * 1000, partial(server.persistence.end_hang, is_wal=is_wal))

    def _fail_disk(self) -> None:
        disk = self._random.choice(self._servers).persistence.disk
        disk.fails_to_sync = True
        self._end_later(partial(setattr, disk, "fails_to_sync", False), (0, 500))

    def _back_up(self, server: SimServer | None = None) -> None:
        server = server or self._random.choice(self._servers)
        if server.process is not None:
            server.crash(power_loss=False, reason="for a copy of its directory")
            self.mix_ups.back_up(server)
            self._start(server)

    def _mix_up(self) -> None:
        count = min(self._random.choice((1, 1, 2)), len(self._servers))
        for server in self._random.sample(self._servers, count):
            self._mix_up_one(server)

    def _mix_up_one(self, server: SimServer) -> None:
        """Starts a member on a wrong directory, and later on its own again."""

        def end() -> None:
            self.mix_ups.end(server)
            self._start(server)

        if server.process is not None:
            server.crash(power_loss=False, reason="fault")
            self.mix_ups.begin(server)
            self._end_later(end)

    def _roll_back(self) -> None:
        """Copies a member's data directory, and soon afterwards restarts the member on that stale copy.

        A leader may be isolated first, so that the copy ends with entries that its successor replaces.
        """
        if not all(server.is_serving and not server.is_behind for server in self._servers):
            return  # the cluster would hardly ever be up; `_back_up` and `_mix_up` do not wait for that
        server = self._random.choice(self._servers)

        def copy(age_ms: tuple[int, int]) -> None:
            self._back_up(server)
            self._end_later(put_back, age_ms)

        def put_back() -> None:
            if server.process is not None and self.mix_ups.may_roll_back(server):
                server.crash(power_loss=False, reason="fault")
                self.mix_ups.roll_back(server)
                self._start(server)

        if server.leads and self._random.random() < 0.5:
            self.isolate([server.member_id], (1_000, 2_000))
            self._end_later(partial(copy, _TAIL_COPY_AGE_MS), _TAIL_MS)
        else:
            copy(_COPY_AGE_MS)

    def _flip_bit(self) -> None:
        """Flips a bit while a server is down. Its member must detect this, unless the data is unused."""
        server = self._random.choice(self._servers)
        if (
            server.process is not None
            and self._operators.can_lose(server.member_id)
            and not any(other.persistence.store.holds_damage for other in self._servers)
        ):
            self._kept_down.add(server)
            server.crash(power_loss=True, reason="fault")
            self._trace(f"a bit flips on the disk of {server.name}: {server.persistence.flip_bit()}")
            server.is_damaged = True
            self._end_later(partial(self._start, server))

    def _damage_value(self) -> None:
        """Damages a stored value, provided that a majority stays intact: neither damaged nor stale.

        The member detects the damage when it reads the value, and copies another member's keyspace.
        """
        server = self._random.choice(self._servers)
        intact = {other.member_id for other in self._servers if other is not server and not other.lacks_data}
        choices = voters_in_force(self._world, self._operators.model)
        # A member that has just joined has no values before its first snapshot.
        has_values = server.persistence.store.size_in_use_bytes() > 0
        is_established = server.persistence.identity.is_established
        may_damage = has_values and is_established and self._world.may_damage_keyspace
        if may_damage and all(is_majority(intact, voters) for voters in choices):
            where = server.persistence.store.damage_value(self._random)
            self._trace(f"the disk of {server.name} damages {where}")


def _links_around(
    group: Collection[int], ids: Sequence[int], *, into: bool = True, out_of: bool = True
) -> list[tuple[int, int]]:
    """Returns the (sender, receiver) links `into` and `out_of` a group, among the members `ids`."""
    return [
        (sender, receiver)
        for sender, receiver in permutations(ids, 2)
        if (out_of and sender in group and receiver not in group)
        or (into and receiver in group and sender not in group)
    ]
