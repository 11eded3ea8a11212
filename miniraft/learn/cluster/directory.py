"""Which cluster a command is for. A shell's variable may outlast the cluster that `env` set it for."""

from __future__ import annotations

import os
from pathlib import Path

from miniraft.local import control
from miniraft.local.layout import DEFAULT_DIRECTORY, DIRECTORY_VARIABLE, as_typed


def is_from_variable(directory: Path) -> bool:
    """Returns whether the variable names this folder, and so keeps commands from the default one."""
    named = os.environ.get(DIRECTORY_VARIABLE)
    return (
        bool(named)
        and Path(named or "").resolve() == directory.resolve() != Path(DEFAULT_DIRECTORY).resolve()
    )


def hides_running_cluster(directory: Path) -> bool:
    """Returns whether the variable names this cluster, which is stopped, while the default one runs."""
    return (
        is_from_variable(directory)
        and not control.is_served(directory)
        and control.is_served(Path(DEFAULT_DIRECTORY))
    )


def with_origin(text: str, directory: Path) -> str:
    """Adds to a message about a folder that the variable chose it, if so, and how to use the default one."""
    if not is_from_variable(directory):
        return text
    remedy = (
        ', which is running: eval "$(miniraft cluster env)"'
        if hides_running_cluster(directory)
        else f" instead: unset {DIRECTORY_VARIABLE}"
    )
    return f"{text}\n${DIRECTORY_VARIABLE} names {as_typed(directory)}. To use {DEFAULT_DIRECTORY}{remedy}"
