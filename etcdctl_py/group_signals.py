"""Tells a signal to this process's whole group from one to this process alone. Not for Windows.

Ctrl-C, `timeout` and systemd signal `lock` and its command together, and many programs take a second signal
as an order to skip their cleanup. But `kill` reaches only `lock`, which must then pass the signal on. A
Python handler does not learn who has sent a signal. So another process in the group, the listener, blocks all
signals, and is asked which are pending.
"""

from __future__ import annotations

import signal
import subprocess
import sys
from contextlib import suppress

_PROGRAM = "import signal, sys; sys.stdin.read(); print(*map(int, signal.sigpending()))"
_ANSWER_SECONDS = 0.4  # less than the time between SIGKILL and the end of a lease with the default TTL


class GroupListener:
    """Notices which signals the process group gets. Call `close` at the end."""

    def __init__(self) -> None:
        self.process = _start()

    def take_signals(self) -> set[int]:
        """Returns the signals that the group has got since the last call; none if that is unknown."""
        asked, self.process = self.process, _start()
        answer = b""
        with asked, suppress(subprocess.TimeoutExpired):
            try:
                answer, _ = asked.communicate(timeout=_ANSWER_SECONDS)
            finally:
                asked.kill()
        return set(map(int, answer.split()))

    def close(self) -> None:
        """Ends the listener."""
        with self.process:
            self.process.kill()


def _start() -> subprocess.Popen[bytes]:
    earlier = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # a child inherits the mask
    try:
        return subprocess.Popen(
            [sys.executable, "-I", "-S", "-c", _PROGRAM],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, earlier)
