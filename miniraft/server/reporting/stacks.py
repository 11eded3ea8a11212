"""On SIGQUIT, prints where each thread and asyncio task is, and exits, as etcd does.

It takes two handlers. That of `faulthandler` is written in C, so it prints the threads even if the event loop
is blocked. It then passes the signal on to ours, which Python runs as soon as the main thread can be
interrupted.

If the member's main thread is in a call that cannot be interrupted, such as a read from a disk that hangs, it
prints only the threads, and exits once that call has returned. An embedded member ignores the signal.
"""

from __future__ import annotations

import faulthandler
import os
import signal
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

_EXIT_CODE = 2  # that of a Go program
_STDERR = 2


def print_stacks_on_sigquit() -> None:
    """Installs the handlers. Only for the main thread of a member's own process."""
    if sys.stderr is None:  # it was closed, so its descriptor may soon be that of a data file
        return
    signal.signal(signal.SIGQUIT, _print_tasks_and_exit)
    faulthandler.register(signal.SIGQUIT, _STDERR, all_threads=True, chain=True)
    # If a blocked system call went on after the signal, Python would run our handler only after that call.
    signal.siginterrupt(signal.SIGQUIT, True)


def _print_tasks_and_exit(_number: int, _frame: object) -> None:
    try:
        for text in _describe_tasks():
            os.write(_STDERR, text.encode(errors="replace"))  # the signal may have interrupted sys.stderr
    finally:
        os._exit(_EXIT_CODE)  # a clean stop could hang too; the data is safe, as after a crash


def _describe_tasks() -> Iterator[str]:
    """Yields the stack of each task, in the format of `faulthandler`."""
    # Importing asyncio here might hang. If the start has not imported it yet, there are no tasks.
    asyncio = sys.modules.get("asyncio")
    if asyncio is None or asyncio._get_running_loop() is None:
        return
    for task in sorted(asyncio.all_tasks(), key=lambda task: task.get_name()):
        lines = []
        # `Task.get_stack` has only the outermost coroutine of a task that waits.
        awaited = task.get_coro()
        while (frame := getattr(awaited, "cr_frame", None)) is not None:
            code = frame.f_code
            lines.append(f'  File "{code.co_filename}", line {frame.f_lineno} in {code.co_name}\n')
            awaited = awaited.cr_await
        yield f"\nTask {task.get_name()!r} (most recent call first):\n{''.join(reversed(lines))}"
