"""Starts member processes by forking, to avoid Python's startup time.

A new interpreter needs half a second of processor time until it serves; a fork with the code already loaded
needs 40 ms. From `__main__` on, both run the same code. Tests of startup itself do not use this.
"""

import atexit
import functools
import signal
import subprocess
import sys
import time
from pathlib import Path

from miniraft.cluster.fork_server import ForkServer

MINIRAFT = (sys.executable, "-m", "miniraft")


def start(command, log, environment):
    """Starts a member that writes to an open log file. Returns a Popen, or an object that acts like one."""
    if tuple(command[:3]) == MINIRAFT:
        return _ForkedMember(command[3:], log.name)
    return subprocess.Popen(command, stdout=log, stderr=log, env=environment)


def fork_server(program="miniraft"):
    """Returns this process's fork server. It exits with this process, and so do its members."""
    return _fork_server_in(Path.cwd(), program)


@functools.cache
def _fork_server_in(_folder, program):
    """One for each working directory, because members inherit the fork server's."""
    server = ForkServer(program)
    atexit.register(server.close)
    return server


class _ForkedMember:
    def __init__(self, flags, log_file):
        self._server = fork_server()  # kept, because concurrent first calls may create two servers
        self.pid = self._server.start(flags, log_file)

    @property
    def returncode(self):
        return self._server.exit_code(self.pid)

    def poll(self):
        return self.returncode

    def wait(self, timeout=None):
        deadline = None if timeout is None else time.monotonic() + timeout
        while (code := self.poll()) is None:
            if deadline is not None and time.monotonic() > deadline:
                raise subprocess.TimeoutExpired("miniraft", timeout)
            time.sleep(0.005)
        return code

    def send_signal(self, number):
        self._server.send(self.pid, number)

    def kill(self):
        self.send_signal(signal.SIGKILL)

    def terminate(self):
        self.send_signal(signal.SIGTERM)
