"""One incarnation of a member's process. It drives a real member, as `server/` does.

Clients call its API, and peers reach it over the simulated network. It is the member's `Driver`, with
simulated clocks, threads and disk. Its scheduled actions are dropped once it has ended.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from miniraft.api.admission.scheduler import Scheduler
from miniraft.api.call import ClientGone
from miniraft.api.context import Context
from miniraft.api.operations import OPERATIONS
from miniraft.common.tasks import Cancelled, InlineFuture, InlineTask
from miniraft.errors import Code, KnownError, ServerStopped
from miniraft.member.backpressure import Backpressure
from miniraft.member.driver import Driver
from miniraft.member.host import ASK_SPACE
from miniraft.member.maintenance.compaction import load_keyspace
from miniraft.member.maintenance.corruption_checks import DataCheck, check_periodically
from miniraft.member.maintenance.findings import DataDiffers, DataDisputed
from miniraft.member.service import Service, ServiceSettings
from miniraft.raft.narration import Narrator
from miniraft.raft.state import HardState
from miniraft.sim.clients.credentials import credential_settings
from miniraft.sim.cluster.defragmentation import SimDefragmenter
from miniraft.sim.cluster.network import Connections
from miniraft.sim.cluster.variation import admission_limits
from miniraft.sim.world import Violation
from miniraft.storage.store import StoreDamaged
from miniraft.storage.watch.pauses import PauseRule

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.member.effects import Effects, Persist, Reply
    from miniraft.member.member import Member
    from miniraft.pb.log_pb2 import ConfigChange
    from miniraft.raft.message import Message
    from miniraft.raft.state import SnapshotMetadata
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.world import World
    from miniraft.storage.memory_store import MemoryStore

Result = TypeVar("Result")

TICK_MS = 100
_DRAIN_DELAY_US = 300  # at most; events in between are handled as one batch
_REPLAY_DELAY_US = (50, 1_000)  # between two steps of replaying history to watchers
_MAX_WATCH_MESSAGES = (1, 2, 16, None)  # queue limit of a stream; low limits produce slow watchers
_THREAD_US = (1_000, 100_000)  # duration of a job in a thread
_PROGRESS_INTERVAL_MS = 300
_COMPACTION_CHECK_MS = 2000
_FIRST_UNIX_SECONDS = 1_800_000_000


class _NoFiles(KnownError):
    code = Code.UNIMPLEMENTED
    message = "a simulated member has no files to read from"


def _raise_error(_result: None, error: BaseException | None) -> None:
    if error is not None and not isinstance(error, Cancelled):
        raise error


class Process(Driver):
    """A member with its API and peer connections. Active only between `start` and `end`."""

    member: Member
    connections: Connections
    api: Context
    defragmenter: SimDefragmenter
    check: DataCheck

    def __init__(self, server: SimServer, world: World) -> None:
        self.random = server.random
        self.is_paused = False
        self.is_serving = True
        self._server = server
        self._world = world
        self._tick_us = int(TICK_MS * 1000 * (1 + server.clock_drift))
        self._has_ended = False
        self._defragmenting: InlineTask | None = None
        self._checking: list[InlineTask] = []
        self._deferred: list[Callable[[], None]] = []  # actions that wait for the end of a pause
        self._is_drain_scheduled = False
        self._narrator = Narrator(server.member_id, TICK_MS, world.names.__getitem__)

    # Lifecycle --------------------------------------------------------------------------------
    def start(self, member: Member) -> None:
        """Starts the member's ticks, peer connections and API."""
        self.member = member
        self.connections = Connections(self, self._server, self._world)
        persistence = self._server.persistence
        persistence.committed = member.applied_snapshot
        self._backpressure = Backpressure(member, persistence, self._world.options.max_unstored_bytes)
        credentials = credential_settings(self._world.options)
        service = self.service = Service(member, self, ServiceSettings(credentials, self._server.is_strict))
        member.requests.writes.check_change = self._check_change
        limits = admission_limits(self.random) if self._world.options.varies_members else None
        self.api = Context(service, OPERATIONS, _PROGRESS_INTERVAL_MS, scheduler=Scheduler(service, limits))
        member.watches.on_replay_due = self._schedule_replay
        member.watches.max_messages = self.random.choice(_MAX_WATCH_MESSAGES)
        if pause_us := self._world.options.watch_pause_us:
            member.watches.pauses.rule = PauseRule(min_messages=1, member_us=pause_us)
        self.defragmenter = SimDefragmenter(service, self._server, self._world)
        if self._world.options.auto_defragment:
            self._defragmenting = InlineTask(self.defragmenter.run(), _raise_error)
        self.later(self.random.randrange(self._tick_us), self._tick)
        self.wake()

    def stop(self) -> None:
        """Stops the member gracefully, which fails all pending requests."""
        self.api.stop()
        self.member.stop()
        self._drain()

    def start_corruption_checks(self) -> None:
        """Starts the checks that a server runs by default. A damaged server refuses clients until the first.

        The others serve meanwhile, as a server does if its peers are slow, so that writes and compactions
        happen during the comparisons.
        """
        self.is_serving = not self._server.is_damaged
        self.check = DataCheck(self.service)
        when_due = self.check.check_when_due(seeks_confirmation=True)
        work = (self._check_data(), self.check.wait_for_defeat(), self.check.send_notices(), when_due)
        self._checking = [InlineTask(each, self._check_ended) for each in work]

    def compare_data(self) -> None:
        """Starts a check of all data, as --corrupt-check-time does."""
        if self.member.is_caught_up:
            self._checking.append(InlineTask(self.check.compare_data(), self._check_ended))

    async def _check_data(self) -> None:
        server, check = self._server, self.check
        while not self.member.is_caught_up:
            await self.sleep(TICK_MS)
        while not await check.compare_data() and server.persistence.has_flipped_value:
            await self.sleep(TICK_MS)
        if not self.is_serving:
            self.is_serving = True
            server.is_damaged = server.persistence.has_flipped_value = False
        await check_periodically(self.service, _COMPACTION_CHECK_MS, check.compare_compaction)

    def _check_ended(self, _result: object, error: BaseException | None) -> None:
        if isinstance(error, DataDiffers | DataDisputed):
            self.later(0, partial(self._stop_for_verdict, error))
        else:
            _raise_error(None, error)

    def _stop_for_verdict(self, verdict: DataDiffers | DataDisputed) -> None:
        server = self._server
        if server.is_damaged:
            server.destroy(str(verdict))
            return
        for observer in self._world.observers:
            observer.defeated(server, verdict)
        if isinstance(verdict, DataDiffers):
            server.must_copy_from = verdict.intact_ids
            server.restart_after_damage(verdict)
        else:
            server.crash(power_loss=False, reason=str(verdict))

    def turn_clients_away(self) -> None:
        """Ends the calls of clients, because the member's data has become wrong."""
        for call in list(self.api.waiting):
            call.end(ServerStopped())

    def end(self) -> None:
        """Ends the process and all its client calls."""
        self._has_ended = True
        for task in (self._defragmenting, *self._checking):
            if task is not None:
                task.cancel()
        for call in list(self.api.waiting):
            call.end(ClientGone())

    def resume(self) -> None:
        """Ends a pause and schedules the deferred actions."""
        self.is_paused = False
        deferred, self._deferred = self._deferred, []
        for action in deferred:
            self.later(0, action)

    def later(self, delay_us: int, action: Callable[[], None]) -> None:
        """Schedules `run(action)` after a delay, so the action waits out a pause and is dropped on exit."""
        self._world.scheduler.after(delay_us, partial(self.run, action))

    def run(self, action: Callable[[], None]) -> None:
        """Runs an action: now, after the current pause, or never if the process has ended.

        If the action finds damage in the keyspace, the member restarts.
        """
        if self.is_paused:
            self._deferred.append(action)
        elif not self._has_ended:
            try:
                action()
            except StoreDamaged as damage:
                self._server.restart_after_damage(damage)

    def handle(self, event: Callable[[], None]) -> None:
        """Handles an external event, after the current pause if there is one, and schedules a drain."""
        if self.is_paused:
            self._deferred.append(partial(self.handle, event))
        elif not self._has_ended:
            event()
            self.wake()

    def _tick(self) -> None:
        self._server.ticks += 1
        self._tick_member(self._world.network.receiving_from(self.member.member_id))
        self.later(self._tick_us, self._tick)

    def _schedule_replay(self) -> None:
        self.later(self.random.randint(*_REPLAY_DELAY_US), self._replay_step)

    def _replay_step(self) -> None:
        if self.member.watches.replay_step():
            self._schedule_replay()

    # Peers ------------------------------------------------------------------------------------
    def receive(self, message: Message) -> None:
        """Passes a peer's message to the member."""
        if self.connections.accepts_from(message.sender):
            self.api.service.history.heard_from(message.sender)
            raft = self.member.raft
            before = HardState(raft.term, raft.vote, raft.committed)
            self.member.receive((message,))
            for observer in self._world.observers:
                observer.received(self._server, message, before, raft)

    def peer_connected(self, member_id: int) -> None:
        """Reports to the member that messages reach a peer from now on."""
        if self._world.options.quick_start:
            self.member.report_connected(member_id)
            self.member.campaign_if_new(self.connections.connected_at_us)
            self.wake()

    def peer_disconnected(self, member_id: int) -> None:
        """Reports to the member that a peer's connection has closed."""
        if member_id == self.member.raft.leader:
            self._narrator.leader_disconnected(self.now_ms())
        self.member.report_disconnected(member_id)

    def answer_peer(
        self, rpc: tuple[str, bytes], answered: Callable[[bytes, BaseException | None], None]
    ) -> None:
        """Handles a peer's RPC (method and request), then calls `answered(response, error)`."""
        method, request = rpc
        if method == ASK_SPACE:
            InlineTask(self.defragmenter.answer(), answered)
        else:
            InlineTask(self.api.service.answer_peer(method, request), answered)

    def _check_change(self, change: ConfigChange) -> None:
        self.api.service.changes.check(change)
        for observer in self._world.observers:
            observer.change_accepted(self._server, change)

    # Effects ----------------------------------------------------------------------------------
    def _drain(self) -> None:
        self._is_drain_scheduled = False
        self._drain_and_carry_out()

    def _drain_and_carry_out(self) -> None:
        if not self._has_ended:  # a disk error may end it between two steps of applying
            super()._drain_and_carry_out()

    def _begin(self, effects: Effects) -> bool:
        if self._has_ended:
            return False
        server = self._server
        damage = server.persistence.store.failure
        if isinstance(damage, StoreDamaged):
            server.restart_after_damage(damage)
            return False
        for observer in self._world.observers:
            observer.drained(server, self.member, effects)
        if server.is_damaged and effects.stop_reason:
            server.destroy(effects.stop_reason)
            return False
        has_failed = bool(effects.stop_reason) and not effects.is_removed
        if has_failed and not (server.is_stand_in or server.may_be_rejected):
            raise Violation(f"{server.name} stops: {effects.stop_reason}")
        if effects.install_snapshot is not None:
            server.persistence.submit_snapshot(effects.install_snapshot, is_received=True)
        return True

    def _report(self, effects: Effects) -> None:
        for observation in effects.observations:
            self._server.trace(self._narrator.describe(observation, self.now_ms()).message)

    def _transmit(self, messages: list[Message]) -> None:
        self.connections.send(messages)

    def _write_log(self, persist: Persist) -> None:
        self._server.persistence.submit(persist)

    def _compact_log(self, snapshot: SnapshotMetadata) -> None:
        self._server.persistence.submit_snapshot(snapshot, is_received=False)

    def _update_peers(self) -> None:
        self.connections.membership_changed()

    def _finish(self, effects: Effects) -> None:
        self._server.persistence.start_writing()  # last, because a disk error ends the process at once
        is_starting = self._world.options.quick_start and not self.member.recognition.directory.is_established
        if effects.stop_reason and effects.is_removed:
            self._server.exit_removed(effects.stop_reason)
        elif effects.stop_reason:
            self._server.exit_failed(effects.stop_reason)
        elif is_starting and self.member.advance_start(self.now_ms()):
            self.wake()

    def _reply(self, replies: Sequence[Reply]) -> None:
        for reply in replies:
            if reply.future.is_done:
                raise Violation(f"{self._server.name} answers twice: {reply.error or reply.result}")
            reply.deliver()

    # Notifications from Persistence -----------------------------------------------------------
    def log_durable(self, sequence: int) -> None:
        """Tells the member and the observers that all log writes (Persists) up to `sequence` are durable."""
        for observer in self._world.observers:
            observer.persisted(self._server, sequence)
        super().log_durable(sequence)

    def installed(self, snapshot: SnapshotMetadata, store: MemoryStore) -> None:
        """Tells the member and the observers that a leader's snapshot has replaced the log and the store."""
        for observer in self._world.observers:
            observer.installed(self._server, snapshot)
        if self._server.persistence.has_wrong_data:
            self.turn_clients_away()
        self.member.snapshot_installed(snapshot, load_keyspace(store, self.member.config.thresholds), store)
        self.wake()

    # Host -------------------------------------------------------------------------------------
    def now_ms(self) -> int:
        """Returns this server's monotonic time, which runs a little too fast or too slow."""
        return self._world.scheduler.now_us * TICK_MS // self._tick_us

    def unix_seconds(self) -> float:
        seconds = self._world.scheduler.now_us / 1e6
        return _FIRST_UNIX_SECONDS + seconds + self._server.wall_clock_error_seconds

    def wake(self) -> None:
        if not (self._is_drain_scheduled or self._has_ended):
            self._is_drain_scheduled = True
            step_us = self._world.options.apply_step_us if self.member.store.is_changing else 0
            self.later(int(self.random.random() * (_DRAIN_DELAY_US + step_us)), self._drain)

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        self.later(delay_ms * self._tick_us // TICK_MS or self._world.options.turn_us, callback)

    def in_thread(self, function: Callable[..., Result], *arguments: Any) -> InlineFuture[Result]:
        future: InlineFuture[Result] = InlineFuture()

        def end() -> None:
            try:
                result = function(*arguments)
            except Exception as error:  # noqa: BLE001 (passed on through the future)
                future.fail(error)
            else:
                future.resolve(result)

        self.later(self.random.randint(*_THREAD_US), end)
        return future

    def log(self, level: str, message: str, **fields: Any) -> None:
        if fields.get("cause") == "data-differs":
            servers = self._world.all_servers.values()
            has_flipped = any(server.persistence.has_ever_flipped_value for server in servers)
            if not (has_flipped or self._world.have_been_wrong):
                raise Violation(f"{self._server.name} finds a difference in intact data: {fields}")
        if fields.get("cause") == "unexpected-error":
            raise Violation(f"{self._server.name}: {message}: {fields}")
        if level in ("warn", "error"):
            self._server.trace(f"{message}: {fields}")

    def call_peer(self, member_id: int, method: str, question: bytes, timeout_ms: int) -> InlineFuture[bytes]:
        return self.connections.ask(member_id, method, question, timeout_ms)

    def connected_since_ms(self, member_id: int) -> int | None:
        return self.connections.connected_since_ms(member_id)

    def defragment(self) -> InlineFuture[None]:
        return self.in_thread(self._server.persistence.store.defragment)

    def hash_store(self) -> NoReturn:
        raise _NoFiles

    def open_snapshot(self) -> NoReturn:
        raise _NoFiles
