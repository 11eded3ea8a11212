"""Exit codes and error messages of the command-line programs."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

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
