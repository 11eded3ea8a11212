"""The program `etcdctl-py`, also `python -m etcdctl_py`."""

from __future__ import annotations

from typing import TYPE_CHECKING, NoReturn

from etcdctl_py.cli import run
from miniraft.cli.invocation import run_process

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.cli.console import Console


def main(run: Callable[[list[str], Console], int] = run, words: list[str] | None = None) -> NoReturn:
    """Runs etcdctl-py, or the program given as `run`, on `words` or this process's arguments, and exits."""
    run_process(run, words)


if __name__ == "__main__":
    main()
