"""Asks the API servers whether they are ready and who holds the leases, and HAProxy whom it uses."""

from __future__ import annotations

import re
import ssl
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

import aiohttp
import orjson

from miniraft.learn.lab.balancer import in_rotation
from miniraft.learn.lab.settings import ELECTED
from miniraft.learn.lab.state import Lease, read_lease

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.learn.lab.node import Node

TIMEOUT_SECONDS = 5.0
_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"


class Probes:
    """An HTTP client for the API servers and HAProxy. No method raises if a server fails."""

    def __init__(self, ca: Path, certificate: Path, key: Path) -> None:
        context = ssl.create_default_context(cafile=ca)
        context.load_cert_chain(certificate, key)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=context), timeout=aiohttp.ClientTimeout(TIMEOUT_SECONDS)
        )

    async def readiness(self, node: Node) -> str:
        """Probes the node's API server, and returns `ready`, `no etcd`, `not ready` or `no answer`."""
        status, text = await self._get(f"{node.url}/readyz")
        if status in (None, HTTPStatus.OK):
            return "ready" if status else "no answer"
        return "no etcd" if re.search(r"^\[-\]etcd", text, re.MULTILINE) else "not ready"

    async def leases(self, node: Node) -> dict[str, Lease] | None:
        """Returns the leases that exist, by component, or None if they cannot be read."""
        status, text = await self._get(node.url + _LEASES)
        if status != HTTPStatus.OK:
            return None
        found: dict[str, Any] = {item["metadata"]["name"]: item for item in orjson.loads(text)["items"]}
        return {name: read_lease(found[key]["spec"]) for name in ELECTED if (key := f"kube-{name}") in found}

    async def accepts_pods(self, node: Node) -> bool:
        """Returns whether the controllers have created the service account that each pod needs."""
        status, _ = await self._get(f"{node.url}/api/v1/namespaces/default/serviceaccounts/default")
        return status == HTTPStatus.OK

    async def rotation(self, statistics_url: str) -> set[str]:
        """Returns the nodes to which HAProxy sends new connections."""
        _, text = await self._get(f"{statistics_url};csv")
        return in_rotation(text)

    async def close(self) -> None:
        """Closes the connections."""
        await self._session.close()

    async def _get(self, url: str) -> tuple[int | None, str]:
        try:
            async with self._session.get(url, allow_redirects=False) as response:
                return response.status, await response.text(errors="replace")
        except (aiohttp.ClientError, OSError):
            return None, ""
