"""The flags that give a member its name, directory and addresses, for miniraft and etcd alike."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path


def member_flags(
    name: str,
    data: Path,
    client_url: str,
    peer_url: str,
    *,
    listen_peer_url: str = "",
    cluster: Mapping[str, str] | None = None,
) -> list[str]:
    """Returns the flags for a member's name, data directory and URLs.

    `cluster` has the initial members' peer URLs by name. `listen_peer_url` is for a member behind a relay.
    """
    flags = [
        f"--name={name}",
        f"--data-dir={data}",
        f"--listen-client-urls={client_url}",
        f"--advertise-client-urls={client_url}",
        f"--listen-peer-urls={listen_peer_url or peer_url}",
        f"--initial-advertise-peer-urls={peer_url}",
    ]
    if cluster:
        flags.append("--initial-cluster=" + ",".join(f"{member}={url}" for member, url in cluster.items()))
    return flags
