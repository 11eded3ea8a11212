"""Checks that run before a process changes the settings, which restarts the member that others use too."""

from __future__ import annotations

import socket
import subprocess
from typing import TYPE_CHECKING

from miniraft.client.transport.endpoints import host_and_port
from miniraft.embed.directory import EmbedError
from miniraft.embed.interpreter import member_command
from miniraft.embed.members import listening_address
from miniraft.embed.trouble import listening_argument

if TYPE_CHECKING:
    from miniraft.embed.directory import EmbedSettings, MemberDirectory


def check_same_member(directory: MemberDirectory, recorded: EmbedSettings, desired: EmbedSettings) -> None:
    """Raises EmbedError if the directory has the data of another instance or cluster.

    `recorded` are the settings stored in it.
    """
    if not (recorded.fingerprint and directory.has_data()):
        return
    found = (
        f"{directory.root} has the data of {recorded.name}, in the cluster of {', '.join(recorded.members)}"
    )
    if not desired.members:
        raise EmbedError(f"{found}: give name=, members= and secret= as before, or choose another directory")
    if recorded.fingerprint != desired.fingerprint:
        raise EmbedError(
            f"{found}, which has another secret: correct the secret, or choose another directory. To change "
            "a cluster's secret, stop all instances and delete embed/settings.json in the directory of each"
        )
    if recorded.name != desired.name:
        raise EmbedError(f"{found}: correct the name {desired.name!r}, or give it a directory of its own")


def check_address(running: EmbedSettings, desired: EmbedSettings) -> None:
    """Raises EmbedError if the next member could not listen, even after the running one has ended."""
    if not desired.members:
        return
    url = desired.members[desired.name]
    host, port = listening_address(url, desired.listen)
    earlier = running.members.get(running.name, "")
    if not earlier or host_and_port(earlier)[0] != host_and_port(url)[0]:
        _check_name(desired.name, host_and_port(url)[0])
    if earlier and listening_address(earlier, running.listen)[1] == port:
        port = 0  # the running member has it
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError as error:
        reason = str(error.strerror).partition(" (while")[0]
        raise EmbedError(
            f"cannot listen on {desired.listen or url.removeprefix('https://')} ({reason}): give "
            f"{desired.name} an address of this machine and a free port in "
            f"{listening_argument(desired.listen)}"
        ) from None


def _check_name(name: str, host: str) -> None:
    """Raises EmbedError if a member's new host name does not resolve.

    The member would start under a mistyped name, but the others would refuse its certificate.
    """
    try:
        socket.getaddrinfo(host, None)
    except (OSError, UnicodeError):
        raise EmbedError(
            f"{host}, the new address of {name}, is not known here: correct it in members=. If only the "
            "other instances know this name, stop all processes of this one first"
        ) from None


def check_code(timeout_seconds: float) -> None:
    """Raises EmbedError if this process's Python cannot load the member, as when a package is missing."""
    command = member_command("pass")
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            cwd="/",  # the working directory may be that of a deleted deployment
            timeout=timeout_seconds,
            check=False,
        )
    except subprocess.TimeoutExpired:
        last_words = f"it has not ended within {timeout_seconds:g} s"
    else:
        if done.returncode == 0:
            return
        last_words = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    raise EmbedError(f"{command[0]} cannot load the member ({last_words}): install miniraft for it again")
