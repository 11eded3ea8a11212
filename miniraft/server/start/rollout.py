"""Takes a member through the rollouts of its StatefulSet, as `member/healing/rollout.py` decides."""

from __future__ import annotations

import asyncio
import time
from asyncio.tasks import sleep
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from miniraft.common.deployment import kubectl
from miniraft.member.healing.rollout import awaited, stuck
from miniraft.server.reporting import log
from miniraft.server.start.kubernetes import KubernetesError, NotAllowedError
from miniraft.server.start.statefulset import is_namespace_deleted, read_pod, read_rollout

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from miniraft.member.healing.decisions import Sighting
    from miniraft.member.healing.rollout import Pod, Rollout
    from miniraft.member.service import Service
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.start.kubernetes import Kubernetes

REVISION_VARIABLE = "MINIRAFT_POD_REVISION"
_LOOK_SECONDS = 2.0  # between two polls of the API server
_API_PATIENCE_SECONDS = 10.0  # after a signal, for the first answer
_STOP_SECONDS = 10.0  # a member that does not wait has stopped by then
_LOST_MAJORITY_MS = 30_000  # without a leader; the restart of one more member is over sooner
_REPEAT_SECONDS = 300.0  # between two equal warnings


class RolloutGuard:
    """Protects the quorum during rollouts: delays this member's stop, and deletes stuck outdated pods."""

    service: Service | None = None  # while the member runs

    def __init__(
        self,
        config: ServerConfig,
        revision: str,
        api: Kubernetes,
        look_at: Callable[[str, Sequence[str]], Awaitable[Sighting | None]],
    ) -> None:
        """Sets up the guard for the pod that `config` names.

        `revision` is this pod's StatefulSet revision; `look_at` probes a member by name and URLs.
        """
        self._name = config.name
        self._statefulset = config.statefulset
        self._kubectl = partial(kubectl, config.initial_advertise_peer_urls)
        self._revision = revision
        self._api = api
        self._look_at = look_at
        self._undeletable: set[str] = set()  # the uids of the pods that it has warned of

    async def watch(self) -> None:
        """Deletes stuck outdated pods whenever this pod is up to date but has no leader. Never returns.

        Kubernetes would wait for this pod to become ready, which it cannot without the others.
        """
        while True:
            await sleep(_LOOK_SECONDS)
            if self.service is None or not self.service.member.raft.leader:
                with suppress(KubernetesError):  # the healer reports it
                    rollout = await self._read_rollout()
                    if rollout.revision == self._revision:
                        await self._replace_stuck(rollout, await self._read_pods(rollout))

    async def wait_until_spare(self) -> None:
        """After a signal to stop, waits until the others have a majority without this member.

        Returns at once unless its pod is being deleted. A rollout deletes pods, and so do operators and node
        managers, whatever a disruption budget says.
        """
        rollout = await self._first_rollout()
        if rollout is None or self._name not in rollout.names:
            return
        if rollout.revision == self._revision and not await self._is_deleted():
            return
        began = time.monotonic()
        warned_of = list[str]()
        warn_at = 0.0
        # A rollback does not end the wait: nothing calls off the deletion of a pod.
        while (service := self.service) is not None and not _has_lost_majority(service):
            pods: dict[str, Pod] = {}
            try:
                rollout = await self._read_rollout()
            except NotAllowedError:  # uninstalled, or deleted by force: a new pod may wait for the volume
                return
            except KubernetesError:
                pass
            with suppress(KubernetesError):
                pods = await self._read_pods(rollout)
                if await asyncio.to_thread(is_namespace_deleted, self._api):
                    return
            # A second deletion can shorten the grace period, and a kubelet may keep to the first.
            if self._name in pods and time.monotonic() > began + pods[self._name].grace_seconds:
                return
            voters = {
                member.name: member.peer_urls
                for member in service.member.cluster.members()
                if not member.is_learner
            }
            following = await self._following(service, voters)
            now = time.monotonic()
            missing = awaited(
                self._name, rollout, voters, following, pods, has_waited=now > began + _STOP_SECONDS
            )
            if not missing:
                return
            if missing != warned_of or now >= warn_at:
                warned_of, warn_at = missing, now + _REPEAT_SECONDS
                log.event(
                    "warn",
                    "rollout: this member keeps running, because the others lack a majority without it; "
                    f"it waits for {', '.join(missing)}",
                    cause="rollout-waits",
                    fix=f"see their logs and `{self._kubectl('describe', 'pod', *missing)}`; once they are "
                    "ready, this one stops. To stop it despite the outage: "
                    f"`{self._kubectl('delete', 'pod', self._name, '--grace-period=1')}`",
                )
            await self._replace_stuck(rollout, pods)
            await sleep(_LOOK_SECONDS)

    async def _first_rollout(self) -> Rollout | None:
        until = time.monotonic() + _API_PATIENCE_SECONDS
        while self.service is not None and time.monotonic() < until:
            try:
                return await self._read_rollout()
            except NotAllowedError:  # as after an uninstall
                break
            except KubernetesError:
                await sleep(_LOOK_SECONDS)
        return None

    async def _is_deleted(self) -> bool:
        """Whether this pod is being deleted, and not just stopped after a failed probe or with its node."""
        with suppress(KubernetesError):
            pod = await asyncio.to_thread(read_pod, self._api, self._name)
            return pod is not None and pod.is_stopping
        return False

    async def _read_rollout(self) -> Rollout:
        return await asyncio.to_thread(read_rollout, self._api, self._statefulset)

    async def _read_pods(self, rollout: Rollout) -> dict[str, Pod]:
        found = {name: await asyncio.to_thread(read_pod, self._api, name) for name in rollout.names}
        return {name: pod for name, pod in found.items() if pod is not None}

    async def _following(self, service: Service, voters: dict[str, tuple[str, ...]]) -> list[str]:
        others = [name for name in voters if name != self._name]
        sightings = await asyncio.gather(*(self._look_at(name, voters[name]) for name in others))
        return [
            name
            for name, seen in zip(others, sightings, strict=True)
            if seen is not None and seen.has_leader and seen.cluster_id == service.member.cluster_id
        ]

    async def _replace_stuck(self, rollout: Rollout, pods: dict[str, Pod]) -> None:
        for name in stuck(self._name, rollout, pods):
            pod = pods[name]
            try:
                if await asyncio.to_thread(self._api.delete, "pods", name, pod.uid):
                    reason = pod.trouble or f"not ready since {pod.unready_since}"
                    log.event("info", f"rollout: deleted the outdated pod {name}", reason=reason)
            except KubernetesError as error:
                if pod.uid not in self._undeletable:
                    self._undeletable.add(pod.uid)
                    message = f"rollout: cannot delete the outdated pod {name}"
                    log.event(
                        "warn",
                        message,
                        cause="rollout-failed",
                        error=str(error),
                        fix=self._kubectl("delete", "pod", name),
                    )


def _has_lost_majority(service: Service) -> bool:
    return service.ticks_without_leader * service.member.config.tick_ms >= _LOST_MAJORITY_MS
