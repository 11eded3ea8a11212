"""The live view on a terminal: redraws after each change, and reads single keys."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import signal
import sys
import termios
import tty
from typing import TYPE_CHECKING

from miniraft.local.state import ClusterError
from miniraft.view.terminal.render import HELP, VIEWER_HELP, render
from miniraft.view.web.session import carry_out

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from miniraft.view.model.state import ViewEvent
    from miniraft.view.sources.source import Source

KEYS = {"k": "kill", "s": "stop", "p": "pause", "c": "resume", "r": "restart"}
REDRAW_SECONDS = 0.08
_ENTER = "\x1b[?1049h\x1b[?25l"  # alternate screen, cursor hidden
_LEAVE = "\x1b[?25h\x1b[?1049l"
_MAX_TYPED = 40
_WORDS = (*KEYS.values(), "add", "remove", "replace", "partition", "heal", "exit")


class KeyParser:
    """Parses typed keys into commands: a letter and a member's number (`k2`), or a line (`kill n2`).

    `feed` returns a command such as ("kill", "2") or ("quit", ""), or None while it is incomplete.
    """

    def __init__(self) -> None:
        self.text = ""
        self.hint = ""

    def feed(self, key: str) -> tuple[str, str] | None:
        """Processes one key."""
        self.hint = ""
        if key in ("\x03", "\x04"):
            return "quit", ""
        if key == "\x1b":
            self.text = ""
        elif key in ("\x7f", "\b"):
            self.text = self.text[:-1]
        elif key in ("\r", "\n"):
            return self._words()
        elif key.isprintable():
            self.text = (self.text + key)[-_MAX_TYPED:]
            return self._keys()
        return None

    def _keys(self) -> tuple[str, str] | None:
        """Returns a quit, or a key with a number, ignoring stray keys before it. Lines wait for Enter."""
        if self.text.partition(" ")[0] in _WORDS and " " in self.text:
            return None  # a name may have any letters
        if self.text.endswith("q"):
            self.text = ""
            return "quit", ""
        key, number = self.text[-2:-1], self.text[-1]
        if key in KEYS and number.isdigit():
            self.text = ""
            return KEYS[key], number
        if self.text in KEYS:
            self.hint = f"{KEYS[self.text]} which member? type its number"
        elif not any(word.startswith(self.text.split(" ")[0]) for word in _WORDS):
            self.hint = "no such command; Esc clears the line"
        return None

    def _words(self) -> tuple[str, str] | None:
        """Returns the command of a typed line such as `kill n2`."""
        words = self.text.split()
        self.text = ""
        if not words:
            return None
        if words[0] in ("quit", "exit"):
            return "quit", ""
        return KEYS.get(words[0], words[0]), " ".join(words[1:])


class Screen:
    """Draws the source's view, and carries out typed commands until the user quits."""

    def __init__(self, source: Source, quit_: Callable[[], None], message: str = "") -> None:
        self._source = source
        self._quit = quit_
        self._typed = KeyParser()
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
            help_=HELP if "kill" in self._source.offer.can else VIEWER_HELP,
        )
        if self._drawn in (None, (size, lines)):
            return
        self._drawn = size, lines
        with contextlib.suppress(OSError, ValueError):
            sys.stdout.write("\x1b[H" + "\x1b[K\r\n".join(lines) + "\x1b[K\x1b[J")
            sys.stdout.flush()

    def _read(self, handle: int) -> None:
        content = os.read(handle, 1024)
        if not content:
            self._quit()  # the terminal was closed
            return
        text = content.decode("utf-8", "replace")
        if text.startswith("\x1b") and len(text) > 1:
            return  # an arrow or a function key
        for key in text:
            action = self._typed.feed(key)
            if action is not None:
                self._do(*action)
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
