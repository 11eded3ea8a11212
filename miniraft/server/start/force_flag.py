"""Makes --force-new-cluster act once, however long it stays in a member's flags.

Suppose that the flag is left in n1's unit file, and the cluster grows to three again. If n1 is the first to
boot after a power failure, it finds no other member. Forcing the cluster again would drop the writes that
only the other two have. So a forced start leaves a file, and the flag is ignored while that file exists. The
first start without the flag removes it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from miniraft.datadir.disk import replace_file
from miniraft.datadir.layout import used_force_flag_file
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.server.config.settings import ServerConfig


def without_used_force_flag(flags: ServerConfig, root: Path) -> ServerConfig:
    """Returns the flags that count for a start on the locked data directory `root`. Raises OSError."""
    file = used_force_flag_file(root)
    if not file.exists():
        return flags
    if not flags.force_new_cluster:
        file.unlink()
        return flags
    log.event(
        "warn",
        "--force-new-cluster is ignored, because it has already forced this cluster",
        cause="doubtful-setting",
        fix=f"remove the flag. To force the cluster again on purpose, stop this member, delete {file}, and "
        "start it with the flag",
    )
    return replace(flags, force_new_cluster=False)


def record_used_force_flag(root: Path) -> None:
    """Durably records that the flag has forced the cluster. Blocks. Raises OSError.

    Call it when the forced start is complete on disk, so that one that was killed can be repeated, and before
    the member talks to anybody.
    """
    replace_file(used_force_flag_file(root), "While this file exists, --force-new-cluster is ignored.\n")
