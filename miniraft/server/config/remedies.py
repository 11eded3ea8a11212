"""Says what to do about an error of the file system during a start."""

from __future__ import annotations

import errno
import os
import shlex

from miniraft.common.advice import Advice, Fix, Setting

_OR_CORRECT = Advice(Setting("--data-dir", ", or correct {}"), Setting("--wal-dir", " or {}"))
_LAYOUT = "move aside what has the wrong type" + _OR_CORRECT
_REMEDIES = {
    errno.EROFS: "mount the file system for writing" + _OR_CORRECT,
    errno.ENOTDIR: _LAYOUT,
    errno.EISDIR: _LAYOUT,
    errno.ELOOP: "correct the symbolic link" + _OR_CORRECT,
    errno.ENAMETOOLONG: Advice(Setting("--data-dir", "shorten {}"), Setting("--wal-dir", " or {}")),
    errno.EDQUOT: "raise this user's disk quota",
    errno.EMFILE: "raise the limit on open files: ulimit -n, or LimitNOFILE in systemd",
    errno.EFBIG: "raise the limit on file sizes: ulimit -f, or LimitFSIZE in systemd",
}


def remedy(number: int | None, *directories: str) -> str:
    """Returns what to do about an errno in the member's directories; empty if there is no general advice."""
    if number not in (errno.EACCES, errno.EPERM):
        return _REMEDIES.get(number or 0, "")
    quoted, user = shlex.join(filter(None, directories)), os.geteuid()
    create = "" if all(map(os.path.exists, filter(None, directories))) else f"mkdir -p {quoted}; "
    mode = f"; chmod -R u+rwX {quoted}" if number == errno.EACCES else ""
    in_container = ""
    if os.environ.get("MINIRAFT_HEALTH_SOCKET"):  # only the image sets it
        in_container = "unlike etcd's image, this one does not run as root: add `user: root` in Compose, "
    return (
        f"{in_container}run as the owner of the member's files, or give them to user {user}: "
        f"{create}chown -R {user} {quoted}{mode}"
    )


def with_remedy(error: BaseException, *directories: str) -> str:
    """Returns an error's message, followed by the remedy if an error of the file system caused it."""
    cause: BaseException | None = error
    while cause is not None and not (isinstance(cause, OSError) and cause.errno):
        cause = cause.__cause__
    fix = remedy(cause.errno, *directories) if isinstance(cause, OSError) else ""
    return Advice(str(error), Fix(" ("), fix, Fix(")")) if fix else str(error)
