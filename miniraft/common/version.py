"""miniraft's own version, those that a member reports to clients, and the one that members agree on.

All but `RELEASE` are versions of the etcd API served. etcd's clients parse
`major.minor.patch` as three integers, so nothing may be appended.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from miniraft.errors import ClusterVersionUnknown, DowngradeVersionFormat, DowngradeVersionInvalid

if TYPE_CHECKING:
    from collections.abc import Iterable

RELEASE = "0.14.0"  # rises with each release, here and in pyproject.toml
SERVER_VERSION = "3.7.1"
CLUSTER_VERSION = "3.7.0"
STORAGE_VERSION = "3.7.0"
API_VERSION = "3.7"

_VERSION = re.compile(r"(0|[1-9]\d{0,8})\.(0|[1-9]\d{0,8})(?:\.(0|[1-9]\d{0,8})(?:-[0-9A-Za-z.-]+)?)?")


class Version(NamedTuple):
    """The part of a version that matters for compatibility within a cluster."""

    major: int
    minor: int

    def __str__(self) -> str:
        return f"{self.major}.{self.minor}.0"


def parse_version(text: str) -> Version:
    """Parses `X.Y` or `X.Y.Z`. Raises ValueError."""
    match = _VERSION.fullmatch(text)
    if match is None:
        raise ValueError(f"{text!r} is not a version of the form X.Y.Z")
    return Version(int(match[1]), int(match[2]))


def lowest_version(versions: Iterable[str]) -> str:
    """Returns the lowest of the versions as `X.Y.0`: all members support it. Raises ValueError."""
    return str(min(parse_version(version) for version in versions))


def check_downgrade(target: str, cluster_version: str) -> None:
    """Checks that a downgrade target is exactly one minor version below the cluster's.

    Raises DowngradeVersionFormat, ClusterVersionUnknown or DowngradeVersionInvalid,
    checked in this order as in etcd.
    """
    try:
        requested = parse_version(target)
    except ValueError:
        raise DowngradeVersionFormat from None
    if not cluster_version:
        raise ClusterVersionUnknown
    current = parse_version(cluster_version)
    if requested != Version(current.major, current.minor - 1):
        raise DowngradeVersionInvalid
