"""Access to a running embedded member for other processes, which do not start it or keep it running."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from miniraft.client import Client, EtcdError
from miniraft.client.transport.endpoints import Endpoints
from miniraft.common import system
from miniraft.common.system import pause_thread
from miniraft.embed.directory import EmbedError, MemberDirectory
from miniraft.embed.locks import is_free

if TYPE_CHECKING:
    import os

_READ_SECONDS = 2.0
_POLL_SECONDS = 0.1


def connect(folder: str | os.PathLike[str]) -> Client:
    """Returns a client for the member that a program runs in this directory. Raises EmbedError if none does.

    It is for cron and `manage.py`: it needs no secret, changes no setting, and neither starts nor keeps the
    member. Use it with `with`, or close it.
    """
    found = find_running(folder)
    return Client([found.socket_url])._with(endpoints=_Visit(found))


def check_ready(folder: str | os.PathLike[str], *, can_lose: int = 0, wait: float = 0.0) -> int:
    """Checks that the member in `folder` serves, and returns how many members the cluster can lose.

    Raises EmbedError, with the reason, if it does not serve or the number is less than `can_lose`, and that
    is still so after `wait` seconds. Each attempt is a read through a majority, of at most two seconds.

    The number is based on the connected voters, and is refreshed twice a second.
    """
    deadline = time.monotonic() + wait
    while True:
        try:
            return _check_once(folder, can_lose)
        except EmbedError:
            if time.monotonic() >= deadline:
                raise
        pause_thread(_POLL_SECONDS)


def _check_once(directory: str | os.PathLike[str], can_lose: int) -> int:
    try:
        with connect(directory) as client:
            client.within(_READ_SECONDS).cluster.members()
    except EtcdError as error:
        raise EmbedError(f"this instance does not serve: {error}") from error
    status = MemberDirectory(directory).read_status()
    if status.can_lose < 0:
        raise EmbedError(f"this instance does not serve: {status.trouble or 'its member does not vote yet'}")
    if status.can_lose < can_lose:
        reason = f"start {status.missing}" if status.missing else "that needs more members"
        raise EmbedError(f"the cluster can lose {status.can_lose} of its members, not {can_lose}: {reason}")
    return status.can_lose


def find_running(path: str | os.PathLike[str]) -> MemberDirectory:
    """Returns the `MemberDirectory` at `path`. Raises EmbedError unless a member runs or restarts there."""
    if system.IS_WINDOWS:
        raise EmbedError(f"an embedded member {system.NOT_ON_WINDOWS}")
    directory = MemberDirectory(path)
    try:
        if not directory.root.exists():
            raise EmbedError(
                f"{directory.root} does not exist: name the directory that the program gives to EmbeddedEtcd"
            )
        if not any(
            lock.exists() and not is_free(lock) for lock in (directory.member_lock, directory.users_lock)
        ):
            raise EmbedError(f"no member runs in {directory.root}: start the program, or name its directory")
        directory.link_socket()
    except PermissionError:
        raise EmbedError(f"{directory.private} belongs to another user: run this as that user") from None
    except OSError as error:
        raise EmbedError(f"cannot reach the member in {directory.root} ({error})") from error
    return directory


class _Visit(Endpoints):
    def __init__(self, directory: MemberDirectory) -> None:
        super().__init__([directory.socket_url])
        self._directory = directory

    def cause(self) -> str:
        trouble = self._directory.read_status().trouble
        return f"; {trouble}" if trouble else ""
