"""One run of a member, from locking its data directory to closing it. `../server.py` lists the steps.

A step that has neither a timeout nor a log line of its own is wrapped in `start_step`, which names it in the
log if it takes long. The time of a start is mostly imports; `tests/server/start/test_first_start.py` names
those that a member must avoid.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING, NamedTuple

from miniraft.api.metrics.counters import Metrics
from miniraft.common.background import keep_running, run_once
from miniraft.common.version import SERVER_VERSION
from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.datadir.layout import peers_file
from miniraft.member.identity.ids import first_request_id
from miniraft.member.identity.remedies import add_again
from miniraft.member.membership.member_list import voters_of
from miniraft.member.monitoring.counters import MemberMetrics
from miniraft.member.start.bootstrap import BootstrapError
from miniraft.member.start.fit import RestoreError
from miniraft.member.start.restore import restore_member
from miniraft.pb import peer_pb2
from miniraft.raft.state import InvariantViolation
from miniraft.server.bridge import run
from miniraft.server.config import assembly
from miniraft.server.config.remedies import with_remedy
from miniraft.server.keyspace.missing_directory import DIRECTORY_CHECK, stop_when_missing
from miniraft.server.network.sockets import ListenError
from miniraft.server.node import Node
from miniraft.server.peers import introductions
from miniraft.server.peers.address_book import AddressBook
from miniraft.server.peers.handshake import LocalMember
from miniraft.server.peers.link import MAX_PAUSE_WHILE_DOWN_SECONDS
from miniraft.server.peers.transport import PeerTransport, report_rejection
from miniraft.server.process import process_metrics
from miniraft.server.reporting import log
from miniraft.server.reporting.causes import with_system_cause
from miniraft.server.reporting.slow_start import start_step
from miniraft.server.start import early_warnings
from miniraft.server.start.bootstrap import bootstrap, store_identity
from miniraft.server.start.by_flags import ByFlags
from miniraft.server.start.comparisons import Comparisons
from miniraft.server.start.flag_warnings import find_own_move, warn_of_flags
from miniraft.server.start.force import Force, decide_force, expire_force_file
from miniraft.server.start.placement import DisownedError
from miniraft.server.start.ports import is_any_port, open_ports
from miniraft.server.start.readiness import wait_until_ready
from miniraft.server.start.replacement import replace_keyspace, stored_members
from miniraft.server.start.root_password import PASSWORD_VARIABLE, RootPassword
from miniraft.storage.log.records import WalError
from miniraft.storage.log.recovery import LogRefused
from miniraft.storage.store import StoreDamaged

if TYPE_CHECKING:
    from miniraft.member.member import Member
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.peers.transport import PeerEvents
    from miniraft.server.start.bootstrap import BootstrapResult
    from miniraft.server.start.placement import Placement
    from miniraft.server.start.ports import Ports
    from miniraft.server.tls.context import TlsOptions

_DRAIN_ELECTION_TIMEOUTS = 2  # the time for pending requests when the member stops, in election timeouts
_START_ERRORS = (
    BootstrapError,
    DataDirectoryError,
    InvariantViolation,
    ListenError,
    OSError,
    RestoreError,
    ValueError,
    WalError,
)


class StartError(Exception):
    """A member cannot start. The message says why, and what to do."""


class ReplaceKeyspace(NamedTuple):
    """The next run first fetches a copy of another member's keyspace."""

    damage: StoreDamaged


class SetAside(NamedTuple):
    """The next run first empties the data directory. It keeps the contents elsewhere if `has_data`."""

    has_data: bool


class Rejoin:
    """The next run asks the other members what has become of this one."""


Again = ReplaceKeyspace | SetAside | Rejoin


class _Parts(NamedTuple):
    """What a start has made. The parts remain readable after the member has stopped."""

    config: ServerConfig  # of this run
    ports: Ports
    node: Node
    comparisons: Comparisons


