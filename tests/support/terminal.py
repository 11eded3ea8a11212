"""Runs programs in a pseudo-terminal and drives them like pexpect: wait for a text, type a line."""

import contextlib
import os
import select
import subprocess
import sys
import time

from tests.support.patience import PATIENCE_SECONDS

# Makes standard input the controlling terminal, so that Control-C works, then executes the program.
IN_TERMINAL = """
import fcntl, os, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execvp(sys.argv[1], sys.argv[1:])
"""


class Terminal:
    """One program in a pseudo-terminal; `text` is its output so far, with plain line feeds."""

    def __init__(self, *command, environment=None, directory=None):
        self._ours, theirs = os.openpty()
        self.command = command
        self.text = ""
        self._expected_up_to = 0
        self._raw = b""
        self.process = subprocess.Popen(
            [sys.executable, "-c", IN_TERMINAL, *command],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env=environment,
            cwd=directory,
            start_new_session=True,
        )
        os.close(theirs)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        os.close(self._ours)

    def expect(self, expected, seconds=PATIENCE_SECONDS):
        """Waits until `expected` appears after the previous match; returns the text between the two."""
        deadline = time.monotonic() + seconds
        while (found := self.text.find(expected, self._expected_up_to)) < 0:
            left = deadline - time.monotonic()
            if left <= 0 or not self._read(left):
                raise AssertionError(f"{self.command} did not show {expected!r} but:\n{self.text}")
        before = self.text[self._expected_up_to : found]
        self._expected_up_to = found + len(expected)
        return before

    def type(self, line):
        """Types a line and presses Enter."""
        os.write(self._ours, line.encode() + b"\n")

    def press(self, key):
        """Presses a key, such as Control-C (b"\\x03")."""
        os.write(self._ours, key)

    def finish(self, seconds=PATIENCE_SECONDS):
        """Reads to the end; returns the exit code."""
        deadline = time.monotonic() + seconds
        while self._read(max(0.0, deadline - time.monotonic())):
            pass
        return self.process.wait(max(0.1, deadline - time.monotonic()))

    def _read(self, seconds):
        """Reads the available output; returns False at its end or on timeout."""
        if not select.select([self._ours], [], [], seconds)[0]:
            return False
        data = b""
        with contextlib.suppress(OSError):  # EIO: the program has closed its terminal
            data = os.read(self._ours, 65536)
        self._raw += data
        self.text = self._raw.decode(errors="replace").replace("\r\n", "\n")
        return bool(data)
