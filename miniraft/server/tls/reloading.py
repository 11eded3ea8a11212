"""Reloads a listener's TLS context when its certificate files change, as etcd does.

A member that cannot read a new file says so in its log, keeps its old certificate, and tries again every
second. After a reload, it gives the same warnings about the certificate as at a start.
"""

from __future__ import annotations

import asyncio
import logging
from asyncio.tasks import sleep
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.server.tls.context import TlsError, read_certificates, server_context
from miniraft.server.tls.handshake import describe_tls_error
from miniraft.server.tls.rehearsal import rehearse

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.server.tls.context import TlsOptions
    from miniraft.server.tls.handshake import ServerContext

_log = logging.getLogger("miniraft.listener")

_Signature = tuple[tuple[int, int, int], ...]


class ReloadingContext:
    """Keeps `context` up to date with the certificate files. Open connections keep their old context."""

    def __init__(self, options: TlsOptions, warn_of_files: Callable[[], None] = lambda: None) -> None:
        """Loads the files. Raises TlsError.

        `warn_of_files` is called in a thread after each reload, to log what a start would warn of.
        """
        self._options = options
        self._warn_of_files = warn_of_files
        self._reported: tuple[_Signature, str] | None = None  # the last files that were not used, and why
        self._loaded = self._signature()
        self._checked = self._loaded  # by the start
        self.context = server_context(options)

    async def follow_files(self, interval_seconds: float) -> None:
        """Periodically loads changed files, if they are valid. Runs until cancelled."""
        while True:
            await sleep(interval_seconds)
            signature = self._signature()
            # One interval after the reload, so that a copy of several files has ended.
            if signature == self._loaded and signature != self._checked:
                await asyncio.to_thread(self._warn_of_files)
                await self._warn_if_refused()
                self._checked = signature
            if signature in ((), self._loaded):
                continue
            try:
                self.context = await asyncio.to_thread(self._load_changed)
            except TlsError as error:
                # The next look tries again, because a remedy such as `chown` does not change the signature.
                if self._reported != (signature, str(error)):
                    self._reported = (signature, str(error))
                    _log.warning(
                        "changed certificate files are not used: %s", error, extra={"cause": "tls-files"}
                    )
            else:
                self._loaded = signature
                _log.info("serving with the changed certificate files")

    def _load_changed(self) -> ServerContext:
        """Raises TlsError also for a certificate that OpenSSL would load, but the next start would not."""
        tls = self._options
        for flag, file in (
            ("cert-file", tls.cert_file),
            ("client-cert-file", tls.client_cert_file),
            ("trusted-ca-file", tls.trusted_ca_file),
        ):
            if file:
                read_certificates(f"--{tls.flag_prefix}{flag}", file, is_own=flag.endswith("cert-file"))
        return server_context(tls)

    async def _warn_if_refused(self) -> None:
        """Repeats the start's trial handshake, because open connections hide a mistake until a restart."""
        tls = self._options
        refusal = await asyncio.to_thread(rehearse, tls)
        if refusal is None or self._signature() != self._loaded:
            return
        flags = [f"--{tls.flag_prefix}cert-file={tls.cert_file}"]
        if tls.client_cert_file not in ("", tls.cert_file):
            flags.append(f"--peer-client-cert-file={tls.client_cert_file}")
        if tls.flag_prefix and tls.trusted_ca_file:
            flags.append(f"--peer-trusted-ca-file={tls.trusted_ca_file}")
        _log.warning(
            "a trial handshake with the changed certificate files failed (%s). Open connections go on, but "
            "new ones may fail: before you restart any member, check %s",
            describe_tls_error(refusal.error),
            " and ".join(flags),
            extra={"cause": "tls-files"},
        )

    def _signature(self) -> _Signature:
        """Returns a value that changes with the files; empty while one is missing, because it is replaced."""
        tls = self._options
        files = (tls.cert_file, tls.key_file, tls.trusted_ca_file, tls.client_cert_file, tls.client_key_file)
        try:
            found = [Path(file).stat() for file in files if file]
        except OSError:
            return ()
        return tuple((file.st_mtime_ns, file.st_size, file.st_ino) for file in found)
