"""Restores a snapshot on all members of a local cluster, with the commands that a user would run."""

from __future__ import annotations

import shlex
import shutil
import subprocess
from contextlib import ExitStack
from typing import TYPE_CHECKING

from miniraft.common import system
from miniraft.common.child_python import module_command
from miniraft.learn.cluster.control import ask, is_running, wait_until_ready
from miniraft.learn.cluster.directory import cluster_command
from miniraft.learn.cluster.run import locked
from miniraft.local.layout import as_typed
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from miniraft.local.layout import ClusterLayout, MemberLayout


def restore(layout: ClusterLayout, snapshot: Path, log: Callable[[str], object]) -> None:
    """Restores a snapshot on all members, and restarts them if they were running.

    The new data is created next to the old while the cluster still runs, so an invalid snapshot changes
    nothing. The previous data of a member is kept in `NAME.old`, after a second restore in `NAME.old2`, ...
    Raises ClusterError.
    """
    try:
        for member in layout.members:
            _create_data(layout, member, snapshot, log)
    except BaseException:  # also on Ctrl-C, because the copies may be large
        for member in layout.members:
            shutil.rmtree(_new_data_directory(layout, member), ignore_errors=True)
        raise
    if not is_running(layout.directory):
        with locked(layout.directory):
            _replace_data(layout, log)
        log(f"restored; to start the cluster with the restored data: {cluster_command(layout.directory)}")
        return
    log(ask(layout.directory, "stop", "all")["message"])
    try:
        _replace_data(layout, log)
    finally:
        log(cluster_command(layout.directory, "start"))
        log(ask(layout.directory, "restart", "all")["message"])
    if not wait_until_ready(layout.directory):
        raise ClusterError(
            "all members are restored, but not all of them answer yet; check the cluster's terminal"
        )
    log("restored: this is a new cluster with the snapshot's keys, and a much higher revision and term")


def _create_data(
    layout: ClusterLayout, member: MemberLayout, snapshot: Path, log: Callable[[str], object]
) -> None:
    """Restores the snapshot into NAME.restored for one member, by running etcdutl-py."""
    directory = as_typed(_new_data_directory(layout, member))
    shutil.rmtree(directory, ignore_errors=True)
    words = [
        *("snapshot", "restore", str(snapshot), f"--name={member.name}", f"--data-dir={directory}"),
        f"--initial-cluster={layout.initial_cluster}",
        f"--initial-advertise-peer-urls={layout.peer_url(member)}",
    ]
    log(shlex.join(["etcdutl-py", *words]))
    program = module_command("miniraft.tools.migrate.etcdutl", *words)
    result = subprocess.run(program, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise ClusterError(f"nothing was changed: {result.stderr.strip()}")


def _replace_data(layout: ClusterLayout, log: Callable[[str], object]) -> None:
    """Moves each member's data directory aside, and its restored one into place.

    It does so for all members or none, because a partial restore would be a split brain.
    """
    try:
        with ExitStack() as undo:
            for member in layout.members:
                data, made = layout.data_directory(member), _new_data_directory(layout, member)
                old = next(
                    directory for directory in layout.old_data_directories(member) if not directory.exists()
                )
                for source, target in ((data, old), (made, data)):
                    if source.exists():  # a member may never have been started
                        log(shlex.join(["mv", as_typed(source), as_typed(target)]))
                        source.rename(target)
                        undo.callback(target.rename, source)
            system.sync_name(layout.data_directory(layout.members[0]))
            undo.pop_all()
    except OSError as error:
        raise ClusterError(
            f"cannot replace the members' data: {error}. They keep what they had; correct that, and restore "
            "again"
        ) from None


def _new_data_directory(layout: ClusterLayout, member: MemberLayout) -> Path:
    return layout.directory / f"{member.name}.restored"
