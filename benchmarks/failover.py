"""How long do writes pause when the leader is killed? `python -m benchmarks.failover`.

Each row kills the leader of one cluster again and again. It times the next acknowledged put at a random
survivor, and counts the elections that took more than one term. A relay before each peer port adds the delay.
A second table shows how long the watches and leases of a restarted member take to recover.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import statistics
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks import recovery
from benchmarks.clusters import READY_TIMEOUT_SECONDS, make_certificate
from benchmarks.environment import find_etcd, interrupt_on_signals, missing, print_progress, systems

if TYPE_CHECKING:
    from benchmarks.clusters import Cluster

_RESTARTS = 5
_SETTLE_SECONDS = (
    0.7,
    0.9,
)  # for a restarted member to connect to all; random, to vary the phase of the ticks


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_seconds: float) -> None:
    def write(data: bytes) -> None:
        if not writer.is_closing():
            writer.write(data)

    loop = asyncio.get_running_loop()
    with suppress(OSError):
        while data := await reader.read(65536):
            loop.call_later(delay_seconds, write, data)
    await asyncio.sleep(delay_seconds)
    writer.close()


async def _relay(
    port: int, delay_seconds: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    with closing(writer), suppress(OSError):
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(
            _copy(reader, far_writer, delay_seconds), _copy(far_reader, writer, delay_seconds)
        )


def _fail_over(cluster: Cluster, killed_followers: int) -> tuple[float, int]:
    """Returns the seconds and the terms that one failover takes."""
    revision = cluster.put(cluster.leader(), b"ready", b"", READY_TIMEOUT_SECONDS)
    for member in range(len(cluster.ports)):
        cluster.wait_for_revision(member, revision)
    time.sleep(random.uniform(*_SETTLE_SECONDS))
    term = int(cluster.status()["raftTerm"])
    seconds = cluster.failover_seconds(killed_followers)
    return seconds, int(cluster.status()["raftTerm"]) - term


async def measure(cluster: Cluster, delay_ms: int, kills: int, killed_followers: int) -> str:
    """Starts the cluster, and returns its row."""
    relays: list[asyncio.Task[None]] = []  # the event loop holds tasks only weakly

    def accept(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        relays.append(asyncio.create_task(_relay(port, delay_ms / 1000, reader, writer)))

    servers = [
        await asyncio.start_server(partial(accept, ports.peer), "127.0.0.1", 0) for ports in cluster.ports
    ]
    if delay_ms:
        cluster.advertised_ports = [server.sockets[0].getsockname()[1] for server in servers]
    await asyncio.to_thread(cluster.start)
    results = []
    for number in range(kills):
        if number % 10 == 0:
            print_progress(f"{cluster.name}: kill {number + 1} of {kills}")
        results.append(await asyncio.to_thread(_fail_over, cluster, killed_followers))
    for server in servers:
        server.close()
    times = [seconds for seconds, _ in results]
    split_count = sum(terms > 1 for _, terms in results)
    return (
        f"{cluster.name:9}{len(cluster.ports):7}{delay_ms:11}{statistics.median(times):11.3f}{max(times):12.3f}"
        f"{split_count:9} of {kills}"
    )


def print_recovery(clusters: list[Cluster], *, with_auth: bool) -> None:
    """Starts the clusters, restarts a member of each in turn, and prints the medians."""
    results: dict[str, list[recovery.Recovery]] = {cluster.name: [] for cluster in clusters}
    for cluster in clusters:
        print_progress(f"{cluster.name}: writing {recovery.REVISIONS:,} revisions")
        cluster.start()
        recovery.write_history(cluster)
        if with_auth:
            recovery.enable_authentication(cluster)
    for number, cluster in product(range(_RESTARTS), clusters):
        print_progress(f"{cluster.name}: restart {number + 1} of {_RESTARTS}")
        results[cluster.name].append(recovery.recover(cluster))
        recovery.wait_for_expiry(cluster)
    print(f"\n{'':9}serving, s  recovered, s  slowest, s  leases lost")
    for name, rounds in results.items():
        serving, recovered, lost = zip(*rounds, strict=True)
        medians = f"{statistics.median(serving):10.2f}{statistics.median(recovered):14.2f}"
        print(f"{name:9}{medians}{max(recovered):12.2f}{sum(lost):13}")


def main() -> None:
    """Runs the command."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.failover", description=__doc__)
    parser.add_argument(
        "--members", type=int, nargs="+", default=[3, 5], choices=[3, 5, 7], help="default 3 5"
    )
    parser.add_argument(
        "--delay-ms", type=int, nargs="+", default=[0, 25, 70], help="one way (default 0 25 70)"
    )
    parser.add_argument("--kills", type=int, default=20, help="for each row (default 20)")
    parser.add_argument(
        "--bare-majority", action="store_true", help="kill as many followers too as can be lost"
    )
    parser.add_argument("--auth", action="store_true", help="measure the recovery with authentication")
    parser.add_argument("--no-etcd", action="store_true", help="measure only miniraft")
    options = parser.parse_args()
    interrupt_on_signals()
    etcd = None if options.no_etcd else find_etcd()
    if problem := missing(etcd, alone=options.no_etcd, tools=False):
        raise SystemExit(problem)
    print(f"{'':9}members  delay, ms  median, s  slowest, s  several terms")
    with tempfile.TemporaryDirectory(prefix="benchmark-certificate-") as directory:
        certificate = make_certificate(Path(directory))
        for size, delay_ms in product(options.members, options.delay_ms):
            killed_followers = size // 2 - 1 if options.bare_majority else 0
            for make in systems(etcd, certificate, size=size).values():
                with make() as cluster:
                    print(
                        asyncio.run(measure(cluster, delay_ms, options.kills, killed_followers)), flush=True
                    )
        with ExitStack() as stack:
            clusters = [stack.enter_context(make()) for make in systems(etcd, certificate).values()]
            print_recovery(clusters, with_auth=options.auth)


if __name__ == "__main__":
    main()
