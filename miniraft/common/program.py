"""Exit codes and error messages of the command-line programs, and how they start one another."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

import miniraft
from miniraft.common.system import IS_WINDOWS

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    import click


def run_command(command: click.Command, name: str, words: Sequence[str], failure: type[Exception]) -> int:
    """Runs the program `name`, printing errors of the type `failure` without a traceback.

    Returns the exit code: 0 for success, 1 for failure, 2 for wrong usage, 130 if interrupted.
    """
    import click

    try:
        return int(command.main(list(words), prog_name=name, standalone_mode=False) or 0)
    except failure as error:
        sys.stderr.write(f"{name}: {error}\n")
        return 1
    except OSError as error:
        return report_output_error(name, error)
    except click.ClickException as error:
        error.show()
        return error.exit_code
    except (click.Abort, KeyboardInterrupt):
        return 130


def report_output_error(name: str, error: OSError) -> int:
    """Reports that output could not be written; returns the exit code.

    Prints nothing if the reader of a pipe has exited, as `head` does.
    """
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)  # otherwise Python prints another error at exit
    if not isinstance(error, BrokenPipeError):
        file = f"{error.filename}: " if error.filename else ""
        sys.stderr.write(f"{name}: {file}{error.strerror or error}\n")
    return 1


def most_similar(word: str, known: Iterable[str], *, cutoff: float = 0.75) -> str:
    """Returns the known word that was most likely meant, or "" if none is similar.

    `cutoff` is the least similarity that counts, from 0 to 1.
    """
    from difflib import get_close_matches

    return next(iter(get_close_matches(word, list(known), n=1, cutoff=cutoff)), "")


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


def module_command(module: str, *arguments: str) -> list[str]:
    """Returns the command that runs a module as `python -m` would, with this process's miniraft.

    `python_command` describes its `sys.path`.
    """
    return python_command(f"import runpy; runpy.run_module({module!r}, None, '__main__', True)", *arguments)


def python_command(statement: str, *arguments: str) -> list[str]:
    """Returns the command that runs a statement in a new Python, with the same miniraft as this one.

    Its `sys.path` has none of the user's directories, where a `queue.py` would shadow Python's: neither the
    working directory nor what a script or pytest has added. Directories of installed packages are kept.
    """
    directory = os.path.dirname(miniraft.__path__[0])  # noqa: PTH120 (pathlib is slow to import)
    installed = [entry for entry in sys.path if _has_installed_packages(entry)]
    start = (
        f"import sys; sys.path.insert(0, {directory!a}); import miniraft, etcdctl_py; del sys.path[0]; "
        f"sys.path += [entry for entry in {installed!a} if entry not in sys.path]; "
    )
    inherited = ["-E"] if sys.flags.ignore_environment else []
    if sys.flags.no_user_site:
        inherited.append("-s")
    return [sys.executable, "-P", *inherited, "-c", start + statement, *arguments]


def _has_installed_packages(directory: str) -> bool:
    try:
        with os.scandir(directory) as entries:
            return any(entry.name.endswith(".dist-info") for entry in entries)
    except OSError:
        return False
