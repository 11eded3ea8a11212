"""The link to the web UI, whose secret keeps out the other users of the machine.

    http://127.0.0.1:2378/?secret=6f1c…

The page takes the secret from its own address, and stores it nowhere: a cookie would also be sent to the
servers on all other ports. A server that has a `LinkFile` keeps its secret from one start to the next.

On `127.0.0.1` and `localhost`, an open page makes the server prove that it knows the secret before it
reconnects.

If the output is redirected to a file, that file is made private before the link is written. If the output is
a pipe, it does not get the secret.
"""

from __future__ import annotations

import re
import secrets
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.small_file import replace_small_file
from miniraft.local.state import ClusterError

if TYPE_CHECKING:
    from pathlib import Path

SECRET_PARAMETER = "secret"  # noqa: S105 (a parameter's name)
_SECRET_BYTES = 16
# The secret is hexadecimal, because terminals leave a final "-" or "_" out of a link.
_LINK = re.compile(rf"http://\S+/\?{SECRET_PARAMETER}=[0-9a-f]{{{2 * _SECRET_BYTES}}}")


class LinkFile(NamedTuple):
    """A file with the link, which only its owner can read."""

    path: Path
    command: str  # the shell line that prints the file
    address: str = ""  # the host and port in the link, if the browser reaches the server by a forwarded port

    def read(self) -> str:
        """Returns the link, or "" if the file is missing or has none. Raises ClusterError."""
        try:
            text = self.path.read_text(errors="replace").strip()
        except FileNotFoundError:
            return ""
        except OSError as error:
            raise ClusterError(f"cannot read the web UI's link in {self.path}: {error.strerror}") from None
        return text if _LINK.fullmatch(text) else ""

    def write(self, link: str) -> None:
        """Replaces the link. Raises ClusterError."""
        try:
            replace_small_file(self.path, f"{link}\n".encode(), mode=0o600, is_synced=True)
        except OSError as error:
            raise ClusterError(f"cannot write the web UI's link to {self.path}: {error.strerror}") from None


def issue_link(address: str, file: LinkFile | None) -> str:
    """Returns the link to a server at this host and port, and keeps it in `file`. Raises ClusterError.

    The secret is that of the file's previous link, or else a new one.
    """
    if file is None:
        return _link(address, secrets.token_hex(_SECRET_BYTES))
    previous = file.read()
    link = _link(file.address or address, secret_of(previous) or secrets.token_hex(_SECRET_BYTES))
    if link != previous:  # so a restart needs no free disk space
        file.write(link)
    return link


def secret_of(link: str) -> str:
    """Returns the secret in a link, or "" if it has none."""
    return link.partition(f"?{SECRET_PARAMETER}=")[2]


def _link(address: str, secret: str) -> str:
    return f"http://{address}/?{SECRET_PARAMETER}={secret}"
