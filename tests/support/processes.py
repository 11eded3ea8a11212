"""Starts the tests' servers through the fork server of `miniraft.local`, so that none outlives the tests.

That also saves Python's startup time. A new interpreter needs half a second of CPU time until it
serves; a fork with the code already loaded needs 40 ms. From `__main__` on, both run the same code. Tests of
startup itself do not use this.
"""

import atexit
import functools
import os
import signal
import subprocess
import threading
import time
from pathlib import Path

from miniraft.local.fork_server import MINIRAFT, ForkServer

_first_call = threading.Lock()


def launch(command, log_file, **variables):
    """Starts a program with only these of etcd's variables, and appends its output to a file. See `start`."""
    environment = {key: value for key, value in os.environ.items() if not key.startswith("ETCD")}
    is_forked = tuple(command[:3]) == MINIRAFT and not variables
    return _Child(command, log_file, None if is_forked else environment | variables)


def start(command, log, environment):
    """Starts a program that writes to an open log file. Returns an object that acts like a Popen."""
    is_forked = tuple(command[:3]) == MINIRAFT
    return _Child(
        command, log.name, None if is_forked else os.environ if environment is None else environment
    )


def fork_server():
    """Returns this process's fork server. It exits with this process, and so do its children."""
    with _first_call:  # threads start servers at the same time
        return _fork_server_in(Path.cwd())


@functools.cache
def _fork_server_in(_directory):
    """One for each working directory, because children inherit the fork server's."""
    server = ForkServer()
    atexit.register(server.close)
    return server


class _Child:
    def __init__(self, command, log_file, environment):
        self._server = fork_server()
        self._name = command[0]
        self.pid = self._server.start(command, log_file, environment)

    @property
    def returncode(self):
        return self._server.exit_code(self.pid)

    def poll(self):
        return self.returncode

    def wait(self, timeout=None):
        deadline = None if timeout is None else time.monotonic() + timeout
        while (code := self.poll()) is None:
            if deadline is not None and time.monotonic() > deadline:
                raise subprocess.TimeoutExpired(self._name, timeout)
            time.sleep(0.005)
        return code

    def send_signal(self, number):
        self._server.send(self.pid, number)

    def kill(self):
        self.send_signal(signal.SIGKILL)

    def terminate(self):
        self.send_signal(signal.SIGTERM)
