"""What follows a failover: many TLS clients connect at once, to a member that is busy with others."""

from __future__ import annotations

import re
import subprocess
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.clusters import spawn
from benchmarks.loads import KEY, PUT, RANGE, VALUE, H2load, LoadError
from miniraft.pb.rpc_pb2 import PutRequest, RangeRequest

if TYPE_CHECKING:
    from benchmarks.clusters import Cluster

CLIENTS = 1000
_TIMEOUT_SECONDS = 120.0
_OTHERS = H2load(
    name="the other clients",
    connections=100,
    streams=10,
    path=PUT,
    message=PutRequest(key=KEY, value=VALUE).SerializeToString(),
)
_ARRIVING = H2load(
    name="the new clients",
    connections=CLIENTS,
    path=RANGE,
    message=RangeRequest(key=KEY).SerializeToString(),
    tls=True,
)


def reconnect_seconds(cluster: Cluster) -> float:
    """Connects many TLS clients at once to the busy leader; returns the seconds until each has done a get.

    Raises LoadError.
    """
    ports = cluster.ports[cluster.leader()]
    with tempfile.TemporaryDirectory() as busy, tempfile.TemporaryDirectory() as arriving:
        others = spawn(_OTHERS.command(ports, _TIMEOUT_SECONDS, Path(busy)), stdout=subprocess.PIPE)
        try:
            if not any(line.startswith(_OTHERS.begins) for line in others.stdout or ()):
                raise LoadError("h2load has ended before its load began")
            output = _output_of(["h2load", f"-n{CLIENTS}", *_ARRIVING.arguments(ports, Path(arriving))])
        finally:
            others.kill()
            others.communicate()
    cluster.compact()
    return seconds_in(output)


def _output_of(command: list[str]) -> str:
    process = spawn(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    try:
        return process.communicate(timeout=_TIMEOUT_SECONDS)[0]
    except subprocess.TimeoutExpired:
        raise LoadError(f"not all clients were answered after {_TIMEOUT_SECONDS:g} s") from None
    finally:
        process.kill()
        process.communicate()


def seconds_in(output: str) -> float:
    """Returns the duration of a run of h2load. Raises LoadError unless every client got the value."""
    took = re.search(r"finished in ([\d.]+)(ms|s),", output)
    data = re.search(r"\((\d+)\) data", output)  # a gRPC error is a success to h2load, but has no data
    if not (took and data and f" {CLIENTS} succeeded" in output and int(data[1]) >= CLIENTS * len(VALUE)):
        raise LoadError(f"not all clients were answered:\n{output[-2000:]}")
    return float(took[1]) / (1000 if took[2] == "ms" else 1)
