"""Command lines for a user to paste: installing a package, and quoting for the shells of Windows.

On Windows, printed commands work in `cmd.exe` and PowerShell. Where their quoting differs, as for `$`, the
line ends with `# in PowerShell 7.3 or later`.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from miniraft.common.system import IS_WINDOWS

if TYPE_CHECKING:
    from collections.abc import Sequence


def install_command(*arguments: str) -> str:
    """Returns the shell command that installs packages for this Python, which may lack pip."""
    import shlex
    import shutil
    from importlib.util import find_spec

    if find_spec("pip") is not None:
        words = [sys.executable, "-m", "pip", "install"]
    elif shutil.which("uv"):
        words = ["uv", "pip", "install", "--python", sys.executable]
    else:
        words = ["pip", "--python", sys.executable, "install"]
    return (windows_command if IS_WINDOWS else shlex.join)([*words, *arguments])


def windows_command(words: Sequence[str]) -> str:
    """Returns a command line for cmd.exe and PowerShell, with a comment if only PowerShell can run it."""
    program, *arguments = map(windows_word, words)
    if program[2:4] == ":\\":  # PowerShell takes a line that begins with a quote for a string
        program = f'{program[1:3]}"{program[3:]}'
    remark = " # in PowerShell 7.3 or later" if any(map(_needs_powershell, words)) else ""
    return " ".join((program, *arguments)) + remark


def windows_word(text: str) -> str:
    """Quotes one word of a command line for cmd.exe and PowerShell, if it needs quotes."""
    import re

    if re.fullmatch(r"(?!-[^-].*[.:]|-[.:])[\w+=:./\\-]+", text, re.ASCII):  # PowerShell splits -a.b
        return text
    text = re.sub('[$`"\u201c-\u201e]', r"`\g<0>", text)
    return (
        '"'
        + "".join(character if character.isprintable() else f"`u{{{ord(character):x}}}" for character in text)
        + '"'
    )


def _needs_powershell(text: str) -> bool:
    """Returns whether cmd.exe reads the quoted word in another way: escapes, %NAME%, or a last backslash."""
    import re

    return re.search(r'`|%[A-Za-z_].*%|\\"$', windows_word(text)) is not None
