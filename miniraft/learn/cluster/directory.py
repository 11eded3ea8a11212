"""Detects when $MINIRAFT_CLUSTER ("the variable") sends a command to another cluster than the default.

`miniraft cluster env` sets the variable, and it may stay in a shell after that cluster has stopped.
"""

from __future__ import annotations

import os
from pathlib import Path

from miniraft.local import control
from miniraft.local.layout import DEFAULT_DIRECTORY, DIRECTORY_VARIABLE, as_typed


def is_from_variable(directory: Path) -> bool:
    """Returns whether $MINIRAFT_CLUSTER names this directory, and that is not the default directory."""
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
    """Returns `text`, plus how to use the default cluster if $MINIRAFT_CLUSTER chose `directory`."""
    if not is_from_variable(directory):
        return text
    remedy = (
        ', which is running: eval "$(miniraft cluster env)"'
        if hides_running_cluster(directory)
        else f" instead: unset {DIRECTORY_VARIABLE}"
    )
    return f"{text}\n${DIRECTORY_VARIABLE} names {as_typed(directory)}. To use {DEFAULT_DIRECTORY}{remedy}"
