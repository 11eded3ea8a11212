"""Where `miniraft open` serves by default: a Unix socket in a directory that only its owner can enter.

The address is the same in each of a user's terminals, so that advice and the manual can name it. That is why
it ignores $TMPDIR, which may also be too long for a socket.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path

from miniraft.etcd_files import FilesError

DEFAULT_URL = "unix:///tmp/miniraft-$UID/open.sock"  # as it is typed in bash and zsh
_ADVICE = "choose another place for the socket, with --listen-client-urls unix:///PATH"


def prepare_default_url() -> str:
    """Creates the directory of this user's socket, and returns the socket's URL. Raises FilesError."""
    url = DEFAULT_URL.replace("$UID", str(os.getuid()))
    _make_private_directory(Path(url.removeprefix("unix://")).parent)
    return url


def _make_private_directory(directory: Path) -> None:
    # The directory stays when the command ends, so that no other user can take its name afterwards.
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        found = directory.lstat()
    except OSError as error:
        raise FilesError(f"cannot create {directory}: {error.strerror}; {_ADVICE}") from None
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise FilesError(f"{directory} is not a directory that only you can use; remove it, or {_ADVICE}")
