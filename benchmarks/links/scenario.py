"""What one system does on one kind of link: bulk writes, then a follower's catch-up, with small reads."""

from __future__ import annotations

import math
import os
import statistics
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.clusters import READY_TIMEOUT_SECONDS, spawn
from benchmarks.links.network import HOSTS, Shape, client_address, peer_address
from miniraft.client import Client, EtcdError
from miniraft.testing.flags import member_flags

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from benchmarks.links.network import Network

CATCH_UP_LIMIT_SECONDS = 10.0
_VALUE_BYTES = 1_400_000
_MISSED_SECONDS = 2  # a follower misses as much as the link carries in this time
_MISSED_VALUE_BYTES = 250_000
_PAUSE_SECONDS = 0.02


class Outcome(NamedTuple):
    """The results of one run. Latencies are means, so that a single stalled read counts."""

    elections: int
    failures: int
    written_mbit_per_second: float
    leader_read_ms: float
    follower_read_ms: float
    catch_up_read_ms: float
    catch_up_seconds: float  # infinite beyond the limit


@dataclass
class _Requests:
    seconds: list[float] = field(default_factory=list)  # of those that succeeded
    errors: list[EtcdError] = field(default_factory=list)

    @property
    def mean_ms(self) -> float:
        return 1000 * statistics.mean(self.seconds) if self.seconds else math.inf


@contextmanager
def _repeating(request: Callable[[], object], threads: int = 1) -> Iterator[_Requests]:
    """Repeats a request in the background, and waits for the last ones at the end."""
    requests = _Requests()
    stopped = threading.Event()

    def repeat() -> None:
        while not stopped.wait(_PAUSE_SECONDS):
            began = time.monotonic()
            try:
                request()
            except EtcdError as error:
                requests.errors.append(error)
            else:
                requests.seconds.append(time.monotonic() - began)

    with ThreadPoolExecutor(threads) as pool:
        running = [pool.submit(repeat) for _ in range(threads)]
        try:
            yield requests
        finally:
            stopped.set()
        for thread in running:
            thread.result()


class _Member:
    def __init__(self, host: int, command: Sequence[str], directory: Path, resources: ExitStack) -> None:
        name = f"m{host}"
        url = f"http://{client_address(host)}:2379"
        peers = {f"m{other}": f"http://{peer_address(other)}:2380" for other in HOSTS}
        self._command = [*command, *member_flags(name, directory / name, url, peers[name], cluster=peers)]
        self.client = resources.enter_context(Client(url))
        self.start()
        resources.callback(self.kill)

    def start(self) -> None:
        self._process = spawn(self._command, stderr=subprocess.DEVNULL)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def read(self) -> None:
        self.client.get("small")

    def leads(self) -> bool:
        status = self.client.maintenance.status()
        return status.leader == status.member_id

    def seconds_until_current(self, limit_seconds: float) -> float:
        """Returns the time until the member answers a linearizable read, or infinity."""
        began = time.monotonic()
        while (left := began + limit_seconds - time.monotonic()) > 0:
            with suppress(EtcdError):
                self.client.within(min(left, 1.0), wait_for_ready=False).get("small")
                return time.monotonic() - began
            time.sleep(_PAUSE_SECONDS)
        return math.inf


def measure(command: Sequence[str], network: Network, shape: Shape, load_seconds: float) -> Outcome:
    """Starts a cluster on links of this shape, and measures bulk writes, reads and a follower's catch-up.

    The members have default flags. Raises TimeoutError if the cluster does not start.
    """
    network.shape(Shape(round_trip_ms=shape.round_trip_ms))  # TCP remembers the shortest round trip
    with tempfile.TemporaryDirectory(prefix="benchmark-links-") as directory, ExitStack() as resources:
        members = [_Member(host, [*network.on(host), *command], Path(directory), resources) for host in HOSTS]
        if any(member.seconds_until_current(READY_TIMEOUT_SECONDS) == math.inf for member in members):
            raise TimeoutError(f"the cluster of `{' '.join(command)}` does not start")
        late, follower, leader = sorted(members, key=_Member.leads)
        first_term = leader.client.maintenance.status().term

        network.shape(shape)
        value = os.urandom(_VALUE_BYTES)
        writers = min(math.ceil(shape.mbit_per_second / 5), 8)
        began = time.monotonic()
        with (
            _repeating(leader.read) as leader_reads,
            _repeating(follower.read) as follower_reads,
            _repeating(lambda: leader.client.put("large", value), writers) as writes,
        ):
            time.sleep(load_seconds)
        written_mbit_per_second = len(writes.seconds) * _VALUE_BYTES * 8e-6 / (time.monotonic() - began)

        network.shape(Shape())
        late.seconds_until_current(READY_TIMEOUT_SECONDS)
        late.kill()
        patient = leader.client.within(READY_TIMEOUT_SECONDS).idempotent()
        for _ in range(round(shape.mbit_per_second * 1e6 / 8 * _MISSED_SECONDS / _MISSED_VALUE_BYTES)):
            patient.put("large", value[:_MISSED_VALUE_BYTES])
        network.shape(shape)
        with _repeating(leader.read) as catch_up_reads:
            late.start()
            catch_up_seconds = late.seconds_until_current(CATCH_UP_LIMIT_SECONDS)

        return Outcome(
            leader.client.maintenance.status().term - first_term,
            sum(len(load.errors) for load in (leader_reads, follower_reads, writes, catch_up_reads)),
            written_mbit_per_second,
            leader_reads.mean_ms,
            follower_reads.mean_ms,
            catch_up_reads.mean_ms,
            catch_up_seconds,
        )
