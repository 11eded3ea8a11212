"""Reloads a listener's TLS context when its certificate files change, as etcd does."""

from __future__ import annotations

import asyncio
import logging
from asyncio.tasks import sleep
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.server.tls.context import TlsError, server_context

if TYPE_CHECKING:
    from miniraft.server.tls.context import TlsOptions

_log = logging.getLogger("miniraft.listener")

_Signature = tuple[tuple[int, int, int], ...]


class ReloadingContext:
    """Keeps `context` up to date with the certificate files. Open connections keep their old context."""

    def __init__(self, options: TlsOptions) -> None:
        """Loads the files. Raises TlsError."""
        self._options = options
        self._loaded = self._signature()
        self.context = server_context(options)

    async def follow_files(self, interval_seconds: float) -> None:
        """Periodically loads changed files, if they are valid. Runs until cancelled."""
        rejected: _Signature = ()
        while True:
            await sleep(interval_seconds)
            signature = self._signature()
            if signature in ((), self._loaded, rejected):
                continue
            try:
                self.context = await asyncio.to_thread(server_context, self._options)
            except TlsError as error:
                rejected = signature
                _log.warning(
                    "changed certificate files are not used: %s", error, extra={"cause": "tls-files"}
                )
            else:
                self._loaded = signature
                _log.info("serving with the changed certificate files")

    def _signature(self) -> _Signature:
        """Returns a value that changes with the files; empty while one is missing, because it is replaced."""
        tls = self._options
        try:
            found = [Path(file).stat() for file in (tls.cert_file, tls.key_file, tls.trusted_ca_file) if file]
        except OSError:
            return ()
        return tuple((file.st_mtime_ns, file.st_size, file.st_ino) for file in found)
