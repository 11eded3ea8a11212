"""The process of an embedded member. It ends when its last user is gone, or its settings have changed."""

from __future__ import annotations

import contextlib
import errno
import gc
import logging
import os
import signal
import socket
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import uvloop

from miniraft.common import system
from miniraft.common.background import restarting_thread
from miniraft.common.system import pause_thread
from miniraft.embed.directory import SOCKET_NAME, TOOLS_SOCKET_NAME, MemberDirectory, Phase
from miniraft.embed.locks import FileLock
from miniraft.embed.members import listening_address
from miniraft.embed.placement import Embedded
from miniraft.local.process import MAX_LOG_BYTES, STOP_TIMEOUT_SECONDS
from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import load
from miniraft.server.reporting import log
from miniraft.server.server import run_server

if TYPE_CHECKING:
    from miniraft.embed.directory import EmbedSettings

HISTORY = "1h"
_POLL_SECONDS = 0.05
_SOCKET_URL = f"unix://{SOCKET_NAME}"  # in the working directory, however long its path is
_ALONE_URL = "unix://peer:0"  # a socket in the working directory, at which no cluster can expect it
# systemd sends these to all processes of a service, and the program needs its member until it has ended.
_FOR_THE_PROGRAM = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)


def main() -> None:
    """Runs the member. `sys.argv` has its directory, member.lock's descriptor, and the parent's release."""
    gc.disable()  # until the member has started, as in the command `miniraft`
    directory, descriptor = MemberDirectory(sys.argv[1]), int(sys.argv[2])
    os.set_inheritable(descriptor, False)
    os.environ.pop("NOTIFY_SOCKET", None)  # systemd would take this member's stop for the program's
    signal.pthread_sigmask(signal.SIG_SETMASK, _FOR_THE_PROGRAM)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the program may ignore it
    system.set_title(("miniraft: embedded member in", str(directory.root)))
    log.configure("json")
    if (settings := directory.read_settings()) is None:
        sys.exit(f"{directory.settings_file} is missing")
    if not _holds_sockets():
        sys.exit(
            f"{directory.root} cannot hold a Unix socket, through which the program reaches its member: "
            "choose a directory on another file system; in WSL, one in the home directory"
        )
    watchdog = _Watchdog(directory, settings, FileLock(directory.member_lock, descriptor))
    watchdog.end_if_directory_is_lost()  # its thread's first check could come too late
    restarting_thread("watchdog", watchdog.run).start()
    for file, text in zip(directory.tls_files, settings.certificates, strict=False):
        directory.write(file, text)
    try:
        config = load(_flags(directory, settings), {}).config
    except ConfigError as error:
        sys.exit(f"{error.message} ({error.fix})")
    placement = Embedded(config, directory, settings, release=sys.argv[3])
    logging.root.addHandler(_FatalHandler(placement))
    gc.freeze()
    os._exit(uvloop.run(run_server(config, placement)))  # at once: the last user may be waiting


def _holds_sockets() -> bool:
    """Whether the working directory's file system supports Unix sockets.

    Other errors, such as a full disk, are ignored here: they get better messages later.
    """
    probe = Path("probe.sock")
    try:
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(str(probe))
    except OSError as error:
        return error.errno not in (errno.EOPNOTSUPP, errno.EPERM)
    finally:
        probe.unlink(missing_ok=True)
    return True


def _flags(directory: MemberDirectory, settings: EmbedSettings) -> list[str]:
    flags: dict[str, object] = {
        "name": settings.name,
        "data-dir": directory.root,
        "self-heal": "true",
        "auto-defragment": "true",
        "auto-compaction-retention": HISTORY,
        "listen-client-urls": _SOCKET_URL,
        "advertise-client-urls": directory.socket_url,
        "listen-peer-urls": _ALONE_URL,
        "initial-advertise-peer-urls": _ALONE_URL,
        "initial-cluster": f"{settings.name}={_ALONE_URL}",
    }
    if settings.members:
        flags |= _cluster_flags(directory, settings)
    return [f"--{name}={value}" for name, value in flags.items()]


