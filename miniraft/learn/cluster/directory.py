"""Names a cluster's directory in commands, and explains why a command finds no cluster, or another one.

`miniraft cluster env` sets $MINIRAFT_CLUSTER ("the variable"), which may stay in a shell after that cluster
has stopped.

Suppose that another one runs in `cluster-data` below the current directory. Then `eval "$(miniraft cluster
env)"` points the terminal at the running cluster. Until the user does that, `miniraft cluster restore` asks
for `--data-dir`, so that it does not replace the data of the wrong one.
"""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

from miniraft.local import control
from miniraft.local.layout import DEFAULT_DIRECTORY, DIRECTORY_VARIABLE, as_typed
from miniraft.local.state import ClusterError

_UNDER_COMPOSE = """Docker Compose runs this cluster, so control it from the host:
  docker compose kill n1     (or stop, start, pause, unpause, logs)
  docker compose exec view etcdctl-py endpoint status
  docker compose exec view miniraft view partition n1     (or heal)"""


def data_dir_option(directory: Path) -> str:
    """Returns the --data-dir option that commands such as `miniraft cluster kill n1` need, if any."""
    is_default = directory == Path(DEFAULT_DIRECTORY).absolute()
    return "" if is_default else f" --data-dir {shlex.quote(str(directory))}"


def cluster_command(directory: Path, *words: str) -> str:
    """Returns the shell line of `miniraft cluster` with these words, for the cluster in `directory`."""
    # `make cluster` runs .venv/bin/miniraft, which is not on the PATH.
    started_as = Path(sys.argv[0])
    is_in_clone = started_as.name == "miniraft" and not started_as.is_absolute()
    program = sys.argv[0] if is_in_clone else "miniraft"
    return shlex.join((program, "cluster", *words)) + data_dir_option(directory)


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


def missing_cluster(problem: str, directory: Path, name: str) -> ClusterError:
    """Returns the error of a command that finds no cluster in `directory`, which the user calls `name`."""
    if os.environ.get("MINIRAFT_COMPOSE_DIR"):  # only docker-compose.yml sets it
        return ClusterError(_UNDER_COMPOSE)
    start = f"miniraft cluster --data-dir {shlex.quote(name)}"
    return ClusterError(with_origin(f"{problem} in {name}; start one with: {start}", directory))
