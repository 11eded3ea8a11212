"""The files of an embedded member: a data directory, and in it `embed/`, which only its owner can access.

A *user* is a process of the program that uses the member; it *enters* when it starts `EmbeddedEtcd`. New
settings are on *trial* until the member has started with them.

settings.json   what the member is to run with; while they are on trial, also the last that have worked
status.json     how far the member's start has come, and why it does not serve
entry.lock      held by the process that enters; a trial without it has lost its process
release-*.lock  shared by the users that have this release of miniraft
users.lock      shared by the processes that use the member; exclusive while the member ends
member.lock     held by the member; whoever else gets it starts one, and hands it over
log.lock        held by the one process that passes member.log on to `logging`
client.sock     for the program's clients; if its path is too long, each links to it from its own /tmp
tools.sock      the same with TLS, because etcdctl uses its certificates for all endpoints or for none
ca.crt, member.crt, member.key

During a rolling deployment, two releases share these files.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import stat
import tempfile
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

from miniraft.certs import ClientFiles, client_certificate
from miniraft.common import system
from miniraft.common.small_file import replace_small_file
from miniraft.common.version import RELEASE
from miniraft.datadir.layout import identity_file
from miniraft.local.control import MAX_SOCKET_PATH

SOCKET_NAME, TOOLS_SOCKET_NAME = "client.sock", "tools.sock"
IS_STARTING = "the member is starting"
_FILE_MODE = 0o600
_PRIVATE_MODE = 0o700
_FITS_IN_A_URL = re.compile(r"[\w/. +@~-]+", re.ASCII)


class EmbedError(Exception):
    """An embedded member cannot start, or is not ready. The message says why, and what to do."""


class EmbedSettings(NamedTuple):
    """The settings that an embedded member runs with, as stored in settings.json.

    For a member without a cluster, `members` and `fingerprint` are empty.
    """

    name: str
    members: dict[str, str]  # peer URLs, by name
    fingerprint: str  # of the secret
    release: str  # of the process that wrote them; then + and what tells this trial from others; see `listen`
    certificates: tuple[str, ...] = ()  # see `Certificates`
    last_good: dict[str, Any] | None = None  # only during a trial; empty if there were none

    @property
    def id(self) -> str:
        """A hash of the settings. The member ends when it changes, so all releases must compute it alike."""
        essence = json.dumps([self.name, self.members, self.fingerprint, self.release, []])
        return hashlib.sha256(essence.encode()).hexdigest()[:16]

    @property
    def listen(self) -> str:
        """The `listen` argument, or "". The stored format has it in `release`."""
        return self.release.partition(" ")[2]

    def marked(self, trial: str, listen: str) -> EmbedSettings:
        """Returns the settings with `release` set to this release, the trial's id and `listen`."""
        return self._replace(release=f"{RELEASE}+{trial} {listen}".strip())


class Phase(StrEnum):
    """How far a member's start has come."""

    STARTING = "starting"
    STARTED = "started"  # its ports are open, and it has found no mistake; it need not have a majority
    FAILED = "failed"


class Status(NamedTuple):
    """The contents of status.json: the latest report of the member, or of the process that starts it."""

    phase: str = ""
    trouble: str = ""
    settings_id: str = ""
    release: str = ""  # of the process that has started it
    can_lose: int = -1  # of the connected voters; less than 0 unless it is one, and serves
    missing: str = ""  # the names of the other voters


