"""Starts and stops a member, as a process or within another program.

Startup order: data directory, client and peer ports, peer API (it answers Describe before the member has
found its cluster, so that members that start together can find each other), log and keyspace, member,
streams to the peers, and the client API once the member is ready.
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import time
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from miniraft.api.metrics.figures import Metrics
from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.datadir.layout import peers_file
from miniraft.datadir.set_aside import set_aside
from miniraft.errors import EtcdError
from miniraft.member.identity.remedies import add_member
from miniraft.member.maintenance.corruption_checks import (
    CompactionCheck,
    CorruptDataError,
    check_before_serving,
    check_once,
    check_periodically,
)
from miniraft.member.member import REMOVED
from miniraft.member.monitoring.figures import MemberFigures
from miniraft.member.start.bootstrap import BootstrapError
from miniraft.member.start.restore import RestoreError, restore_member
from miniraft.pb import peer_pb2
from miniraft.raft.state import InvariantViolation
from miniraft.server.bridge import run
from miniraft.server.keyspace.replacement import replace_keyspace
from miniraft.server.network.client_listeners import ClientListeners
from miniraft.server.network.descriptors import Shares, descriptor_limit, raise_descriptor_limit
from miniraft.server.network.listener import Listener, ListenerOptions
from miniraft.server.network.sockets import ListenError
from miniraft.server.node import Node
from miniraft.server.peers.address_book import AddressBook
from miniraft.server.peers.dialing import PEER_HTTP2
from miniraft.server.peers.handshake import LocalMember
from miniraft.server.peers.link import MAX_PAUSE_WHILE_DOWN_SECONDS
from miniraft.server.peers.server import PeerServer
from miniraft.server.peers.transport import PeerTransport
from miniraft.server.process import notify_systemd, process_metrics
from miniraft.server.reporting import early_warnings, log
from miniraft.server.signals import StopSignals
from miniraft.server.start import assembly
from miniraft.server.start.bootstrap import DisownedError, bootstrap, store_identity
from miniraft.server.start.readiness import (
    find_own_move,
    wait_for_promotion,
    wait_until_ready,
    warn_of_move,
)
from miniraft.server.start.remedies import with_remedy
from miniraft.storage.log.records import WalError
from miniraft.storage.store import StoreDamaged
from miniraft.version import RELEASE, SERVER_VERSION

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from typing import Any

    from miniraft.member.member import Member
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.start.bootstrap import BootstrapResult
    from miniraft.server.start.self_heal import SelfHeal
    from miniraft.server.tls.context import TlsOptions

_MAX_REPLACEMENTS = 3  # of the keyspace in one start, in case the disk damages every copy
_DRAIN_ELECTION_TIMEOUTS = 2  # the time for pending requests when the member stops, in election timeouts
_GC_THRESHOLDS = (50_000, 20, 100)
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


class RunningServer:
    """One running member. Created by `start_server` or `run_server`."""

    node: Node  # the member's driver; set by `prepare`
    peer_urls: tuple[str, ...] = ()  # the URLs of the peer API, with the actual ports

    def __init__(
        self, config: ServerConfig, damage: StoreDamaged | None = None, self_heal: SelfHeal | None = None
    ) -> None:
        """`damage`: found in the keyspace by an earlier run; the keyspace is replaced first."""
        self._config = config
        self._damage = damage
        self._tls: TlsOptions
        self._resources = contextlib.AsyncExitStack()
        self.self_heal = self_heal or _self_heal_for(config)
        self._clients: ClientListeners
        self._metrics = Metrics(extensive=config.metrics == "extensive")
        self._has_node = self._has_served = False
        self._has_known_address = not all(map(_is_any_port, config.listen_peer_urls))

    @property
    def client_urls(self) -> list[str]:
        """The URLs for clients, with the actual ports."""
        return self._clients.urls

    def how_to_add(self) -> str:
        """Returns how to add this member to its cluster again."""
        return add_member(self._config.name, self._config.initial_advertise_peer_urls)

    # Start ---------------------------------------------------------------------------------
    async def prepare(self) -> None:
        """Starts everything, but serves only viewers. Raises StartError after stopping what was started."""
        try:
            await self._prepare_healing()
        except _START_ERRORS as error:
            await self._resources.aclose()
            raise StartError(with_remedy(error, self._config.data_directory, self._config.wal_dir)) from error
        except BaseException:
            await self._resources.aclose()
            raise

    async def serve(self) -> bool:
        """Waits until the member is ready, then serves clients; returns False if it stopped before that."""
        node = self.node
        if not await wait_until_ready(node, self._config, has_known_address=self._has_known_address):
            return False
        if self.self_heal is not None and not await wait_for_promotion(node):
            return False
        if self._config.feature("InitialCorruptCheck"):
            try:
                await run(check_before_serving(node.service))
            except (CorruptDataError, EtcdError) as error:
                node.fail(str(error))
                return False
        self._has_served = True
        node.member.recognition.note_serving()
        # Before the first tick, tokens have no time: right for replayed ones, which expire, but not for new.
        node.member.authorization.tokens.advance(node.now_ms())
        log.event("info", "ready to serve client requests")
        self._clients.release()
        return True

    async def _prepare_healing(self) -> None:
        config = self._config
        try:
            await self._prepare()
        except DisownedError as error:
            await self._resources.aclose()
            wal = Path(config.wal_dir) if config.wal_dir else None
            if kept := await asyncio.to_thread(
                set_aside, Path(config.data_directory), wal, keep=error.has_data
            ):
                log.event("info", "self-heal: the former data is set aside", folder=str(kept))
            self._config, self._damage = config, None
            await self._prepare()

    async def _prepare(self) -> None:
        config = self._config
        wal_directory = Path(config.wal_dir) if config.wal_dir else None
        folder = DataDirectory(
            Path(config.data_directory), wal_directory, unsafe_no_fsync=config.unsafe_no_fsync, log=log.event
        )
        self._resources.callback(folder.release)
        if config.auto_tls or config.peer_auto_tls:
            from miniraft.server.tls.self_signed import with_self_signed  # slow to import and rarely needed

            config = with_self_signed(config, folder.root)
        self._tls = assembly.peer_tls(config)
        clients = self._clients = ClientListeners(config)
        clients.bind()
        self._resources.push_async_callback(clients.stop)
        peer_server = await self._listen_to_peers(config)
        config = self._config = _with_real_ports(config, self.peer_urls, clients.urls)
        metrics = self._metrics
        checks, started_at = early_warnings.EarlyWarnings(config), time.time()
        metrics.process = lambda: (*process_metrics(started_at), *checks.metrics())
        if self.self_heal is not None:
            config = self._config = self.self_heal.configure(config, self._tls)
            await clients.start_monitoring(None, metrics)
        started, member = await self._load_member(folder, peer_server)
        folder.keep()
        if not started.is_restart:
            self._resources.callback(self._discard_if_turned_away, folder)
        node = Node(member, started.wal, folder, config, metrics.storage)
        self._resources.push_async_callback(node.stop)
        member.recognition.store_identity = partial(store_identity, folder)
        transport = self._connect(node, peer_server, folder)
        metrics.peers = lambda: transport.statistics
        self.node, self._has_node = node, True
        node.start(transport)
        self._run_in_background(checks.run(member))
        if config.auto_defragment:
            self._run_in_background(run(node.defragmenter.run()))
        if self.self_heal is not None:
            self._run_in_background(self.self_heal.watch_over(node))
        if config.corrupt_check_time_seconds:
            period_ms = int(config.corrupt_check_time_seconds * 1000)
            self._run_in_background(
                run(check_periodically(node.service, period_ms, partial(check_once, node.service)))
            )
        if config.feature("CompactHashCheck"):
            period_ms = int(config.compact_hash_check_time_seconds * 1000)
            self._run_in_background(
                run(check_periodically(node.service, period_ms, CompactionCheck(node.service).check))
            )
        await clients.start_monitoring(node.service, metrics)
        await clients.start(node.service, metrics, node.delays.request_blocked)

    def _discard_if_turned_away(self, folder: DataDirectory) -> None:
        """Leaves the directory empty, as the remedies need it, if the member has taken no part."""
        is_turned_away = self._has_node and self.node.member.recognition.is_turned_away
        if is_turned_away and not self._has_served and not self.node.transport.local.met:
            folder.discard()

    async def _listen_to_peers(self, config: ServerConfig) -> PeerServer:
        server = PeerServer(self._describe, self._tls, assembly.partition_key(config))
        # PeerServer checks the names instead, so that the caller receives the reason for a refusal.
        tls = replace(self._tls, allowed_hostnames=(), allowed_common_names=())
        options = ListenerOptions(
            PEER_HTTP2,
            flag="--listen-peer-urls",
            kind="peer",
            max_unidentified_connections=Shares.of(descriptor_limit()).strangers,
        )
        listener = Listener(server, config.listen_peer_urls, tls, options)
        await listener.start()
        self._resources.push_async_callback(listener.stop, grace_seconds=1.0)
        self.peer_urls = tuple(listener.urls)
        for url in self.peer_urls:
            log.event("info", "serving peer traffic", address=url)
        return server

    def _describe(self) -> peer_pb2.DescribeReply:
        """Returns the answer to the peer API's Describe."""
        if not self._has_node:
            is_empty = self.self_heal is not None and self.self_heal.healer.is_empty
            return peer_pb2.DescribeReply(
                member_name=self._config.name, server_version=SERVER_VERSION, is_empty=is_empty
            )
        member = self.node.member
        own = member.cluster.member(member.member_id)
        reply = peer_pb2.DescribeReply(
            bootstrapped=member.applied_snapshot.index > 0,
            cluster_id=member.cluster_id,
            member_id=member.member_id,
            member_name=own.name if own is not None else "",
            server_version=SERVER_VERSION,
            cluster_version=member.cluster.version,
            leader_id=member.raft.leader,
            term=member.raft.term,
            applied_index=member.applied_snapshot.index,
            introduction=self.node.transport.local.introduction(0),
        )
        for known in member.cluster.members():
            reply.members.add(
                id=known.id,
                name=known.name,
                peer_urls=known.peer_urls,
                client_urls=known.client_urls,
                is_learner=known.is_learner,
                incarnation=known.incarnation,
                held_index=known.held_index,
            )
        return reply

    async def _load_member(
        self, folder: DataDirectory, peer_server: PeerServer
    ) -> tuple[BootstrapResult, Member]:
        """Loads or creates the data on disk, and restores the member; replaces a damaged keyspace."""
        config, damage, replacements = self._config, self._damage, 0
        while True:
            if damage is not None:
                if replacements == _MAX_REPLACEMENTS:
                    raise damage
                replacements += 1
                await replace_keyspace(config, folder, self._tls, peer_server, damage)
            try:
                with folder.reading_store():
                    started = await bootstrap(config, folder, self._tls, self.self_heal)
                    return started, self._restore(config, started)
            except StoreDamaged as error:
                damage = error

    def _restore(self, config: ServerConfig, started: BootstrapResult) -> Member:
        figures = MemberFigures(time.perf_counter, config.warning_apply_duration_seconds)
        try:
            settings = assembly.member_config(config, started.cluster_id, started.member_id, started.identity)
            if started.is_restart and self._has_known_address:
                settings = replace(settings, alone_wait_ms=int(2000 * MAX_PAUSE_WHILE_DOWN_SECONDS))
            member = restore_member(
                settings,
                started.recovered,
                started.store,
                SystemRandom(),
                assembly.first_request_id(started.member_id),
                int(time.monotonic() * 1000),
                figures,
            )
            if started.assumed_members:
                member.cluster.assume(started.assumed_members)
        except BaseException:
            started.wal.close()
            started.store.close()
            raise
        return member

    def _connect(self, node: Node, server: PeerServer, folder: DataDirectory) -> PeerTransport:
        member, urls = node.member, tuple(self._config.initial_advertise_peer_urls)
        local = LocalMember(
            member.cluster_id, member.member_id, self._config.name, urls, member.cluster.is_removed
        )
        local.recognition = member.recognition
        local.address_book = AddressBook(peers_file(folder.root))
        if (move := find_own_move(member, self._config)) is not None:
            local.other_urls = move.other_urls
            self._run_in_background(warn_of_move(member, self._config))
        return PeerTransport(local, node, self._tls, server, folder.snapshots)

    def _run_in_background(self, work: Coroutine[Any, Any, None] | asyncio.Future[None]) -> None:
        self._resources.callback(asyncio.ensure_future(work).cancel)

    # Stop ----------------------------------------------------------------------------------
    async def stop(self, *, hand_over: bool = True) -> None:
        """Transfers leadership if this member is the leader, closes all connections and files.

        Clients are asked to reconnect elsewhere. Their pending requests are still answered: this member
        continues as a follower until then, but no longer than a new election should take.
        """
        if hand_over and self._has_node and not self.node.stopped.done():
            await self._hand_over()
            await self._clients.drain(_DRAIN_ELECTION_TIMEOUTS * self._config.election_timeout_ms / 1000)
        await self._resources.aclose()

    async def _hand_over(self) -> None:
        service = self.node.service
        if not service.leads:
            return
        log.event("info", "transferring leadership before stopping")
        handed_over = run(service.hand_over())
        # Raft abandons a transfer after the same time.
        done, _ = await asyncio.wait([handed_over], timeout=self._config.election_timeout_ms / 1000)
        error = handed_over.exception() if done else "no new leader in time"
        handed_over.cancel()
        if error is not None:
            log.event("warn", "leadership was not transferred", error=str(error))


