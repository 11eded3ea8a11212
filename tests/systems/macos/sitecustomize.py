"""With this folder in PYTHONPATH, Python lacks what it lacks on macOS, and has F_FULLFSYNC.

Each sync adds a line, with the call and the file, to the file that SYNCS names.
"""

import fcntl
import os
import select
import socket
import sys
import time

for module, names in {
    os: "fdatasync posix_fallocate posix_fadvise eventfd eventfd_read pipe2 pidfd_open memfd_create splice"
    " copy_file_range sched_getaffinity O_TMPFILE O_DIRECT O_PATH",
    select: "epoll",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK TCP_QUICKACK SO_PEERCRED",
    time: "CLOCK_BOOTTIME",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
if hasattr(os, "process_cpu_count"):  # Python 3.13 has chosen the one for Linux already
    os.process_cpu_count = os.cpu_count

_fsync, _fcntl, fcntl.F_FULLFSYNC = os.fsync, fcntl.fcntl, 51


def _sync(call, descriptor):
    _fsync(descriptor)
    with open(os.environ["SYNCS"], "a") as record:  # noqa: PTH123
        record.write(f"{call} {os.readlink(f'/proc/self/fd/{descriptor}')}\n")  # noqa: PTH115


def _control(descriptor, command, *rest):
    return _sync("full", descriptor) if command == fcntl.F_FULLFSYNC else _fcntl(descriptor, command, *rest)


os.fsync, fcntl.fcntl = lambda descriptor: _sync("plain", descriptor), _control

# Only for miniraft: Python itself needs the true name to find its files.
actual, sys.platform = sys.platform, "darwin"
__import__("miniraft.common.system")
sys.platform = actual
