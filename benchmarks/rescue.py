"""How long does `miniraft rescue` take, and how much memory? `python -m benchmarks.rescue`.

A real etcd writes a database of keys with one revision each, and keeps its whole log. That directory is
rescued as it is; then with only the last five files of its log, and with damage. Each run writes a
snapshot. Memory is what the process has allocated; pages of mapped files are cache, and are shown apart.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from random import Random

from benchmarks.clusters import spawn
from benchmarks.environment import find_etcd, interrupt_on_signals, missing, print_progress
from benchmarks.machine import process_seconds
from benchmarks.open import bytes_of, make_snapshot

_KEPT_SEGMENTS, _PAGE_BYTES, _DAMAGED_PAGES = 5, 4096, 100
_SAMPLE_SECONDS = 0.02
_VERDICTS = {0: "complete", 3: "may be incomplete"}


def measure(directory: Path) -> str:
    """Runs `miniraft rescue` on `directory`/source; returns its verdict, time and memory as table cells."""
    output, report = directory / "rescued.db", directory / "report"
    words = ["rescue", str(directory / "source"), f"--scratch-dir={directory}", f"--output={output}"]
    began, peak_bytes, mapped_bytes, cpu_seconds = time.monotonic(), 0, 0, 0.0
    with report.open("w") as file, spawn([sys.executable, "-m", "miniraft", *words], stdout=file) as process:
        while process.poll() is None:
            status = Path(f"/proc/{process.pid}/status").read_text()
            peak_bytes = max(peak_bytes, bytes_of("RssAnon", status))
            mapped_bytes = max(mapped_bytes, bytes_of("VmHWM", status))
            cpu_seconds = process_seconds(Path(f"/proc/{process.pid}/stat").read_text())
            time.sleep(_SAMPLE_SECONDS)
    if process.returncode not in _VERDICTS:
        raise subprocess.CalledProcessError(process.returncode, words)
    seconds = time.monotonic() - began
    print_progress(report.read_text()[:1500])
    output.unlink()
    memory = f"{peak_bytes / 1e6:.0f} MB | {mapped_bytes / 1e6:.0f} MB"
    return f"{_VERDICTS[process.returncode]} | {cpu_seconds:.0f} s | {seconds:.0f} s | {memory}"


def purge(data: Path) -> None:
    """Deletes all WAL segments but the last few, as etcd does by default."""
    for segment in sorted(data.glob("member/wal/*.wal"))[:-_KEPT_SEGMENTS]:
        segment.unlink()


def damage(data: Path) -> None:
    """Overwrites both meta pages of a member's database, and some random pages, with zeros."""
    file = data / "member" / "snap" / "db"
    with file.open("r+b") as database:
        for page in (0, 1, *Random(1).sample(range(file.stat().st_size // _PAGE_BYTES), _DAMAGED_PAGES)):
            database.seek(page * _PAGE_BYTES)
            database.write(bytes(_PAGE_BYTES))


def main() -> int:
    """Creates the input, measures `miniraft rescue`, prints a Markdown table, and returns the exit status."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--value-bytes", type=int, default=1000)
    arguments = parser.parse_args()
    etcd = find_etcd()
    if etcd is None:
        print_progress(missing(etcd, tools=False))
        return 1
    interrupt_on_signals()
    print("| directory | result | CPU time | wall time | peak memory | with mapped files |")
    print("|---" * 6 + "|")
    with tempfile.TemporaryDirectory(prefix="benchmark-rescue-") as name:
        directory = Path(name)
        snapshot, count = make_snapshot(
            etcd, directory, arguments.megabytes * 1_000_000, arguments.value_bytes
        )
        snapshot.unlink()
        print(f"| {count:,} keys, with the whole log | {measure(directory)} |", flush=True)
        purge(directory / "source")
        print(f"| with the last five files of the log | {measure(directory)} |", flush=True)
        damage(directory / "source")
        print(f"| and with both meta pages and {_DAMAGED_PAGES} others zeroed | {measure(directory)} |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
