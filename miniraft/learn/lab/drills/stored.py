"""Reads the keys of a snapshot or of a stopped member, so that a check can tell where some data is."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.etcd_files.bolt.pages import BoltError
from miniraft.etcd_files.snapshot.contents import SnapshotError, open_contents
from miniraft.pb.kv_pb2 import KeyValue

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from miniraft.etcd_files.snapshot.contents import Contents

READ_ERRORS = (OSError, BoltError, SnapshotError, DecodeError)
Records = dict[bytes, KeyValue]  # by key


def latest_records(contents: Contents) -> Records:
    """Returns the last record of each key that has not been deleted. Raises one of READ_ERRORS."""
    history = (KeyValue.FromString(value) for _, values in contents.runs(b"key") for value in values)
    latest = {record.key: record for record in history}
    # The record of a deletion has nothing but its key.
    return {key: record for key, record in latest.items() if record.version}


def records_in(directory: Path) -> Records:
    """Returns the keys in a data directory. There are none if it is missing, damaged or in use."""
    try:
        with open_contents(directory) as contents:
            return latest_records(contents)
    except READ_ERRORS:
        return {}


class Losses(NamedTuple):
    """The keys in which a copy is behind its original, each list sorted."""

    missing: list[bytes]
    outdated: list[bytes]
    revived: list[bytes]  # the original has deleted them


def losses(original: Records, copy: Mapping[bytes, tuple[bytes, int]]) -> Losses:
    """Compares a stopped member's keys with a copy that has run on, given as values and their revisions.

    What the copy has written since is no loss, and has a higher revision. Say the original ends at revision
    50. A key of revision 40 that only the copy has was deleted after the snapshot; one of revision 60 is new.
    """
    last_revision = max(record.mod_revision for record in original.values())
    found = Losses(sorted(original.keys() - copy.keys()), [], [])
    for key, (value, revision) in sorted(copy.items()):
        record = original.get(key)
        if record is None:
            if revision <= last_revision:
                found.revived.append(key)
        elif revision < record.mod_revision and value != record.value:
            found.outdated.append(key)
    return found
