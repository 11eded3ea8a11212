"""Self-healing for a pod of a StatefulSet, whose desired members come from Kubernetes's API."""

from __future__ import annotations

import asyncio
import math
import os
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.common.background import keep_running
from miniraft.common.deployment import Deployment, kubectl
from miniraft.common.procedures import words_in
from miniraft.member.healing.decisions import DesiredMembers, ordinal_of, pods
from miniraft.server.bridge import run
from miniraft.server.reporting import log
from miniraft.server.start.kubernetes import Kubernetes, KubernetesError
from miniraft.server.start.rollout import REVISION_VARIABLE, RolloutGuard
from miniraft.server.start.self_heal import SelfHeal
from miniraft.server.start.statefulset import MAX_REPLICAS, read_kept_claims, read_pod, read_size

if TYPE_CHECKING:
    from collections.abc import Awaitable, Sequence

    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.node import Node
    from miniraft.server.tls.context import TlsOptions

_TROUBLE_SECONDS = 5.0  # between two questions about a pod that does not answer


class StatefulSetHeal(SelfHeal):
    """--statefulset for one process."""

    def __init__(self, config: ServerConfig) -> None:
        super().__init__(config)
        self.words = words_in(Deployment.STATEFULSET, config.name, config.initial_advertise_peer_urls)
        self._troubles: dict[str, tuple[float, str]] = {}  # by pod: when it was asked for, and its trouble
        self._api = Kubernetes(Path(config.service_account_dir))
        revision = os.environ.get(REVISION_VARIABLE)
        self._guard = RolloutGuard(config, revision, self._api, self._look_at) if revision else None
        self._guarding: asyncio.Future[None] | None = None

    def begin_run(self, config: ServerConfig, tls: TlsOptions) -> ServerConfig:
        """Fills in --initial-cluster with the pods that the StatefulSet probably has.

        A member asks these for a copy if its keyspace is lost, and with it the member list.
        """
        self._config = config
        if self._guard is not None and self._guarding is None:
            self._guarding = keep_running("the check of rollouts", self._guard.watch)
        likely = self._pods(max(3, 1 + (ordinal_of(config.name, config.statefulset) or 0)))
        listed = ",".join(f"{name}={url}" for name, urls in likely.members.items() for url in urls)
        return super().begin_run(replace(config, initial_cluster=listed), tls)

    def other_urls(self, members: Sequence[MemberInfo]) -> dict[int, tuple[str, ...]]:
        """Returns the current peer URLs, by member id, of the pods that the member list has elsewhere.

        Pods get new URLs by an in-place migration, or with another headless Service.
        """
        desired = self._pods(MAX_REPLICAS)
        return {each.id: desired.members[each.name] for each in members if desired.is_listed_elsewhere(each)}

    async def watch_over(self, node: Node) -> None:
        if self._guard is not None:
            self._guard.service = node.service
        try:
            await super().watch_over(node)
        finally:
            if self._guard is not None:
                self._guard.service = None

    async def leave(self) -> None:
        if self._guard is not None:
            await self._guard.wait_until_spare()
        await run(self._healer.leave())

    def read_kept_claims(self) -> Awaitable[Sequence[str] | None]:
        return self._probe(self._read_kept_claims)

    async def _read_kept_claims(self) -> Sequence[str] | None:
        try:
            return await asyncio.to_thread(read_kept_claims, self._api, self._config.statefulset)
        except KubernetesError as error:
            self._warn_of_api("cannot look for volume claims", error)
            return None

    async def _read_desired(self) -> DesiredMembers | None:
        try:
            return self._pods(*await asyncio.to_thread(read_size, self._api, self._config.statefulset))
        except KubernetesError as error:
            self._warn_of_api(f"cannot read the size of StatefulSet {self._config.statefulset}", error)
            return None

    def _warn_of_api(self, failure: str, error: KubernetesError) -> None:
        if self._is_time_to_warn(failure, 0):
            log.event("warn", f"self-heal: {failure}", cause="kubernetes-api", error=str(error))

    def _pods(self, replicas: int, running: int = 0) -> DesiredMembers:
        config = self._config
        return pods(config.statefulset, (config.name, config.initial_advertise_peer_urls), replicas, running)

    async def _why_down(self, name: str) -> str:
        if ordinal_of(name, self._config.statefulset) is None:
            return ""
        asked_at, trouble = self._troubles.get(name, (-math.inf, ""))
        if time.monotonic() >= asked_at + _TROUBLE_SECONDS:
            with suppress(KubernetesError):
                pod = await asyncio.to_thread(read_pod, self._api, name)
                trouble = "" if pod is None else pod.trouble
            self._troubles[name] = (time.monotonic(), trouble)
        describe = kubectl(self._config.initial_advertise_peer_urls, "describe", "pod", name)
        return f"its pod does not run ({trouble}): see `{describe}`" if trouble else ""
