"""One instance of a program, with either system. It answers each line of its input with a line of JSON."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import os
import statistics
import sys
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from miniraft.client import Client
    from miniraft.embed import EmbeddedEtcd

IN_FLIGHT = 50
VALUE = b"x" * 100
TUNING = {"appendEntriesUseBatch": False, "autoTickPeriod": 0.005}
_PROBE_SECONDS = 0.01  # between two new writes, until one is acknowledged
_keys = (f"key-{number % 1000}" for number in itertools.count())


class Embedded:
    """miniraft, with the blocking client for one write at a time and with asyncio for many."""

    def __init__(self, directory: Path, name: str, members: dict[str, str]) -> None:
        self._directory, self._name, self._members = directory, name, members
        self._etcd: EmbeddedEtcd[Client] = self._make()
        self._etcd.start()

    def _make(self) -> EmbeddedEtcd:
        from miniraft.embed import EmbeddedEtcd

        return EmbeddedEtcd(
            self._directory, name=self._name, members=self._members, secret=os.environ["SECRET"]
        )

    def leads(self) -> bool:
        """Whether this instance's member is the leader."""
        status = self._etcd.client.maintenance.status()
        return status.leader == status.member_id

    def write(self) -> None:
        """Puts one key, and waits until the write is acknowledged."""
        self._etcd.client.within(60).idempotent().put(next(_keys), VALUE)

    def count_writes(self, seconds: float) -> int:
        """Returns how many writes were acknowledged in this time, with IN_FLIGHT at once."""

        async def run() -> int:
            async with self._make() as etcd:
                await etcd.client.put(next(_keys), VALUE)  # connects
                count, end = 0, time.monotonic() + seconds

                async def keep_writing() -> None:
                    nonlocal count
                    while time.monotonic() < end:
                        await etcd.client.put(next(_keys), VALUE)
                        count += time.monotonic() < end

                await asyncio.gather(*(keep_writing() for _ in range(IN_FLIGHT)))
                return count

        return asyncio.run(run())

    def first_write(self) -> float:
        """Starts a put every _PROBE_SECONDS until one succeeds; returns that moment's monotonic time."""
        from miniraft.client import EtcdError

        async def run() -> float:
            async with self._make() as etcd:
                times: list[float] = []

                async def probe() -> None:
                    with contextlib.suppress(EtcdError):
                        await etcd.client.put(next(_keys), VALUE)
                        times.append(time.monotonic())

                async with asyncio.TaskGroup() as probes:
                    while not times:
                        probes.create_task(probe())
                        await asyncio.sleep(_PROBE_SECONDS)
                return times[0]

        return asyncio.run(run())


class SyncObj:
    """PySyncObj's replicated dictionary, with its journal on. The methods are those of `Embedded`."""

    def __init__(self, directory: Path, name: str, members: dict[str, str], options: dict[str, Any]) -> None:
        import pysyncobj
        from pysyncobj.batteries import ReplDict

        directory.mkdir(exist_ok=True)
        files = {"journalFile": str(directory / "journal"), "fullDumpFile": str(directory / "dump")}
        others = [address for other, address in members.items() if other != name]
        self._pairs = ReplDict()
        self._node = pysyncobj.SyncObj(
            members[name], others, pysyncobj.SyncObjConf(**files, **options), consumers=[self._pairs]
        )

    def leads(self) -> bool:
        """See `Embedded`."""
        status = self._node.getStatus()
        return bool(status["leader"] == status["self"])

    def write(self) -> None:
        """See `Embedded`."""
        self._pairs.set(next(_keys), VALUE, sync=True, timeout=60)

    def count_writes(self, seconds: float) -> int:
        """See `Embedded`."""
        count, end, finished = 0, time.monotonic() + seconds, threading.Semaphore(0)

        def acknowledged(_result: object, error: int) -> None:
            nonlocal count
            if time.monotonic() < end:
                count += not error
                self._pairs.set(f"key-{count % 1000}", VALUE, callback=acknowledged)
            else:
                finished.release()

        for number in range(IN_FLIGHT):
            self._pairs.set(f"key-{number}", VALUE, callback=acknowledged)
        for _ in range(IN_FLIGHT):
            finished.acquire(timeout=max(0, end + 5 - time.monotonic()))
        return count

    def first_write(self) -> float:
        """See `Embedded`."""
        times: list[float] = []

        def acknowledged(_result: object, error: int) -> None:
            if not error:
                times.append(time.monotonic())

        while not times:
            self._pairs.set(next(_keys), VALUE, callback=acknowledged)
            time.sleep(_PROBE_SECONDS)
        return times[0]


def latency(system: Embedded | SyncObj, seconds: float) -> float:
    """Returns the median time of writes that follow one another."""
    times, end = [], time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        system.write()
        times.append(time.monotonic() - began)
    return statistics.median(times)


def main(kind: str, directory: Path, name: str, members: dict[str, str]) -> None:
    """Starts the system `kind` and prints the seconds that took, then answers method calls from stdin."""
    began = time.monotonic()
    system: Embedded | SyncObj
    if kind == "miniraft":
        system = Embedded(directory, name, members)
    else:
        system = SyncObj(directory, name, members, TUNING if kind.endswith("tuned") else {})
    print(time.monotonic() - began, flush=True)
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        answer = latency(system, *arguments) if method == "latency" else getattr(system, method)(*arguments)
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3], json.loads(sys.argv[4]))
