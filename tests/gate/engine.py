"""Ends a run whose Docker engine has stopped answering. Each test would otherwise wait for its own timeout.

`python3 -m tests.gate.engine COMMAND...` does the same for one command. It needs only the standard library,
so that it can guard the preparation too.
"""

import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from tests.gate.commands import Commands

# Together with the pause that `Commands.abort` allows, these stay below a minute.
_SILENCE_SECONDS, _PAUSE_SECONDS = 40, 5


def answers(timeout_seconds: float) -> bool:
    try:
        done = subprocess.run(["docker", "ps", "--quiet"], capture_output=True, timeout=timeout_seconds)
    except (OSError, subprocess.TimeoutExpired):
        return False
    return done.returncode == 0


@contextmanager
def watching(end_run: Callable[[], None]) -> Iterator[None]:
    """Says so and calls `end_run` if the engine gives no answer for a while, or only errors."""
    is_over = threading.Event()

    def watch() -> None:
        answered_at = time.monotonic()
        while not is_over.wait(_PAUSE_SECONDS):
            if answers(_SILENCE_SECONDS):
                answered_at = time.monotonic()
            elif time.monotonic() - answered_at >= _SILENCE_SECONDS and not is_over.is_set():
                print(
                    f"\nThe Docker engine has not answered `docker ps` for {_SILENCE_SECONDS} seconds, so "
                    "the run ends. No test is to blame. Restart the engine, and run the tests again.",
                    flush=True,
                )
                end_run()
                return

    # The end of the run does not wait for this thread, which may be waiting for the engine.
    threading.Thread(target=watch, daemon=True).start()
    try:
        yield
    finally:
        is_over.set()


def main(command: Sequence[str]) -> int:
    with Commands() as commands, watching(commands.abort):
        code = commands.run(command)
    return 1 if code is None else code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
