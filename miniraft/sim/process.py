"""One run of a member's process: it carries a real member as the server does, until it ends.

Clients call its API, peers reach it over the simulated network, and its clocks, threads and disk are
simulated too: it is the member's `Host`. What is planned in it is void once it has ended.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from miniraft.api.call import ClientGone
from miniraft.api.context import Context
from miniraft.api.operations import OPERATIONS
from miniraft.errors import Code, EtcdError, KnownError
from miniraft.member.auth.credentials import CredentialSettings
from miniraft.member.comparison import check_before_serving
from miniraft.member.host import Host
from miniraft.member.member import REMOVED
from miniraft.member.service import Service, ServiceSettings
from miniraft.raft.narration import Narrator
from miniraft.sim.network import Connections
from miniraft.sim.world import Violation
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.store import StoreDamaged
from miniraft.tasks import Future, Task

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.member.effects import Effects
    from miniraft.member.member import Member
    from miniraft.pb.log_pb2 import ConfigChange
    from miniraft.raft.message import Message
    from miniraft.raft.state import SnapshotMetadata
    from miniraft.sim.server import SimServer
    from miniraft.sim.world import World
    from miniraft.storage.memory_store import MemoryStore

Result = TypeVar("Result")

TICK_MS = 100
_ELECTION_TICKS = 10
_DRAIN_DELAY_US = 300  # at most; events in between are handled as one batch
_REPLAY_DELAY_US = (50, 1_000)  # between two steps of those who catch up with watches
_MOST_WATCH_MESSAGES = (2, 16, None)  # that a stream keeps, so that some clients read too slowly
_THREAD_US = (1_000, 100_000)  # what is given to a thread takes
_PROGRESS_INTERVAL_MS = 300
_FIRST_UNIX_SECONDS = 1_700_000_000
_BCRYPT_COST = 4  # the least there is


class _NoFiles(KnownError):
    code = Code.UNIMPLEMENTED
    message = "a simulated member has no files to read from"


class Process(Host):
    """Clients and peers find the member here. Nothing happens in it before `start` and after `end`."""

    member: Member
    connections: Connections
    api: Context

    def __init__(self, server: SimServer, world: World) -> None:
        self.random = server.random
        self.is_paused = False
        self.is_serving = True
        self._server = server
        self._world = world
        self._tick_us = int(TICK_MS * 1000 * (1 + server.clock_drift))
        self._is_over = False
        self._missed: list[Callable[[], None]] = []  # while paused
        self._is_drain_planned = False
        self._narrator = Narrator(server.member_id, TICK_MS, world.names.__getitem__)

    # Its course -------------------------------------------------------------------------------
    def start(self, member: Member) -> None:
        """The member begins to tick, to speak to its peers, and to serve clients."""
        self.member = member
        self.connections = Connections(self, self._server, self._world)
        credentials = CredentialSettings(bcrypt_cost=_BCRYPT_COST)
        service = Service(member, self, ServiceSettings(credentials, self._server.is_strict))
        member.requests.writes.check_change = self._check_change
        self.api = Context(service, OPERATIONS, _PROGRESS_INTERVAL_MS)
        member.watches.on_replay_due = self._plan_replay
        member.watches.max_messages = self.random.choice(_MOST_WATCH_MESSAGES)
        self.later(self.random.randrange(self._tick_us), self._tick)
        self.wake()

    def stop(self) -> None:
        """Everybody who waits is told that the member stops."""
        self.api.stop()
        self.member.stop()
        self._drain()

    def compare_before_serving(self) -> None:
        """Clients are kept out until the data has been compared with the others' (InitialCorruptCheck)."""
        self.is_serving = False
        Task(self._compare(), self._compared)

    async def _compare(self) -> None:
        compared = 0
        while not compared:
            await self.sleep(TICK_MS)
            with suppress(EtcdError):
                await self.api.service.read_index()
                compared = await check_before_serving(self.api.service)

    def _compared(self, _result: None, error: BaseException | None) -> None:
        if error is not None:
            self._world.scheduler.after(0, partial(self._server.destroy, str(error)))
        self.is_serving = True
        self._server.is_damaged = False

    def end(self) -> None:
        """The process is gone, and with it all connections to clients."""
        self._is_over = True
        for call in list(self.api.waiting):
            call.end(ClientGone())

    def go_on(self) -> None:
        """A pause is over."""
        self.is_paused = False
        missed, self._missed = self._missed, []
        for action in missed:
            self.later(0, action)

    def later(self, delay_us: int, action: Callable[[], None]) -> None:
        """Plans an action of this process; while it is paused the action waits."""
        self._world.scheduler.after(delay_us, partial(self.run, action))

    def run(self, action: Callable[[], None]) -> None:
        """Runs an action now, or after a pause, or never. One that finds the keyspace damaged is the last."""
        if self.is_paused:
            self._missed.append(action)
        elif not self._is_over:
            try:
                action()
            except StoreDamaged as damage:
                self._server.begin_anew(damage)

    def handle(self, event: Callable[[], None]) -> None:
        """Something comes from outside."""
        if self.is_paused:
            self._missed.append(partial(self.handle, event))
        elif not self._is_over:
            event()
            self.wake()

    def _tick(self) -> None:
        self._server.ticks += 1
        self.member.tick(self.now_ms())
        self.api.service.tick(_ELECTION_TICKS)
        self.later(self._tick_us, self._tick)
        self.wake()

    def _plan_replay(self) -> None:
        self.later(self.random.randint(*_REPLAY_DELAY_US), self._replay_step)

    def _replay_step(self) -> None:
        if self.member.watches.replay_step():
            self._plan_replay()

    # Peers ------------------------------------------------------------------------------------
    def receive(self, message: Message) -> None:
        """A message came in from a peer."""
        if self.connections.hears(message.sender):
            self.member.receive((message,))

    def peer_disconnected(self, member_id: int) -> None:
        """A peer's connection has closed."""
        if member_id == self.member.raft.leader:
            self._narrator.leader_disconnected(self.now_ms())
        self.member.report_disconnected(member_id)

    def answer_peer(
        self, question: tuple[str, bytes], answered: Callable[[bytes, BaseException | None], None]
    ) -> None:
        """A peer asks something (method and request)."""
        Task(self.api.service.answer_peer(*question), answered)

    def _check_change(self, change: ConfigChange) -> None:
        self.api.service.changes.check(change)
        for observer in self._world.observers:
            observer.found_good(self._server, change)

    # Effects ----------------------------------------------------------------------------------
    def _drain(self) -> None:
        self._is_drain_planned = False
        server, effects = self._server, self.member.drain()
        damage = server.persistence.store.failure
        if isinstance(damage, StoreDamaged):
            server.begin_anew(damage)
            return
        for observation in effects.observations:
            line = self._narrator.describe(observation, self.now_ms())
            server.tell(line.message)
            for observer in self._world.observers:
                observer.narrated(server, line)
        for observer in self._world.observers:
            observer.drained(server, self.member, effects)
        if server.is_damaged and effects.stop_reason:
            server.destroy(effects.stop_reason)
            return
        if effects.stop_reason not in ("", REMOVED):
            raise Violation(f"{server.name} stops: {effects.stop_reason}")
        if effects.membership_changed:
            self.connections.membership_changed()
        self.connections.send(effects.messages)
        self._reply(effects)
        if effects.stop_reason:
            server.dismiss(effects.stop_reason)
            return
        server.persistence.take(effects)
        if effects.is_unfinished:
            self.wake()

    def _reply(self, effects: Effects) -> None:
        for reply in effects.replies:
            if reply.future.is_done:
                raise Violation(f"{self._server.name} answers twice: {reply.error or reply.result}")
            reply.deliver()

    # What has become durable ------------------------------------------------------------------
    def log_durable(self, sequence: int) -> None:
        """All Persists up to `sequence` are in the log."""
        for observer in self._world.observers:
            observer.persisted(self._server, sequence)
        self.connections.send(self.member.persisted(sequence))
        self.wake()

    def store_committed(self, applied_index: int) -> None:
        """The store on disk holds everything up to an entry."""
        self.member.store_committed(applied_index)
        self.wake()

    def installed(self, snapshot: SnapshotMetadata, store: MemoryStore) -> None:
        """A leader's snapshot has replaced log and store."""
        for observer in self._world.observers:
            observer.installed(self._server, snapshot)
        self.member.snapshot_installed(snapshot, Keyspace(store), store)
        self.wake()

    # Host -------------------------------------------------------------------------------------
    def now_ms(self) -> int:
        """See Host. Each server's clock is a little too fast or too slow."""
        return self._world.scheduler.now_us * TICK_MS // self._tick_us

    def unix_seconds(self) -> float:
        seconds = self._world.scheduler.now_us / 1e6
        return _FIRST_UNIX_SECONDS + seconds + self._server.wall_clock_error_seconds

    def wake(self) -> None:
        if not (self._is_drain_planned or self._is_over):
            self._is_drain_planned = True
            self.later(int(self.random.random() * _DRAIN_DELAY_US), self._drain)

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        self.later(delay_ms * self._tick_us // TICK_MS, callback)

    def in_thread(self, function: Callable[..., Result], *arguments: Any) -> Future[Result]:
        future: Future[Result] = Future()

        def end() -> None:
            try:
                result = function(*arguments)
            except Exception as error:  # noqa: BLE001 (whoever waits is told)
                future.fail(error)
            else:
                future.resolve(result)

        self.later(self.random.randint(*_THREAD_US), end)
        return future

    def log(self, level: str, message: str, **fields: Any) -> None:
        if level in ("warn", "error"):
            self._server.tell(f"{message}: {fields}")

    def call_peer(self, member_id: int, method: str, question: bytes, timeout_ms: int) -> Future[bytes]:
        return self.connections.ask(member_id, method, question, timeout_ms)

    def connected_since_ms(self, member_id: int) -> int | None:
        return self.connections.connected_since_ms(member_id)

    def defragment(self) -> Future[None]:
        return self.in_thread(self._server.persistence.store.defragment)

    def hash_store(self) -> NoReturn:
        raise _NoFiles

    def open_snapshot(self) -> NoReturn:
        raise _NoFiles
