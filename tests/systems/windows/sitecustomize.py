"""With this folder in PYTHONPATH, Python lacks what it lacks on Windows, and what is not installed there."""

import functools
import os
import select
import signal
import socket
import sys
import time

socket.socketpair = functools.partial(socket.socketpair, socket.AF_UNIX)  # Windows has an emulation
for name in ("fcntl", "grp", "lmdb", "lz4", "pty", "pwd", "resource", "termios", "tty", "uvloop"):
    sys.modules[name] = None
for module, names in {
    os: "fchmod fdatasync fork getuid geteuid killpg pread pwrite statvfs"
    " O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK",
    select: "epoll poll POLLIN POLLOUT",
    signal: "SIGALRM SIGCONT SIGHUP SIGPIPE SIGSTOP SIGWINCH pthread_sigmask setitimer",
    socket: "AF_UNIX MSG_DONTWAIT SO_REUSEPORT",
    time: "CLOCK_BOOTTIME CLOCK_MONOTONIC clock_gettime",
}.items():
    for name in names.split():
        vars(module).pop(name, None)

# Only for miniraft: Python itself needs the true name to find its files.
actual, sys.platform = sys.platform, "win32"
__import__("miniraft.system")
sys.platform = actual
