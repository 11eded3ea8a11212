"""The releases of etcd whose formats miniraft knows."""

from __future__ import annotations

import re

from miniraft.common.version import API_VERSION, Version, parse_version
from miniraft.etcd_files import FilesError

STORAGE_VERSION_KEY = b"storageVersion"  # in the bucket `meta`, from etcd 3.6 on
Release = tuple[int, int]  # (5, 30) is etcd 3.5.30

_OLDEST, _NEWEST = Version(3, 4), parse_version(API_VERSION)
KNOWN = f"{_OLDEST.major}.{_OLDEST.minor} to {API_VERSION}"


class NewerFormatError(FilesError):
    """A later etcd than the known ones wrote the file."""


def check_storage_version(stored: bytes | None, file: object) -> None:
    """Raises NewerFormatError if a storage version is too new, or ValueError if it is malformed.

    An empty one is accepted: etcd 3.6 leaves it so while it is upgrading. `stored` is the version in the
    database, and `file` names that in the message.
    """
    if stored and (version := parse_version(stored.decode())) > _NEWEST:
        raise NewerFormatError(
            f"{file} has the format of etcd {version}, but miniraft reads those of {KNOWN}"
        )


def parse_release(text: str) -> Release:
    """Parses a release such as 3.5.21 into (5, 21). Raises ValueError, also for an unknown one."""
    found = re.fullmatch(r"v?3\.([0-9]{1,3})\.([0-9]{1,3})([-+].*)?", text)
    if found is None or not _OLDEST <= Version(3, int(found[1])) <= _NEWEST:
        raise ValueError(f"{text!r} is not a release of {KNOWN}, such as 3.5.21")
    return int(found[1]), int(found[2])
