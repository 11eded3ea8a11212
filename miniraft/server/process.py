"""Process information from the operating system, for metrics and error messages; notifies systemd."""

from __future__ import annotations

import contextlib
import errno
import os
import resource
import socket
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from miniraft.api.metrics.families import counter, gauge
from miniraft.common import system
from miniraft.common.advice import Advice, Fix, Setting
from miniraft.common.background import Failures
from miniraft.common.redaction import without_secrets

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.api.metrics.families import Metric

_OWN_PROCESS = Path("/proc/self")


class Repairs:
    """What this process has repaired. Each repair begins a new run of the member, with new counters."""

    keyspace_replaced_unix_seconds = 0.0


def process_metrics(started_unix_seconds: float) -> Iterable[Metric]:
    """Yields CPU time, memory, file descriptors and traffic under the names of Go programs, and restarts."""
    usage = resource.getrusage(resource.RUSAGE_SELF)
    file_limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    space, _ = resource.getrlimit(resource.RLIMIT_AS)
    yield counter("process_cpu_seconds_total", "CPU time used.", usage.ru_utime + usage.ru_stime)
    yield gauge("process_start_time_seconds", "Unix time of the start.", started_unix_seconds)
    yield counter(
        "miniraft_task_restarts_total",
        "Background tasks that were started again after an unexpected error.",
        Failures.restart_count,
    )
    yield gauge(
        "miniraft_keyspace_replaced_time_seconds",
        "Unix time at which this process last replaced its keyspace with another member's; 0 if it has not.",
        Repairs.keyspace_replaced_unix_seconds,
    )
    yield gauge("process_max_fds", "File descriptors allowed.", file_limit)
    yield gauge("os_fd_limit", "File descriptors allowed.", file_limit)
    yield gauge(
        "process_virtual_memory_max_bytes",
        "Address space allowed.",
        2.0**64 if space == resource.RLIM_INFINITY else space,
    )
    # Only Linux has these files, and a sandbox such as gVisor may lack any of them, or some of their lines.
    with contextlib.suppress(OSError):
        open_files = len(os.listdir(_OWN_PROCESS / "fd"))  # noqa: PTH208 (names are enough)
        yield gauge("process_open_fds", "File descriptors in use.", open_files)
        yield gauge("os_fd_used", "File descriptors in use.", open_files)
    with contextlib.suppress(OSError, ValueError):
        page_counts = (_OWN_PROCESS / "statm").read_text().split()[:2]
        virtual, resident = (int(pages) * resource.getpagesize() for pages in page_counts)
        yield gauge("process_virtual_memory_bytes", "Address space in use.", virtual)
        yield gauge("process_resident_memory_bytes", "Memory in use.", resident)
    with contextlib.suppress(OSError, ValueError, KeyError):
        received, sent = _network_bytes((_OWN_PROCESS / "net/netstat").read_text())
        yield counter("process_network_receive_bytes_total", "Bytes received by the host.", received)
        yield counter("process_network_transmit_bytes_total", "Bytes sent by the host.", sent)


def process_variables() -> dict[str, Any]:
    """Returns the variables that /debug/vars shows, also to clients without a login."""
    return {
        "cmdline": without_secrets(sys.argv),
        "file_descriptor_limit": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        "memstats": {"MaxResidentBytes": system.max_resident_bytes()},
    }


def _network_bytes(text: str) -> tuple[int, int]:
    """Returns the bytes received and sent in this network namespace. Raises ValueError, KeyError."""
    names, values = (line.split() for line in text.splitlines() if line.startswith("IpExt:"))
    counters = dict(zip(names, values, strict=True))
    return int(counters["InOctets"]), int(counters["OutOctets"])


def explain_bind_error(url: str, flag: str, error: OSError) -> str:
    """Returns why binding to `url` failed, and what to do."""
    parts = urlsplit(url)
    port = parts.port or 0
    failed, correct = f"cannot listen on {url}: ", Setting(flag, "; correct {}")
    if error.errno == errno.EADDRINUSE:
        holder = port_holder(port)
        cause = f"cannot listen on {url}: port {port} is in use{f' by {holder}' if holder else ''}"
        return Advice(
            cause, Fix("; "), "stop that process", Setting(flag, ", or choose another port with {}")
        )
    if error.errno == errno.EADDRNOTAVAIL:
        return Advice(failed, f"no interface has the address {parts.hostname}", correct)
    if error.errno == errno.EACCES:
        return Advice(failed, "ports below 1024 need privileges", Setting(flag, "; choose another with {}"))
    return Advice(failed, error.strerror or str(error), correct)


def port_holder(port: int) -> str:
    """Returns `name (pid N)` of the process that listens on a TCP port, or an empty string if unknown."""
    inodes = _listening_inodes(port)
    if not inodes:
        return ""
    for directory in Path("/proc").iterdir():
        if not directory.name.isdigit():
            continue
        with contextlib.suppress(OSError):  # the process has ended, or belongs to another user
            for descriptor in (directory / "fd").iterdir():
                with contextlib.suppress(FileNotFoundError):  # closed in the meantime
                    if str(descriptor.readlink()) in inodes:
                        return f"{(directory / 'comm').read_text().strip()} (pid {directory.name})"
    return ""


def _listening_inodes(port: int) -> set[str]:
    """Returns the sockets that listen on a port, as `socket:[inode]` like in /proc/<pid>/fd."""
    found: set[str] = set()
    for table in ("/proc/net/tcp", "/proc/net/tcp6"):
        try:
            lines = Path(table).read_text().splitlines()[1:]
        except OSError:
            continue
        for line in lines:
            fields = line.split()
            listening = fields[3] == "0A"
            if listening and int(fields[1].rpartition(":")[2], 16) == port:
                found.add(f"socket:[{fields[9]}]")
    return found


def notify_systemd(state: str) -> None:
    """Sends `state` (READY=1, STOPPING=1, ...) to systemd if it started the process. Never raises."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address or address[0] not in "/@":
        return
    if address[0] == "@":  # an abstract socket
        address = "\0" + address[1:]
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
        connection.sendto(state.encode(), address)