class MemberDirectory:
    """The paths of an embedded member's files, and access to them. Methods raise OSError."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.root = Path(path).resolve()
        self.private = self.root / "embed"
        self.settings_file = self.private / "settings.json"
        self.status_file = self.private / "status.json"
        self.entry_lock = self.private / "entry.lock"
        self.users_lock = self.private / "users.lock"
        self.member_lock = self.private / "member.lock"
        self.log_lock = self.private / "log.lock"
        self.log_file = self.private / "member.log"
        self.tls_files: ClientFiles = client_certificate(self.private, "member")
        self.socket = self.private / SOCKET_NAME
        if len(bytes(self.socket)) > MAX_SOCKET_PATH or not _FITS_IN_A_URL.fullmatch(str(self.socket)):
            # Not $TMPDIR, which may be long, and differ between the processes.
            digest = hashlib.sha256(bytes(self.root)).hexdigest()[:24]
            self.socket = Path("/tmp", f"miniraft-{digest}", SOCKET_NAME)  # noqa: S108 (checked before use)
        self.socket_url = f"unix://{self.socket}"

    def make(self) -> None:
        """Creates the private directory and socket links, closed to other users. Also raises EmbedError."""
        _make_private(self.private, self.root)
        self.link_socket()

    def link_socket(self) -> None:
        """Links `socket` in /tmp to the member's socket, if the real path is unusable.

        Also raises EmbedError.
        """
        if self.socket.parent == self.private:
            return
        _make_private(self.socket.parent, self.root)
        for name in (SOCKET_NAME, TOOLS_SOCKET_NAME):
            with contextlib.suppress(FileExistsError):
                self.socket.with_name(name).symlink_to(self.private / name)

    def release_lock(self, release: str) -> Path:
        """Returns the path of the lock file that the users with this release of miniraft share."""
        return self.private / f"release-{release}.lock"

    def has_data(self) -> bool:
        """Whether the member has bootstrapped or joined a cluster."""
        return identity_file(self.root).exists()

    def read_settings(self) -> EmbedSettings | None:
        """Returns the stored settings; None if they are missing or unreadable."""
        try:
            return EmbedSettings(**_read(self.settings_file, EmbedSettings._fields))
        except (FileNotFoundError, ValueError, TypeError):
            return None

    def write_settings(self, settings: EmbedSettings) -> None:
        """Replaces the stored settings durably, because they also say whose data the directory has."""
        self._store_settings(json.dumps(settings._asdict()))

    def _store_settings(self, text: str) -> None:
        replace_small_file(self.settings_file, text.encode(), mode=_FILE_MODE, is_synced=True)

    def undo_trial(self) -> bool:
        """Replaces settings on trial by the last ones that worked, or deletes them if there are none.

        Returns False if no settings are on trial. The caller must hold entry.lock.
        """
        found = self.read_settings()
        if found is None or found.last_good is None:
            return False
        if found.last_good:
            self._store_settings(json.dumps(found.last_good))
        else:
            self.settings_file.unlink()
        return True

    def read_status(self) -> Status:
        """Returns the stored status; an empty one if there is none."""
        try:
            return Status(**_read(self.status_file, Status._fields))
        except (OSError, ValueError, TypeError):
            return Status()

    def write_status(self, status: Status) -> None:
        """Replaces the stored status. Only the holder of member.lock may call this."""
        self.write(self.status_file, json.dumps(status._asdict()))

    def write(self, file: Path, text: str) -> None:
        """Replaces a file atomically."""
        replace_small_file(file, text.encode(), mode=_FILE_MODE, is_synced=False)

    def check_writable(self) -> None:
        """Raises OSError if no status could be written now, as on a full disk."""
        with tempfile.TemporaryFile(dir=self.private) as file:
            file.write(IS_STARTING.encode())


def _read(file: Path, known: tuple[str, ...]) -> dict[str, Any]:
    return {name: value for name, value in dict(json.loads(file.read_bytes())).items() if name in known}


def _make_private(directory: Path, root: Path) -> None:
    _make_durably(directory)
    found = directory.lstat()
    if found.st_uid != os.geteuid() or not stat.S_ISDIR(found.st_mode):
        raise EmbedError(
            f"{directory} is not a directory of this user: run all processes that share {root} as one user, "
            "and make that its owner"
        )
    if stat.S_IMODE(found.st_mode) != _PRIVATE_MODE:
        directory.chmod(_PRIVATE_MODE)


def _make_durably(directory: Path) -> None:
    if not directory.is_dir():
        _make_durably(directory.parent)
        directory.mkdir(_PRIVATE_MODE, exist_ok=True)
        system.sync_name(directory)