def _cluster_flags(directory: MemberDirectory, settings: EmbedSettings) -> dict[str, object]:
    url = settings.members[settings.name]
    host, port = listening_address(url, settings.listen)
    without_port = url.rpartition(":")[0]
    listening = f"https://[{host}]" if ":" in host else f"https://{host}"
    tools_port = _free_port()
    flags: dict[str, object] = {
        "listen-client-urls": f"{_SOCKET_URL},unixs://{TOOLS_SOCKET_NAME},{listening}:{tools_port}",
        "advertise-client-urls": f"{without_port}:{tools_port}",
        "listen-peer-urls": f"{listening}:{port}",
        "initial-advertise-peer-urls": url,
        "initial-cluster": ",".join(f"{name}={url}" for name, url in settings.members.items()),
        "peer-skip-client-san-verification": "true",  # whoever has the secret can issue any address
        "tls-min-version": "TLS1.3",
    }
    for prefix in ("", "peer-"):
        flags |= {
            f"{prefix}trusted-ca-file": directory.tls_files.cacert,
            f"{prefix}cert-file": directory.tls_files.cert,
            f"{prefix}key-file": directory.tls_files.key,
            f"{prefix}client-cert-auth": "true",
        }
    return flags


def _free_port() -> int:
    """Returns a TCP port that is free now.

    Port 0 would not do, because the member must advertise the port.
    """
    with socket.socket() as probe:
        probe.bind(("", 0))
        return int(probe.getsockname()[1])


class _FatalHandler(logging.Handler):
    """A log handler that writes a fatal error to the status file, for the processes that use the member."""

    def __init__(self, placement: Embedded) -> None:
        super().__init__(log.LEVELS["fatal"])
        self._placement = placement

    def emit(self, record: logging.LogRecord) -> None:
        if isinstance(record.msg, log.LogEvent):
            fields = record.msg.fields
            parts = (fields.get("error", record.msg.message), fields.get("fix"))
            self._placement.report(Phase.FAILED, "; ".join(filter(None, parts)))


class _Watchdog:
    """Ends the member when its last user is gone or its settings change, and rotates its log.

    It runs in a thread, so that even a member that hangs does not outlive its users.
    """

    def __init__(self, directory: MemberDirectory, settings: EmbedSettings, own_lock: FileLock) -> None:
        self._directory = directory
        self._settings_id = settings.id
        self._own_lock = own_lock
        self._no_users = FileLock(directory.users_lock)

    def run(self) -> None:
        while not (reason := self._reason_to_end()):
            self._rotate_log()
            pause_thread(_POLL_SECONDS)
        log.event("info", reason)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
        signal.raise_signal(signal.SIGTERM)
        pause_thread(STOP_TIMEOUT_SECONDS)
        os._exit(1)

    def end_if_directory_is_lost(self) -> None:
        """Exits at once if the directory was deleted or replaced: a clean stop could write to the new one."""
        with contextlib.suppress(OSError):
            if not self._own_lock.is_held:
                os._exit(1)

    def _reason_to_end(self) -> str:
        self.end_if_directory_is_lost()
        with contextlib.suppress(OSError):  # such as too many open files: the next check decides
            if self._no_users.take():  # and keeps it, so that a new user waits for the next member
                return "the last process that used this member is gone"
            settings = self._directory.read_settings()
            if settings is not None and settings.id != self._settings_id:
                return "a process has entered with other settings"
        return ""

    def _rotate_log(self) -> None:
        file = self._directory.log_file
        with contextlib.suppress(OSError):
            if file.stat().st_size > MAX_LOG_BYTES:
                file.replace(file.with_suffix(".log.old"))
                with file.open("a") as new:
                    os.dup2(new.fileno(), sys.stdout.fileno())
                    os.dup2(new.fileno(), sys.stderr.fileno())
