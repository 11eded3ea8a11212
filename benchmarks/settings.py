"""What a load needs in the cluster while it runs. Each yields the metadata that its calls have to send."""

from __future__ import annotations

import base64
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import TYPE_CHECKING

from benchmarks import objects

if TYPE_CHECKING:
    from collections.abc import Iterator

    from benchmarks.clusters import Cluster

LEASE = 1 << 40  # above those of the keep-alives
FIRST_SESSION = LEASE + 1
LISTED, LISTED_END, LISTED_KEYS = b"/listed/", b"/listed0", 20


@contextmanager
def nothing(_cluster: Cluster, _member: int) -> Iterator[dict[str, str]]:
    """Prepares nothing, and yields empty metadata."""
    yield {}


@contextmanager
def a_lease(cluster: Cluster, member: int) -> Iterator[dict[str, str]]:
    """Grants the lease with the id LEASE, and revokes it afterwards."""
    cluster.post(member, "/v3/lease/grant", {"ID": str(LEASE), "TTL": "3600"})
    try:
        yield {}
    finally:
        cluster.post(member, "/v3/lease/revoke", {"ID": str(LEASE)})


@contextmanager
def sessions(count: int, cluster: Cluster, member: int) -> Iterator[dict[str, str]]:
    """Grants `count` leases with ids from FIRST_SESSION on, and revokes them afterwards, with their keys."""

    def for_each(path: str, **body: str) -> None:
        leases = range(FIRST_SESSION, FIRST_SESSION + count)
        with ThreadPoolExecutor(16) as threads:
            list(
                threads.map(
                    lambda lease: cluster.post(member, path, {"ID": str(lease), **body}, 60.0), leases
                )
            )

    for_each("/v3/lease/grant", TTL="3600")
    try:
        yield {}
    finally:
        for_each("/v3/lease/revoke")


@contextmanager
def keys_to_list(cluster: Cluster, member: int) -> Iterator[dict[str, str]]:
    """Puts LISTED_KEYS keys with values of 512 bytes under the prefix LISTED."""
    for number in range(LISTED_KEYS):
        cluster.put(member, LISTED + b"%02d" % number, objects.value(number, 512))
    yield {}


@contextmanager
def a_user(cluster: Cluster, member: int) -> Iterator[dict[str, str]]:
    """Enables authentication, and yields the token of a user who may write all keys but is not root.

    Afterwards it disables authentication and deletes the users.
    """

    def post(path: str, token: str = "", **body: object) -> str:
        return str(cluster.post(member, f"/v3/auth/{path}", body, 60.0, token).get("token"))

    zero = base64.b64encode(b"\0").decode()
    for name in ("root", "writer"):
        post("user/add", name=name, password="secret")
        post("role/add", name=name)
        post("user/grant", user=name, role=name)
    post("role/grant", name="writer", perm={"permType": "READWRITE", "key": zero, "range_end": zero})
    post("enable")
    try:
        yield {"token": post("authenticate", name="writer", password="secret")}
    finally:
        post("disable", post("authenticate", name="root", password="secret"))
        for name in ("root", "writer"):
            post("user/delete", name=name)
            post("role/delete", role=name)
