"""The program `etcdutl-py`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.cli.invocation import run_process
from miniraft.common.stopping import cleaning_up_before_stopping
from miniraft.common.system import exit_on_windows
from miniraft.tools.migrate.etcdutl.commands import run

if TYPE_CHECKING:
    from typing import NoReturn


def main() -> NoReturn:
    """Runs the command line of this process and exits."""
    exit_on_windows("etcdutl-py")
    with cleaning_up_before_stopping():
        run_process(run)


if __name__ == "__main__":
    main()
