"""Runs commands, and ends them when this process is told to end."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_CLEAN_UP_SECONDS = 5


class Commands:
    """Each command has a session of its own, so that under `nohup` a closed terminal reaches none of them."""

    def __init__(self) -> None:
        self._running: set[int] = set()
        self._received: int | None = None
        self._is_aborted = False

    def __enter__(self) -> Self:
        heeded = [number for number in _ENDING if signal.getsignal(number) is not signal.SIG_IGN]
        self._earlier = {number: signal.signal(number, self._pass_on) for number in heeded}
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._earlier.items():
            signal.signal(number, handler)

    @property
    def is_interrupted(self) -> bool:
        return self._received is not None

    def run(
        self,
        command: Sequence[str],
        environment: Mapping[str, str] | None = None,
        log: Path | None = None,
        timeout_seconds: float | None = None,
    ) -> int | None:
        """Returns the exit code, or None after a signal to this process."""
        with log.open("w") if log else contextlib.nullcontext() as output:
            try:
                process = subprocess.Popen(
                    command,
                    env=environment,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                )
            except OSError as error:
                print(f"cannot run {command[0]}: {error.strerror}", file=output or sys.stdout, flush=True)
                return 127
            self._running.add(process.pid)
            if self._received is not None:  # while it started
                _send(process.pid, self._received)
            try:
                process.wait(timeout_seconds)
            except subprocess.TimeoutExpired:
                _send(process.pid, signal.SIGKILL)
                process.wait()
                print(f"killed after {timeout_seconds:.0f} s", file=output or sys.stdout, flush=True)
            if self._is_aborted:  # make, for example, may have ended before its children
                _send(process.pid, signal.SIGKILL)
            self._running.remove(process.pid)
        return None if self.is_interrupted else process.returncode

    def abort(self) -> None:
        """Ends the commands as a signal would, and kills those that hang. Another thread may call it."""
        self._is_aborted = True
        self._pass_on(signal.SIGTERM, None)
        time.sleep(_CLEAN_UP_SECONDS)
        self._pass_on(signal.SIGKILL, None)

    def _pass_on(self, number: int, _frame: object) -> None:
        self._received = number
        for group in self._running.copy():
            _send(group, number)


def _send(group: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(group, number)
