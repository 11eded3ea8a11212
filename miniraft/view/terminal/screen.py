"""The live view on a terminal: redraws after each change, and reads single keys."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import signal
import sys
import termios
import tty
from typing import TYPE_CHECKING

from miniraft.local.state import ClusterError
from miniraft.view.terminal.prompt import Command, KeyParser
from miniraft.view.terminal.render import VIEWER_HELP, frame, render
from miniraft.view.web.session import carry_out

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from miniraft.view.model.state import ViewEvent
    from miniraft.view.sources.source import Source

PAUSE_SECONDS = 0.6  # without a key, after which a shortcut runs
REDRAW_SECONDS = 0.08
_ENTER = "\x1b[?1049h\x1b[?25l"  # alternate screen, cursor hidden
_LEAVE = "\x1b[?25h\x1b[?1049l"
_FUNCTION_KEY = re.compile(r"\x1b(\[[0-9;]*[@-~]|O.)")  # also arrows, and colours in pasted text


class Screen:
    """Draws the source's view, and carries out typed commands until the user quits."""

    def __init__(
        self, source: Source, quit_: Callable[[], None], message: str = "", help_: Sequence[str] = VIEWER_HELP
    ) -> None:
        self._help = help_
        self._source = source
        self._quit = quit_
        self._typed = KeyParser()
        self._pause: asyncio.TimerHandle | None = None
        self._message = message
        self._scheduled = False
        self._drawn: object = None  # None while it does not have the terminal
        self._tasks: set[asyncio.Task[None]] = set()

    def changed(self, _events: list[ViewEvent]) -> None:
        """Schedules a redraw, one for several changes in quick succession."""
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_later(REDRAW_SECONDS, self._draw)

    @contextlib.contextmanager
    def shown(self) -> Iterator[None]:
        """Takes over the terminal while the body runs, and restores it afterwards."""
        loop = asyncio.get_running_loop()
        handle = sys.stdin.fileno()
        before = termios.tcgetattr(handle)
        tty.setcbreak(handle)
        sys.stdout.write(_ENTER)
        loop.add_reader(handle, self._read, handle)
        loop.add_signal_handler(signal.SIGWINCH, self.changed, [])
        self._drawn = ()
        self._draw()
        try:
            yield
        finally:
            self._drawn = None
            loop.remove_signal_handler(signal.SIGWINCH)
            loop.remove_reader(handle)
            sys.stdout.write(_LEAVE)
            sys.stdout.flush()
            termios.tcsetattr(handle, termios.TCSADRAIN, before)

    def _draw(self) -> None:
        self._scheduled = False
        size = shutil.get_terminal_size()
        lines = render(
            self._source.view(),
            size.columns,
            size.lines,
            typed=self._typed.text,
            message=self._typed.hint or self._message,
            colour="NO_COLOR" not in os.environ,
            more=self._source.offer.lines(),
            help_=self._help,
        )
        if self._drawn in (None, (size, lines)):
            return
        self._drawn = size, lines
        with contextlib.suppress(OSError, ValueError):
            sys.stdout.write(frame(lines))
            sys.stdout.flush()

    def _read(self, handle: int) -> None:
        content = os.read(handle, 1024)
        if not content:
            self._quit()  # the terminal was closed
            return
        for key in _FUNCTION_KEY.sub("", content.decode("utf-8", "replace")):
            self._run(self._typed.feed(key))
        if self._pause is not None:
            self._pause.cancel()
        self._pause = asyncio.get_running_loop().call_later(PAUSE_SECONDS, self._on_pause)

    def _on_pause(self) -> None:
        if self._drawn is not None:
            self._run(self._typed.pause())

    def _run(self, commands: list[Command]) -> None:
        for command in commands:
            self._do(*command)
        self.changed([])

    def _do(self, command: str, member: str) -> None:
        if command == "quit":
            self._message = "stopping the members; their data is kept"
            self._quit()
            return
        self._message = f"{command} {member} ..."
        task = asyncio.get_running_loop().create_task(self._execute(command, member))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _execute(self, command: str, member: str) -> None:
        try:
            result = await carry_out(self._source, command, member)
            # A partition is shown above the members, for as long as it lasts.
            self._message = "" if command in ("partition", "heal") else result
        except ClusterError as error:
            self._message = str(error)
        self.changed([])