async def start_server(config: ServerConfig) -> RunningServer:
    """Starts a member in this event loop; returns once it serves clients.

    Port 0 selects any free port. Raises StartError.
    """
    server = RunningServer(config)
    await server.prepare()
    try:
        serving = await server.serve()
    except BaseException:
        await server.stop(hand_over=False)
        raise
    if not serving:
        reason = server.node.stopped.result()
        await server.stop(hand_over=False)
        raise StartError(reason)
    return server


async def run_server(config: ServerConfig) -> int:
    """Runs a member until the process is asked to stop; returns the exit code.

    If the keyspace turns out to be damaged, starts the member again with a copy of another member's.
    """
    raise_descriptor_limit()
    loop = asyncio.get_running_loop()
    self_heal = _self_heal_for(config)
    stop = StopSignals(self_heal.leave if self_heal is not None and config.statefulset else None)
    stop_requested = stop.requested
    log.event(
        "info",
        "starting",
        version=SERVER_VERSION,
        miniraft_version=RELEASE,
        name=config.name,
        data_dir=config.data_directory,
    )
    early_warnings.warn_of_slow_checksums()
    damage: StoreDamaged | None = None
    while True:
        server = RunningServer(config, damage, self_heal)
        prepared = loop.create_task(server.prepare())
        if not await _done_before(prepared, stop_requested):
            prepared.cancel()
            await asyncio.wait([prepared])
            return 0
        try:
            prepared.result()
        except StartError as error:
            log.event("fatal", "cannot start", error=str(error))
            return 1
        try:
            if (code := await _serve_until_stopped(server, stop_requested)) is not None:
                return code
            damage, config = None, replace(config, force_new_cluster=False)
        except StoreDamaged as error:
            damage = error
        gc.unfreeze()  # the objects of the run that ended


