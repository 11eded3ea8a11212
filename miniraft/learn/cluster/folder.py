"""Which cluster a command is for. A shell's variable may outlast the cluster that `env` set it for."""

from __future__ import annotations

import os
from pathlib import Path

from miniraft.local import control
from miniraft.local.layout import DEFAULT_FOLDER, FOLDER_VARIABLE, as_typed


def is_from_variable(folder: Path) -> bool:
    """Returns whether the variable names this folder, and so keeps commands from the default one."""
    named = os.environ.get(FOLDER_VARIABLE)
    return bool(named) and Path(named or "").resolve() == folder.resolve() != Path(DEFAULT_FOLDER).resolve()


def hides_running_cluster(folder: Path) -> bool:
    """Returns whether the variable names this cluster, which is stopped, while the default one runs."""
    return (
        is_from_variable(folder) and not control.is_served(folder) and control.is_served(Path(DEFAULT_FOLDER))
    )


def with_origin(text: str, folder: Path) -> str:
    """Adds to a message about a folder that the variable chose it, if so, and how to use the default one."""
    if not is_from_variable(folder):
        return text
    remedy = (
        ', which is running: eval "$(miniraft cluster env)"'
        if hides_running_cluster(folder)
        else f" instead: unset {FOLDER_VARIABLE}"
    )
    return f"{text}\n${FOLDER_VARIABLE} names {as_typed(folder)}. To use {DEFAULT_FOLDER}{remedy}"
