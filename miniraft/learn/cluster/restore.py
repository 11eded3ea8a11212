"""`miniraft cluster restore`, for a cluster that is stopped or that runs in another terminal."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.learn.cluster.control import ask, is_running, wait_until_ready
from miniraft.learn.cluster.directory import cluster_command
from miniraft.learn.cluster.run import locked
from miniraft.local.restore import create_data, replace_data
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from miniraft.local.layout import ClusterLayout


def restore(layout: ClusterLayout, snapshot: Path, log: Callable[[str], object]) -> None:
    """Restores a snapshot on all members, and restarts them if they were running. Raises ClusterError."""
    create_data(layout, snapshot, log)
    if not is_running(layout.directory):
        with locked(layout.directory):
            replace_data(layout, log)
        log(f"restored; to start the cluster with the restored data: {cluster_command(layout.directory)}")
        return
    log(ask(layout.directory, "stop", "all")["message"])
    try:
        replace_data(layout, log)
    finally:
        log(cluster_command(layout.directory, "start"))
        log(ask(layout.directory, "restart", "all")["message"])
    if not wait_until_ready(layout.directory):
        raise ClusterError(
            "all members are restored, but not all of them answer yet; check the cluster's terminal"
        )
    log("restored: this is a new cluster with the snapshot's keys, and a much higher revision and term")
    log("its locks, users and passwords are those of the snapshot too")
