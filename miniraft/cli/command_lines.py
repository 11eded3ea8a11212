"""Writes command lines that a user can copy into a shell, to reach the same cluster again.

They are for bash and zsh; on Windows, for cmd.exe and PowerShell.
"""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.cli.console import to_bytes
from miniraft.cli.invocation import TOOLS
from miniraft.cli.options import variable
from miniraft.common.advice import LONG_COMMAND_TIMEOUT
from miniraft.common.shell_commands import windows_command, windows_word
from miniraft.common.system import IS_WINDOWS

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.cli.console import Console
    from miniraft.cli.options import Options

LONG_TIMEOUT = f"--command-timeout={LONG_COMMAND_TIMEOUT}"  # for a compaction or a defragmentation
_FILES = ("cacert", "cert", "key")
_CONNECTION = (
    *("endpoints", "discovery-srv", "discovery-srv-name", "insecure-discovery", *_FILES),
    *("insecure-transport", "insecure-skip-tls-verify", "user"),
)


def shell_word(text: str) -> str:
    """Quotes a word for the shell, if it needs quoting.

    Unlike shlex, it quotes `=name`, which zsh expands, and escapes control characters.
    """
    if IS_WINDOWS:
        return windows_word(text)
    if re.fullmatch(r"[\w@%+:,./-][\w@%+=:,./-]*", text, re.ASCII):
        return text
    if text.isprintable():
        return "'" + text.replace("'", "'\\''") + "'"
    escaped = re.sub(rb"[^\w/.-]", lambda byte: b"\\x%02x" % ord(byte[0]), to_bytes(text))
    return f"$'{escaped.decode()}'"


def shell_line(words: Sequence[str]) -> str:
    """Quotes a program and its arguments."""
    return windows_command(words) if IS_WINDOWS else " ".join(map(shell_word, words))


def settings(options: Options) -> dict[str, str]:
    """Returns the connection options (endpoints, TLS, user) as text by name, without password or token."""
    found = {}
    for name in _CONNECTION:
        value = options[name] if name in options.given or name == "endpoints" else ""
        if name == "endpoints":
            value = "" if options["discovery-srv"] else ",".join(value)
        elif isinstance(value, bool):
            value = str(value).lower()
        elif name in _FILES and value:
            value = str(Path(value).absolute())
        elif name == "user" and not options["password"]:
            value = value.partition(":")[0]
        if value:
            found[name] = value
    return found


def command_line(console: Console, options: Options, words: Iterable[str], *, is_whole: bool = False) -> str:
    """Returns a shell command line that runs `words` with etcdctl-py or miniraft on the same cluster.

    It includes the connection options that this shell does not export; with `is_whole` all of them, for
    another shell. An option that came from a variable is written as a variable, because a flag would
    conflict with it. No password is included: the command prompts for it, unless a variable has it.
    """
    lacking = {}
    for name, value in settings(options).items():
        exported = console.environment.get(variable(name), "")
        is_exported = value in (exported, exported.partition(":")[0] if name == "user" else None)
        if is_whole or name not in options.from_variables or not is_exported:
            lacking[name] = value
    if "discovery-srv" in options.from_variables and not options["discovery-srv"]:  # it would beat endpoints
        lacking = {"discovery-srv": ""} | lacking
    if "command-timeout" in options.only_variables and LONG_TIMEOUT in (words := list(words)):
        words.remove(LONG_TIMEOUT)
        lacking["command-timeout"] = LONG_COMMAND_TIMEOUT
    program, before, after = spelled(list(words))
    start = (*_start(console, program), *before)
    if IS_WINDOWS:
        return shell_line((*start, *(f"--{name}={value}" for name, value in lacking.items()), *after))
    variables, flags = [], []
    for name, value in lacking.items():
        if name in options.only_variables:
            variables.append(f"{variable(name)}={value and shell_word(value)}")
        else:
            flags.append(f"--{name}={shell_word(value)}")
    return " ".join((*variables, shell_line(start), *flags, *map(shell_word, after)))


def note_on_variables(console: Console, options: Options) -> list[str]:
    """Returns a note that the printed commands need the same ETCDCTL_* variables; none if they do not.

    The user may have set those variables for this one command only.
    """
    if console.connect or IS_WINDOWS:  # there, as at the playground's prompt, they are set for every command
        return []
    is_short = command_line(console, options, ()) != command_line(console, options, (), is_whole=True)
    return ["The commands below need the same ETCDCTL_* variables as this one."] if is_short else []


def spelled(words: Sequence[str]) -> tuple[str, Sequence[str], Sequence[str]]:
    """Returns the program that has a command, and the words before and after the connection flags.

    For example, `doctor` belongs to miniraft and precedes the flags; `get` to etcdctl-py and follows them.
    """
    if words and words[0] in TOOLS:
        return "miniraft", words[:1], words[1:]
    return "etcdctl-py", (), words


def _start(console: Console, program: str) -> list[str]:
    """Returns the words that start a program: its name if it is on the PATH, else a path or `python -m`."""
    if not console.uses_process_streams or shutil.which(program):
        return [program]
    script = Path(sys.argv[0]).absolute()
    if script.stem in ("etcdctl-py", "miniraft") and (beside := script.with_stem(program)).exists():
        return [str(beside)]
    return [sys.executable, "-m", program.replace("-", "_")]
