"""Restores a snapshot for all members of a local cluster, with the commands that a user would run.

It takes two steps, between which the caller stops the members. `create_data` builds the new data next to the
old, so an invalid snapshot changes nothing, and `replace_data` puts it in place.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
from contextlib import ExitStack
from typing import TYPE_CHECKING

from miniraft.common import system
from miniraft.common.child_python import module_command
from miniraft.local.layout import CLUSTER_TOKEN, as_typed
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from miniraft.local.layout import ClusterLayout, MemberLayout


def create_data(
    layout: ClusterLayout, snapshot: Path, report: Callable[[str], object], flags: Sequence[str] = ()
) -> None:
    """Restores the snapshot into NAME.restored, for all members or none. Raises ClusterError.

    `report` gets each command. `flags` are further flags of `etcdutl-py snapshot restore`.
    """
    try:
        for member in layout.members:
            directory = as_typed(_new_data_directory(layout, member))
            shutil.rmtree(directory, ignore_errors=True)
            words = [
                *("snapshot", "restore", str(snapshot), f"--name={member.name}", f"--data-dir={directory}"),
                f"--initial-cluster={layout.initial_cluster}",
                f"--initial-cluster-token={CLUSTER_TOKEN}",
                f"--initial-advertise-peer-urls={layout.peer_url(member)}",
                *flags,
            ]
            report(shlex.join(["etcdutl-py", *words]))
            _run_etcdutl(words)
    except BaseException:  # also on Ctrl-C, because the copies may be large
        for member in layout.members:
            shutil.rmtree(_new_data_directory(layout, member), ignore_errors=True)
        raise


def _run_etcdutl(words: Sequence[str]) -> None:
    program = module_command("miniraft.tools.migrate.etcdutl", *words)
    result = subprocess.run(program, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise ClusterError(f"nothing was changed: {result.stderr.strip()}")


def replace_data(layout: ClusterLayout, report: Callable[[str], object]) -> None:
    """Moves each stopped member's data directory aside, and its restored one into place.

    It does so for all members or none, because a partial restore would be a split brain. The previous data is
    kept in NAME.old, after a second restore in NAME.old2, and so on. Raises ClusterError.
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
                        report(shlex.join(["mv", as_typed(source), as_typed(target)]))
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
