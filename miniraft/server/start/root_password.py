"""Turns authentication on before a member serves clients, and keeps root's password equal to a file.

The file is usually a mounted Kubernetes Secret.
"""

from __future__ import annotations

import asyncio
from asyncio.tasks import sleep
from typing import TYPE_CHECKING

from miniraft.common.system import read_named_file
from miniraft.errors import EtcdError
from miniraft.member.auth.credentials import MAX_PASSWORD_BYTES
from miniraft.member.auth.root_password import set_root_password
from miniraft.server.bridge import run
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.server.node import Node

PASSWORD_VARIABLE = "MINIRAFT_ROOT_PASSWORD_FILE"  # noqa: S105 (not a secret)
_LOOK_SECONDS, _RETRY_SECONDS = 2.0, 0.2


class RootPassword:
    """Sets the password at the start, and when the file changes.

    It does not undo other changes meanwhile: members get a changed Secret at different times.
    """

    def __init__(self, file: Path, node: Node) -> None:
        self._file = file
        self._node = node
        self._password = ""  # the last one that it has set or found
        self._problem = ""  # the last one that it has logged

    async def wait_until_required(self) -> None:
        """Sets root's password and turns authentication on; retries until it is on or the member stops."""
        node = self._node
        while not node.stopped.done():
            try:
                await self._apply(self._read())
            except ValueError as error:
                if not node.service.authorization.enabled:
                    node.fail(f"cannot turn authentication on: {error}")
                    return
            except EtcdError as error:
                self._report("info", error.message)
            if node.service.authorization.enabled:
                return
            await sleep(_RETRY_SECONDS)

    async def follow(self) -> None:
        """Polls the file and sets root's password whenever it has changed, until it is cancelled."""
        while True:
            await sleep(_LOOK_SECONDS)
            try:
                await self._apply(await asyncio.to_thread(self._read))
            except (ValueError, EtcdError) as error:
                self._report("warn", str(error))

    async def _apply(self, password: str) -> None:
        if password != self._password and await run(set_root_password(self._node.service, password)):
            log.event("info", "authentication is on, and root has the file's password", file=str(self._file))
        self._password = password
        self._problem = ""

    def _read(self) -> str:
        """Returns the password in the file. Raises ValueError if it is unreadable, empty or too long."""
        try:
            # A file often ends with a newline, which nobody could type.
            password = read_named_file(self._file, 2 * MAX_PASSWORD_BYTES).rstrip(b"\r\n")
            if 0 < len(password) <= MAX_PASSWORD_BYTES:
                return password.decode()
            problem = "is too long" if password else "is empty"
        except OSError as error:
            problem = f"cannot be read ({error.strerror})"
        except UnicodeDecodeError:
            problem = "is not UTF-8"
        raise ValueError(
            f"{self._file} ({PASSWORD_VARIABLE}) {problem}: put a password of 1 to {MAX_PASSWORD_BYTES} "
            "bytes into that file, or into the Secret that it comes from"
        )

    def _report(self, level: str, problem: str) -> None:
        if problem != self._problem:
            self._problem = problem
            log.event(
                level,
                "root's password is not set yet, and is tried again",
                cause="root-password-not-set",
                error=problem,
            )
