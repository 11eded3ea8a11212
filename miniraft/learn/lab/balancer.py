"""The load balancer in front of the API servers: HAProxy, or `miniraft gateway` where that is missing."""

from __future__ import annotations

import csv
from typing import TYPE_CHECKING

from miniraft.common.child_python import module_command
from miniraft.local.layout import HOST

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from miniraft.learn.lab.node import Node
    from miniraft.learn.lab.settings import LabSettings

_CONFIGURATION = """\
# Written at each start of the cluster.
global
    maxconn 1000
    nbthread 1
    log stdout format raw local0

defaults
    timeout connect 5s
    timeout client 1h  # watches are silent for long
    timeout server 1h
    timeout check 5s

# TLS is passed through, because the API server needs the client's certificate.
listen apiservers
    bind {host}:{port}
    mode tcp
    log global
    option tcplog
    balance roundrobin
    # A connection that one API server refuses goes to the next.
    retries {nodes}
    option redispatch 1
    option httpchk GET /readyz
    default-server check check-ssl verify required ca-file {ca} inter 2s fall 2 rise 1
{servers}

listen statistics
    bind {host}:{statistics_port}
    mode http
    stats uri /
    stats refresh 2s
"""


def haproxy_command(program: Path, settings: LabSettings, nodes: Sequence[Node]) -> list[str]:
    """Writes HAProxy's configuration and returns its command line. Raises OSError."""
    file = settings.directory / "haproxy.cfg"
    file.write_text(
        _CONFIGURATION.format(
            host=HOST,
            port=settings.port,
            nodes=len(nodes),
            ca=(nodes[0].pki / "ca.crt").relative_to(settings.directory),  # needs no quoting
            servers="\n".join(f"    server {node.name} {HOST}:{node.port}" for node in nodes),
            statistics_port=settings.statistics_port(len(nodes)),
        )
    )
    return [str(program), "-db", "-C", str(settings.directory), "-f", file.name]


def gateway_command(settings: LabSettings, nodes: Sequence[Node]) -> list[str]:
    """Returns the command line of `miniraft gateway` as the load balancer.

    It has no health checks, and skips only the API servers that refuse a connection.
    """
    endpoints = ",".join(f"{HOST}:{node.port}" for node in nodes)
    flags = (f"--listen-addr={HOST}:{settings.port}", f"--endpoints={endpoints}", "--retry-delay=1s")
    return module_command("miniraft", "gateway", "start", *flags)


def in_rotation(statistics: str) -> set[str]:
    """Returns the nodes to which HAProxy sends new connections, from its statistics as CSV."""
    rows = csv.DictReader(statistics.splitlines(), restval="")
    servers = (row for row in rows if row.get("svname", "").startswith("node"))
    return {row["svname"] for row in servers if row.get("status", "").startswith("UP")}
