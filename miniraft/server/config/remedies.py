"""Says what to do about an error of the file system during a start."""

from __future__ import annotations

import errno
import os
import shlex

_OWNER = (
    "run as the owner of the member's files, or give them to user {user}: {create}chown -R {user} {folder}"
)
_LAYOUT = "move aside what has the wrong type, or correct --data-dir or --wal-dir"
_REMEDIES = {
    errno.EACCES: f"{_OWNER}; chmod -R u+rwX {{folder}}",
    errno.EPERM: _OWNER,
    errno.EROFS: "mount the file system for writing, or correct --data-dir or --wal-dir",
    errno.ENOTDIR: _LAYOUT,
    errno.EISDIR: _LAYOUT,
    errno.ELOOP: "correct the symbolic link, or --data-dir or --wal-dir",
    errno.ENAMETOOLONG: "shorten --data-dir or --wal-dir",
    errno.EDQUOT: "raise this user's disk quota",
    errno.EMFILE: "raise the limit on open files: ulimit -n, or LimitNOFILE in systemd",
    errno.EFBIG: "raise the limit on file sizes: ulimit -f, or LimitFSIZE in systemd",
}


def remedy(number: int | None, *folders: str) -> str:
    """Returns what to do about an errno in the member's folders; empty if nothing general can be said."""
    quoted = shlex.join(filter(None, folders))
    create = "" if all(map(os.path.exists, filter(None, folders))) else f"mkdir -p {quoted}; "
    return _REMEDIES.get(number or 0, "").format(user=os.geteuid(), folder=quoted, create=create)


def with_remedy(error: BaseException, *folders: str) -> str:
    """Returns an error's message, followed by the remedy if an error of the file system caused it."""
    cause: BaseException | None = error
    while cause is not None and not (isinstance(cause, OSError) and cause.errno):
        cause = cause.__cause__
    fix = remedy(cause.errno, *folders) if isinstance(cause, OSError) else ""
    return f"{error} ({fix})" if fix else str(error)
