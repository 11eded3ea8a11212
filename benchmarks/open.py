"""How long does `miniraft open` take, and how much memory? `python -m benchmarks.open`.

A real etcd writes the inputs: a snapshot of keys with one revision each, and a log of single puts on 10,000
keys, which is replayed from its beginning and compared with that etcd's database. Time runs until the command
serves. Memory is what the process has allocated; pages of mapped files are cache, and are shown apart.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING

from benchmarks.clusters import spawn
from benchmarks.environment import find_etcd, interrupt_on_signals, missing, print_progress
from benchmarks.machine import process_seconds
from miniraft.client import AsyncClient, Client, put
from miniraft.testing.flags import member_flags
from miniraft.testing.resources import HeldPorts

if TYPE_CHECKING:
    from collections.abc import Iterator

_WRITERS, _LOG_KEYS = 64, 10_000
_TXN_BYTES, _TXN_PUTS = 1_000_000, 128
_ENTRY_BYTES = 100  # of the log, besides the value
_SAMPLE_SECONDS = 0.02


@contextmanager
def running_etcd(etcd: Path, data: Path) -> Iterator[str]:
    """Runs a single etcd member that keeps its whole log, and yields its client URL."""
    with closing(HeldPorts(2)) as ports:
        client, peer = (f"http://127.0.0.1:{port}" for port in ports.numbers)
    flags = ["--unsafe-no-fsync", "--max-wals=0", f"--quota-backend-bytes={8 << 30}"]
    flags += member_flags("default", data, client, peer, cluster={"default": peer})
    with spawn([str(etcd), *flags], stderr=subprocess.DEVNULL) as process:
        try:
            yield client
        finally:
            process.terminate()


def make_snapshot(etcd: Path, directory: Path, size_bytes: int, value_bytes: int) -> tuple[Path, int]:
    """Returns a snapshot of at least that size, and its number of keys."""
    value, file, count = Random(1).randbytes(value_bytes), directory / "snapshot.db", 0
    at_once = max(1, min(_TXN_PUTS, _TXN_BYTES // value_bytes))
    with running_etcd(etcd, directory / "source") as url, Client(url, timeout=120) as client:
        while client.maintenance.status().db_size < size_bytes:
            client.transaction(
                then=[put(f"/registry/{count + number:09}", value) for number in range(at_once)]
            )
            count += at_once
        with file.open("wb") as output, client.maintenance.snapshot() as chunks:
            output.writelines(chunks)
    return file, count


def make_log(etcd: Path, directory: Path, size_bytes: int, value_bytes: int) -> tuple[Path, int]:
    """Has etcd write a log of about `size_bytes`; returns its data directory and the number of puts."""
    value, count = Random(1).randbytes(value_bytes), size_bytes // (value_bytes + _ENTRY_BYTES)
    numbers = iter(range(count))

    async def write(client: AsyncClient) -> None:
        for number in numbers:
            await client.put(f"/registry/{number % _LOG_KEYS:09}", value)

    async def write_all(url: str) -> None:
        async with AsyncClient(url, timeout=120) as client:
            await asyncio.gather(*(write(client) for _ in range(_WRITERS)))

    with running_etcd(etcd, directory / "member") as url:
        asyncio.run(write_all(url))
    return directory / "member", count


def measure(directory: Path, *words: str) -> str:
    """Runs `miniraft open` with `words` until it serves; returns its time and memory as Markdown cells."""
    command = [sys.executable, "-m", "miniraft", "open", "--listen-client-urls=http://127.0.0.1:0"]
    began, lines, peak_bytes = time.monotonic(), list[str](), 0
    with spawn([*command, f"--scratch-dir={directory}", *words], stdout=subprocess.PIPE) as process:
        output = process.stdout or ()
        reader = threading.Thread(target=lambda: lines.extend(output), daemon=True)
        reader.start()
        try:
            while not lines:
                status = Path(f"/proc/{process.pid}/status").read_text()
                if process.poll() is not None:
                    raise RuntimeError("miniraft open has failed")
                peak_bytes = max(peak_bytes, bytes_of("RssAnon", status))
                time.sleep(_SAMPLE_SECONDS)
            seconds = time.monotonic() - began
            cpu_seconds = process_seconds(Path(f"/proc/{process.pid}/stat").read_text())
        finally:
            process.terminate()
        reader.join()
    print_progress("".join(lines))
    mapped_bytes = bytes_of("VmHWM", status)
    memory = f"{peak_bytes / 1e6:.0f} MB | {mapped_bytes / 1e6:.0f} MB"
    return f"{cpu_seconds:.1f} s | {seconds:.1f} s | {memory}"


def bytes_of(name: str, status: str) -> int:
    """Returns the field `name` of the text of /proc/PID/status in bytes; 0 if it is missing."""
    found = re.search(rf"{name}:\s+(\d+) kB", status)
    return int(found[1]) << 10 if found else 0


def main() -> int:
    """Creates the inputs, measures `miniraft open`, prints a Markdown table, and returns the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--snapshot-megabytes", type=int, default=1000)
    parser.add_argument("--log-megabytes", type=int, default=300)
    parser.add_argument("--value-bytes", type=int, nargs="+", default=[1000, 100_000])
    arguments = parser.parse_args()
    etcd = find_etcd()
    if etcd is None:
        print_progress(missing(etcd, tools=False))
        return 1
    interrupt_on_signals()
    rows = [
        "| input | values | CPU time | wall time | peak memory | with mapped files |",
        "|---" * 6 + "|",
    ]
    cases = (
        (make_snapshot, arguments.snapshot_megabytes, "snapshot of {} MB, {:,} keys", ()),
        (make_log, arguments.log_megabytes, "log of {} MB, {:,} puts", ("--log",)),
    )
    for make, megabytes, name, flags in cases:
        for value_bytes in arguments.value_bytes if megabytes else ():
            with tempfile.TemporaryDirectory(prefix="benchmark-open-") as directory:
                print_progress(f"etcd writes {megabytes} MB in values of {value_bytes} bytes")
                path, count = make(etcd, Path(directory), megabytes * 1_000_000, value_bytes)
                cells = measure(Path(directory), *flags, str(path))
            rows.append(f"| {name.format(megabytes, count)} | {value_bytes:,} bytes | {cells} |")
    print("\n".join(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
