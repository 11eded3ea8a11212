"""Gives the `Healer` its real surroundings: the flags or the StatefulSet, and the peer ports."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from miniraft.member.healing.decisions import FORCE_FILE, Holding, Sighting, Start, Wanted, ordinal_of, pods
from miniraft.member.healing.healer import Healer, Surroundings
from miniraft.member.host import PeerUnreachableError
from miniraft.member.identity.ids import format_id
from miniraft.member.member import REMOVED
from miniraft.server.bridge import Background, run
from miniraft.server.peers import introductions
from miniraft.server.peers.questions import describe_peer
from miniraft.server.reporting import log
from miniraft.server.start.bootstrap import DisownedError
from miniraft.server.start.statefulset import UnknownSizeError, read_size
from miniraft.tasks import Future

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.member.healing.decisions import Place
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.node import Node
    from miniraft.server.tls.context import TlsOptions

_DESCRIBE_TIMEOUT_MS = 2_000
_LOOK_SECONDS = 3.0  # with the lookup of the name, which goes on and is kept if it takes longer
_REPEAT_SECONDS = 300.0  # between two equal warnings
_PATIENCE_SECONDS = 10.0  # until an address that does not answer is a warning


class SelfHeal(Surroundings):
    """--self-heal for one process."""

    _tls: TlsOptions  # set by `configure`

    def __init__(self, config: ServerConfig) -> None:
        self.healer = Healer(config.name, self, may_found=config.initial_cluster_state == "new")
        self._config = config
        self._work = Background()
        self._is_disowned = False
        self._failures: dict[str, tuple[float, float]] = {}  # by subject: the last one, and when to warn

    # For the server ---------------------------------------------------------------------------
    def configure(self, config: ServerConfig, tls: TlsOptions) -> ServerConfig:
        """Returns the configuration for one run. Uses up the file that asks for --force-new-cluster."""
        self._config, self._tls = config, tls
        if config.statefulset:  # whom to ask for a copy if the keyspace is lost, and with it the member list
            count = max(3, 1 + (ordinal_of(config.name, config.statefulset) or 0))
            entries = (f"{name}={url}" for name, urls in self._pods(count).members.items() for url in urls)
            config = replace(config, initial_cluster=",".join(entries))
        with contextlib.suppress(FileNotFoundError):
            Path(config.data_directory, FORCE_FILE).unlink()  # first, so that a refusal does not last
            config = replace(config, force_new_cluster=True)
        return config

    async def find_place(self, held: Holding | None) -> Place:
        """See `Healer.find_place`. Raises DisownedError."""
        place = await run(self.healer.find_place(held))
        if place.start is Start.SET_ASIDE and held is not None:
            log.event(
                "warn",
                "self-heal: the cluster has gone on without this data directory; the member joins anew",
                cluster_id=format_id(place.cluster.cluster_id),
                former_member_id=format_id(held.member_id),
            )
            raise DisownedError(has_data=held.applied_index > 0)
        return place

    async def leave(self) -> None:
        """See `Healer.leave`."""
        await run(self.healer.leave())

    async def watch_over(self, node: Node) -> None:
        """Runs beside a member until it is cancelled."""
        self._is_disowned = False
        try:
            reason = await run(self.healer.run(node.service))
        except Exception as bug:  # noqa: BLE001 (a member that no longer heals must not look well)
            node.fail(f"self-heal has failed: {bug!r}")
        else:
            self._is_disowned = True
            node.fail(reason)

    def goes_on_after(self, node: Node, reason: str) -> bool:
        """Whether a member that has stopped for this reason looks for a new place, instead of exiting."""
        recognition = node.member.recognition
        is_new = recognition.is_turned_away and not recognition.directory.is_established
        is_removed = reason == REMOVED or node.is_reported_removed or self._is_disowned
        self.healer.was_turned_away = is_removed or is_new
        if self.healer.was_turned_away:
            log.event("info", "self-heal: no command is needed; the member joins anew if it is wanted")
        return self.healer.was_turned_away

    # Surroundings -----------------------------------------------------------------------------
    def now_ms(self) -> int:
        return int(time.monotonic() * 1000)

    def sleep(self, delay_ms: int) -> Future[None]:
        future: Future[None] = Future()
        asyncio.get_running_loop().call_later(delay_ms / 1000, future.resolve, None)
        return future

    def log(self, level: str, message: str, **fields: Any) -> None:
        log.event(level, message, **fields)

    def read_wanted(self) -> Future[Wanted | None]:
        return self._work.run(self._read_wanted())

    def look_at(self, name: str, urls: Sequence[str]) -> Future[Sighting | None]:
        return self._work.run(self._look_at(name, urls))

    async def _read_wanted(self) -> Wanted | None:
        config = self._config
        if not config.statefulset:
            return Wanted(config.initial_members)
        try:
            size = await asyncio.to_thread(read_size, config.statefulset, Path(config.service_account_dir))
        except UnknownSizeError as error:
            self._warn(f"cannot read the size of StatefulSet {config.statefulset}", str(error), 0)
            return None
        return self._pods(*size)

    def _pods(self, replicas: int, running: int = 0) -> Wanted:
        config = self._config
        return pods(config.statefulset, (config.name, config.initial_advertise_peer_urls), replicas, running)

    async def _look_at(self, name: str, urls: Sequence[str]) -> Sighting | None:
        problem = ""
        for url in urls:
            try:
                async with asyncio.timeout(_LOOK_SECONDS):
                    answer = await describe_peer(url, self._tls, _DESCRIBE_TIMEOUT_MS)
            except (PeerUnreachableError, TimeoutError) as error:
                problem = str(error) or f"{url} does not answer within {_LOOK_SECONDS:g} s"
                continue
            if answer.member_name not in (name, ""):  # DNS may still have an address that was given away
                problem = f"{answer.member_name[:100]} answers at {url}"
                continue
            if not answer.bootstrapped:
                return Sighting(answer.is_empty)
            return Sighting(
                cluster_id=answer.cluster_id,
                lineage=answer.introduction.lineage,
                has_leader=answer.leader_id != 0,
                applied_index=answer.applied_index,
                members=introductions.members_in(answer),
            )
        self._warn(f"no answer from {name}", problem, _PATIENCE_SECONDS)
        return None

    def _warn(self, subject: str, error: str, patience_seconds: float) -> None:
        now = time.monotonic()
        failed_at, warn_at = self._failures.get(subject, (-math.inf, 0.0))
        if now - failed_at > _PATIENCE_SECONDS:  # it has worked in between
            warn_at = now + patience_seconds
        if now >= warn_at:
            warn_at = now + _REPEAT_SECONDS
            log.event("warn", f"self-heal: {subject}", error=error)
        self._failures[subject] = (now, warn_at)
