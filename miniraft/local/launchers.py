"""Scripts that start our programs under other names, such as etcd's."""

from __future__ import annotations

import os
import shlex
from typing import TYPE_CHECKING

from miniraft.common.child_python import module_command
from miniraft.common.small_file import replace_small_file

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

ETCDS_TOOLS = {
    "etcdctl": "etcdctl_py",
    "etcdutl": "miniraft.tools.migrate.etcdutl",
}  # and the modules for them


def write_launcher(file: Path, command: Sequence[str]) -> None:
    """Writes a script that runs a command with its own arguments added. Raises OSError."""
    script = os.fsencode(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    replace_small_file(file, script, mode=0o700, is_synced=False)  # another terminal may be running the file


def write_launchers(directory: Path, modules: Mapping[str, str]) -> None:
    """Writes launcher scripts into a directory. Raises OSError.

    `modules` maps the name of each script to the Python module that it runs.
    """
    directory.mkdir(exist_ok=True)
    for name, module in modules.items():
        write_launcher(directory / name, module_command(module))
