"""Reads a password from the terminal without showing it.

Python's `getpass` discards the terminal's input before and after it reads. That loses a password which was
typed while the program started, and whatever was pasted after it, such as its confirmation.
"""

from __future__ import annotations

import sys
from contextlib import ExitStack, suppress

from miniraft.common.system import IS_WINDOWS


def read_hidden(prompt: str) -> str:
    """Shows the prompt, and returns a line of standard input, which must be a terminal; "" at its end.

    Raises UnicodeDecodeError.
    """
    if IS_WINDOWS:  # there, `getpass` reads single keys, and discards nothing
        from getpass import getpass

        return getpass(prompt)
    import termios

    with ExitStack() as cleanup:
        screen = sys.stderr
        with suppress(OSError):  # a process may have no controlling terminal
            screen = cleanup.enter_context(open("/dev/tty", "w", encoding=sys.stdin.encoding))  # noqa: PTH123
        settings = termios.tcgetattr(sys.stdin)
        input_modes, output_modes, control_modes, local_modes, *others = settings
        without_echo = [input_modes, output_modes, control_modes, local_modes & ~termios.ECHO, *others]
        cleanup.callback(termios.tcsetattr, sys.stdin, termios.TCSANOW, settings)
        termios.tcsetattr(sys.stdin, termios.TCSANOW, without_echo)
        print(prompt, end="", file=screen, flush=True)
        line = sys.stdin.buffer.readline()
        print(file=screen, flush=True)
    return line.removesuffix(b"\n").decode(sys.stdin.encoding)
