"""Reads the keys of a snapshot or of a stopped member, so that a check can tell where some data is."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.etcd_files.bolt.pages import BoltError
from miniraft.etcd_files.snapshot.contents import SnapshotError, compact_revision
from miniraft.etcd_files.snapshot.opening import open_contents
from miniraft.pb.kv_pb2 import KeyValue

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from miniraft.etcd_files.snapshot.contents import Contents

READ_ERRORS = (OSError, BoltError, SnapshotError, DecodeError)
Records = dict[bytes, KeyValue]  # by key


class History(NamedTuple):
    """What a snapshot or a stopped member has stored."""

    records: Records  # the last one of each key that has not been deleted
    puts: set[tuple[bytes, int]]  # the key and revision of each put that it still has
    compact_revision: int


def history_of(contents: Contents) -> History:
    """Reads all stored revisions. Raises one of READ_ERRORS."""
    history = History({}, set(), compact_revision(contents))
    for _, values in contents.runs(b"key"):
        for record in map(KeyValue.FromString, values):
            if record.version:
                history.records[record.key] = record
                history.puts.add((record.key, record.mod_revision))
            else:  # the record of a deletion has nothing but its key
                history.records.pop(record.key, None)
    return history


def history_in(directory: Path) -> History:
    """Reads a data directory. The history is empty if the directory is missing, damaged or in use."""
    try:
        with open_contents(directory) as contents:
            return history_of(contents)
    except READ_ERRORS:
        return History({}, set(), 0)


class Losses(NamedTuple):
    """The keys in which a copy is behind its original, each list sorted."""

    missing: list[bytes]
    outdated: list[bytes]
    revived: list[bytes]  # the original has deleted them


def losses(original: History, copy: Mapping[bytes, tuple[bytes, int]]) -> Losses:
    """Compares a stopped member's keys with a copy that has run on, given as values and their revisions.

    What the copy has written since is no loss. Its revision alone does not show that, because both sides may
    have counted on from the snapshot's. Say that only the copy has a key, with revision 40. If the original
    put that key at revision 40 too, it has deleted the key after the snapshot. If it did not, the key is new.
    Where the original has compacted revision 40, the key counts as deleted.
    """
    found = Losses(sorted(original.records.keys() - copy.keys()), [], [])
    for key, (value, revision) in sorted(copy.items()):
        record = original.records.get(key)
        if record is None:
            if (key, revision) in original.puts or revision <= original.compact_revision:
                found.revived.append(key)
        elif revision < record.mod_revision and value != record.value:
            found.outdated.append(key)
    return found
