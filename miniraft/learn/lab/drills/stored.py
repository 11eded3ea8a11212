"""Reads the keys of a snapshot or of a stopped member, so that a check can tell where some data is."""

from __future__ import annotations

from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.etcd_files.bolt.pages import BoltError
from miniraft.etcd_files.snapshot.contents import SnapshotError, open_contents
from miniraft.pb.kv_pb2 import KeyValue

if TYPE_CHECKING:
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