def _self_heal_for(config: ServerConfig) -> SelfHeal | None:
    if not (config.self_heal or config.statefulset):
        return None
    from miniraft.server.start.self_heal import SelfHeal  # slow to import

    return SelfHeal(config)


async def _serve_until_stopped(server: RunningServer, stop_requested: asyncio.Event) -> int | None:
    """Serves clients, then stops the server; returns the exit code. Raises StoreDamaged after stopping it.

    Returns None if the member is to look for a new place in its cluster.
    """
    serving = asyncio.get_running_loop().create_task(server.serve())
    failed = server.node.stopped
    if await _done_before(serving, stop_requested):
        try:
            if serving.result():
                _tune_garbage_collection()
                notify_systemd("READY=1")
        except (ListenError, OSError) as error:
            log.event("fatal", "cannot serve clients", error=str(error))
            await server.stop()
            return 1
        await _done_before(failed, stop_requested)
    else:
        serving.cancel()
        await asyncio.wait([serving])
    reason = failed.result() if failed.done() else ""
    if reason and server.node.damage is not None:
        await server.stop()
        raise server.node.damage
    if reason and server.self_heal is not None and server.self_heal.goes_on_after(server.node, reason):
        await server.stop()
        return None
    notify_systemd("STOPPING=1")
    await server.stop(hand_over=not reason)
    is_removed = reason == REMOVED or server.node.is_reported_removed
    if reason == REMOVED:
        reason += f": to use it again, run {server.how_to_add()}"
    if reason:
        log.event("fatal", "stopped", error=reason)
        return 0 if is_removed else 1  # as etcd: it is no failure that another start could mend
    log.event("info", "stopped")
    return 0


async def _done_before(work: asyncio.Future[Any], stop_requested: asyncio.Event) -> bool:
    """Waits until the work is done or a stop is requested; returns whether the work is done."""
    stop = asyncio.get_running_loop().create_task(stop_requested.wait())
    await asyncio.wait([work, stop], return_when=asyncio.FIRST_COMPLETED)
    stop.cancel()
    return work.done()


def _with_real_ports(
    config: ServerConfig, peer_urls: tuple[str, ...], client_urls: list[str]
) -> ServerConfig:
    """Replaces port 0 in the advertised URLs with the actual ports."""
    changes: dict[str, Any] = {}
    if any(_is_any_port(url) for url in config.initial_advertise_peer_urls):
        changes["initial_advertise_peer_urls"] = peer_urls
    if any(_is_any_port(url) for url in config.advertise_client_urls):
        changes["advertise_client_urls"] = tuple(client_urls)
    return replace(config, **changes) if changes else config


def _is_any_port(url: str) -> bool:
    return urlsplit(url).port == 0


def _tune_garbage_collection() -> None:
    """Excludes the objects created during startup from garbage collection, because they are never freed."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*_GC_THRESHOLDS)
    gc.enable()
