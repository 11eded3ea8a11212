"""Prints how many workers `make test` starts: one for each CPU, up to four, if the memory suffices."""

import os
from contextlib import suppress
from pathlib import Path

_MAX_WORKERS = 4  # each has to collect all tests
_WORKER_BYTES = 800 << 20  # with the members that it starts, and its share of the type checker
_CONTAINER_LIMITS = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")


def worker_count(limit_files=_CONTAINER_LIMITS) -> int:
    memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    for file in limit_files:
        with suppress(OSError, ValueError):  # without a limit, the file says "max"
            memory_bytes = min(memory_bytes, int(Path(file).read_text()))
    return max(1, min(_MAX_WORKERS, os.cpu_count() or 1, memory_bytes // _WORKER_BYTES))


if __name__ == "__main__":
    print(worker_count())