class RunningServer:
    """One run of a member. The loop in `../server.py` creates it."""

    def __init__(
        self, flags: ServerConfig, task: Again | None = None, placement: Placement | None = None
    ) -> None:
        """Chooses how the member finds its cluster, unless `placement` is given. `prepare` starts it.

        `task` is how the previous run of the process has ended, and so what this one has to do first.
        """
        self.placement = placement or placement_for(flags)
        self.task = task
        self.serving_since: float | None = None  # by the monotonic clock
        self._flags = flags
        self._force = Force.NONE
        self._start_id = os.urandom(16)
        self._resources = contextlib.AsyncExitStack()
        self._parts: _Parts | None = None  # until the member has been loaded
        self._has_known_address = not all(map(is_any_port, flags.listen_peer_urls))

    @property
    def _started(self) -> _Parts:
        if self._parts is None:
            raise RuntimeError("the member has not been started: call `prepare` first")
        return self._parts

    @property
    def node(self) -> Node:
        """The member's driver."""
        return self._started.node

    @property
    def client_urls(self) -> list[str]:
        """The URLs for clients, with the actual ports."""
        return self._started.ports.clients.urls

    @property
    def peer_urls(self) -> tuple[str, ...]:
        """The URLs of the peer API, with the actual ports."""
        return self._started.ports.peer_urls

    def how_to_add(self) -> str:
        """Returns the instructions for an operator to add this member to its cluster again."""
        config = self._started.config
        return add_again(config.name, config.initial_advertise_peer_urls, has_leader=True)

    # Start ---------------------------------------------------------------------------------
    async def prepare(self) -> Again | None:
        """Opens the data directory and the ports, and starts the member. Clients wait until `serve`.

        Only viewers, such as `miniraft view`, are answered. If another run has to repair something first, it
        closes everything and returns that task. Raises StartError after stopping what was started.
        """
        try:
            if (again := await self._start()) is not None:
                await self._resources.aclose()
        except _START_ERRORS as error:
            await self._resources.aclose()
            message = with_remedy(error, self._flags.data_directory, self._flags.wal_dir)
            raise StartError(with_system_cause(message, error)) from error
        except BaseException:
            await self._resources.aclose()
            raise
        return again

    async def serve(self) -> bool:
        """Waits until the member is ready, then serves clients; returns False if it stopped before that."""
        parts = self._started
        node, config = parts.node, parts.config
        if not await wait_until_ready(node, config, has_known_address=self._has_known_address):
            return False
        # Only now is there a leader, which the advised commands need.
        warn = partial(warn_of_flags, node, config, self.placement, is_forced=self._force is not Force.NONE)
        self._own(run_once("the check of the flags", warn))
        await self.placement.wait_before_serving(node)
        if file := os.environ.get(PASSWORD_VARIABLE):
            password = RootPassword(Path(file), node)
            await password.wait_until_required()
            self._own(keep_running("the check of root's password file", password.follow))
        if node.stopped.done():
            return False
        if not await parts.comparisons.wait_before_serving():
            return False
        self.serving_since = time.monotonic()
        node.member.recognition.note_serving()
        # The tokens' clock stands at 0 until the first tick, which would expire a token issued before it.
        node.member.authorization.tokens.advance(node.now_ms())
        # etcd logs this field too, and Testcontainers for Node waits for it.
        log.event("info", "ready to serve client requests", status="SERVING")
        parts.ports.clients.release()
        return True

    async def _start(self) -> Again | None:
        flags, placement = self._flags, self.placement
        with start_step("preparing the data directory"):
            await placement.prepare_directory()
        if isinstance(self.task, SetAside):
            await placement.set_aside(has_data=self.task.has_data)
        with start_step("locking and checking the data directory"):
            directory = self._lock_directory()

        on_early_call = placement.note_caller if placement.waits_for_place else None
        with start_step("loading its certificates and opening its ports"):
            ports = await open_ports(flags, directory.root, self._resources, self._describe, on_early_call)
        config = placement.begin_run(ports.config, ports.peer_tls)
        self._force = decide_force(
            directory.root, has_flag=config.force_new_cluster, accepts_file=placement.accepts_force_file
        )
        warnings = early_warnings.EarlyWarnings(config)
        metrics = self._new_metrics(config, warnings)
        if placement.waits_for_place:
            await ports.clients.start_monitoring(None, metrics)

        if isinstance(self.task, ReplaceKeyspace):
            damage = self._unless_forced(self.task.damage)
            await replace_keyspace(config, directory, ports.peer_tls, ports.peer_server, damage)
        try:
            started, member = await self._load_member(config, ports.peer_tls, directory)
        except DisownedError as error:
            return SetAside(error.has_data)
        except StoreDamaged as error:
            return ReplaceKeyspace(self._unless_forced(error))
        directory.keep()
        if not started.is_restart:
            self._resources.callback(self._discard_if_rejected, directory)

        make_transport = partial(self._new_transport, config, ports, directory, member)
        node = Node(member, started.wal, directory, config, metrics.storage, make_transport)
        self._resources.push_async_callback(node.stop)
        # Nothing is awaited until `_parts` is set, so neither a peer nor a task finds the node without it.
        ports.peer_server.deliver_to(node.transport)
        node.start()
        self._start_background_work(config, node, warnings)
        comparisons = Comparisons(node, config, directory, self._own, is_new=not started.is_restart)
        comparisons.start_periodic()
        self._own(run_once(DIRECTORY_CHECK, partial(stop_when_missing, directory, node.fail)))
        self._parts = _Parts(config, ports, node, comparisons)

        await ports.clients.start_monitoring(node.service, metrics)
        await ports.clients.start(node.service, metrics, node.delays.request_blocked)
        return None

    def _unless_forced(self, damage: StoreDamaged) -> StoreDamaged:
        """Returns damage to repair. Raises it in a forced start, which has no other member to copy from."""
        if self._force is not Force.NONE:
            raise damage
        return damage

    def _lock_directory(self) -> DataDirectory:
        flags = self._flags
        wal = Path(flags.wal_dir) if flags.wal_dir else None
        directory = DataDirectory(
            Path(flags.data_directory), wal, unsafe_no_fsync=flags.unsafe_no_fsync, log=log.event
        )
        self._resources.callback(directory.release)
        return directory

    def _describe(self) -> peer_pb2.DescribeReply:
        if self._parts is not None:
            reply = introductions.describe(self.node.member, self.node.transport.local.introduction(0))
            reply.wanted_members = self.placement.desired_members
            return reply
        return peer_pb2.DescribeReply(
            member_name=self._flags.name,
            server_version=SERVER_VERSION,
            is_empty=self.placement.is_empty,
            start_id=self._start_id,
        )

    def _new_metrics(self, config: ServerConfig, warnings: early_warnings.EarlyWarnings) -> Metrics:
        started_at = time.time()
        return Metrics(
            extensive=config.metrics == "extensive",
            peers=lambda: self.node.transport.statistics if self._parts is not None else {},
            process=lambda: (*process_metrics(started_at), *warnings.metrics()),
        )

    async def _load_member(
        self, config: ServerConfig, tls: TlsOptions, directory: DataDirectory
    ) -> tuple[BootstrapResult, Member]:
        """Loads or creates the data on disk; returns the opened log and store, and the restored member."""
        try:
            with directory.reading_store():
                started = await bootstrap(
                    config, directory, tls, self.placement, force=self._force, start_id=self._start_id
                )
                with start_step("loading the keyspace"):
                    return started, self._restore(config, directory, started)
        except LogRefused as error:
            members = await asyncio.to_thread(stored_members, directory)
            if [voter.name for voter in voters_of(members)] == [config.name]:
                raise error.for_sole_voter() from error
            raise

    def _restore(self, config: ServerConfig, directory: DataDirectory, started: BootstrapResult) -> Member:
        try:
            settings = assembly.member_config(config, started.cluster_id, started.member_id, started.identity)
            if started.is_restart and self._has_known_address:
                settings = replace(settings, alone_wait_ms=int(2000 * MAX_PAUSE_WHILE_DOWN_SECONDS))
            member = restore_member(
                settings,
                started.recovered,
                started.store,
                SystemRandom(),
                first_request_id(started.member_id, SystemRandom()),
                int(time.monotonic() * 1000),
                MemberMetrics(time.perf_counter, config.warning_apply_duration_seconds),
                store_identity=partial(store_identity, directory),
            )
            if started.assumed_members:
                member.cluster.assume(started.assumed_members)
        except BaseException:
            started.wal.close()
            started.store.close()
            raise
        return member

    def _discard_if_rejected(self, directory: DataDirectory) -> None:
        """Empties a newly created data directory if a peer stopped the member before it took any part.

        The remedies that the member prints need an empty directory.
        """
        is_rejected = self._parts is not None and self.node.member.recognition.is_rejected
        if is_rejected and self.serving_since is None and not self.node.transport.local.met:
            directory.discard()

    def _new_transport(
        self, config: ServerConfig, ports: Ports, directory: DataDirectory, member: Member, events: PeerEvents
    ) -> PeerTransport:
        other_urls = self.placement.other_urls(member.cluster.members())
        if (move := find_own_move(member, config)) is not None:
            other_urls |= move.other_urls
        local = LocalMember(
            member.cluster_id,
            member.member_id,
            config.name,
            member.recognition,
            tuple(config.initial_advertise_peer_urls),
            member.cluster.is_removed,
            on_rejected=partial(report_rejection, events),
            other_urls=other_urls,
            address_book=AddressBook(peers_file(directory.root)),
        )
        return PeerTransport(local, events, ports.peer_tls, ports.peer_server, directory.snapshots)

    def _start_background_work(
        self, config: ServerConfig, node: Node, warnings: early_warnings.EarlyWarnings
    ) -> None:
        self._own(keep_running("the check of history and certificates", partial(warnings.run, node.member)))
        # A member that no longer heals must not look well, and one that has lost track of a change of the
        # membership must not begin the next.
        self._own(run_once("self-heal", partial(self.placement.watch_over, node), node.fail))
        if self.placement.accepts_force_file:
            expire = partial(expire_force_file, Path(config.data_directory), node.service)
            self._own(keep_running("the check for a forgotten request to force the cluster", expire))
        if config.auto_defragment:
            self._own(keep_running("--auto-defragment", lambda: run(node.defragmenter.run())))

    def _own(self, task: asyncio.Task[None]) -> None:
        """Lets a background task run until this member stops."""
        self._resources.callback(task.cancel)

    # Stop ----------------------------------------------------------------------------------
    def fail(self, reason: str) -> None:
        """Stops the member at once, as after a failure of its disk. Does nothing until it has been loaded."""
        if self._parts is not None:
            self.node.fail(reason)

    async def stop(self, *, hand_over: bool = True) -> None:
        """Transfers leadership if this member is the leader, closes all connections and files.

        Clients are asked to reconnect elsewhere. Their pending requests are still answered: this member
        continues as a follower until then, but no longer than a new election should take.
        Without `hand_over`, it neither transfers leadership nor keeps running for those requests.
        """
        if hand_over and self._parts is not None and not self.node.stopped.done():
            await self._hand_over()
            election_timeout_seconds = self._started.config.election_timeout_ms / 1000
            await self._started.ports.clients.drain(_DRAIN_ELECTION_TIMEOUTS * election_timeout_seconds)
        await self._resources.aclose()
        if self._parts is not None:
            self.node.cancel_timers()  # last, because closing the clients' connections may need them

    async def _hand_over(self) -> None:
        service = self.node.service
        if not (successor := service.successor()):
            return
        log.event("info", "transferring leadership before stopping")
        handed_over = run(service.transfer_leadership(successor))
        # Raft abandons a transfer after the same time.
        done, _ = await asyncio.wait([handed_over], timeout=self._started.config.election_timeout_ms / 1000)
        error = handed_over.exception() if done else "no new leader in time"
        handed_over.cancel()
        if error is not None:
            log.event("warn", "leadership was not transferred", cause="transfer-failed", error=str(error))


def placement_for(config: ServerConfig) -> Placement:
    """Returns the placement that the flags choose. Those that self-heal are slow to import."""
    if config.statefulset:
        from miniraft.server.start.statefulset_heal import StatefulSetHeal

        return StatefulSetHeal(config)
    if not config.self_heal:
        return ByFlags()
    if shared := os.environ.get("MINIRAFT_COMPOSE_DIR"):
        from miniraft.server.start.compose import ComposeHeal

        return ComposeHeal(config, Path(shared))
    from miniraft.server.start.self_heal import SelfHeal

    return SelfHeal(config)
