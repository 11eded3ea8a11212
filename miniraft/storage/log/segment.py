"""The segment files of the log: their names, and their atomic creation."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from miniraft.storage.log.records import RecordKind, encode_head, encode_record

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.storage.log.disk import AppendFile, Disk
    from miniraft.storage.log.records import SegmentHead

SEGMENT_BYTES = 64 << 20  # as in etcd; the append that reaches this size is the segment's last one
UNFINISHED_SUFFIX = ".tmp"
_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")


class Segment(NamedTuple):
    """The parts of a segment's file name: `<sequence>-<first index>.wal`, both in hexadecimal."""

    sequence: int
    first_index: int

    @property
    def name(self) -> str:
        """The file's name."""
        return f"{self.sequence:016x}-{self.first_index:016x}.wal"


def segments_in(names: Iterable[str]) -> list[Segment]:
    """Returns the segments among the given file names, in order."""
    matches = (_NAME.fullmatch(name) for name in names)
    return sorted(Segment(int(match[1], 16), int(match[2], 16)) for match in matches if match)


def unfinished_in(names: Iterable[str]) -> list[str]:
    """Returns the names of segments whose creation was interrupted by a crash."""
    return [
        name
        for name in names
        if name.endswith(UNFINISHED_SUFFIX) and _NAME.fullmatch(name.removesuffix(UNFINISHED_SUFFIX))
    ]


def remove_unfinished(disk: Disk) -> None:
    """Removes segments whose creation was interrupted by a crash."""
    for name in unfinished_in(disk.list()):
        disk.remove(name)


def create_segment(
    disk: Disk, head: SegmentHead, previous: int, segment_bytes: int
) -> tuple[AppendFile, int, int]:
    """Creates a segment with its head record; returns the file, its length and the chain value.

    The file is renamed to its final name after the head is durable, so a crash never leaves a segment without
    a valid head. The rename is durable when this function returns. Raises OSError, in which case the log is
    unchanged. `previous` is the last chain value (running checksum) of the previous segment, and
    `segment_bytes` the space to preallocate.
    """
    record, chain = encode_record(RecordKind.SEGMENT, encode_head(head), 0, 0, previous)
    name = Segment(head.sequence, head.first_index).name
    unfinished = name + UNFINISHED_SUFFIX
    file = disk.create(unfinished, segment_bytes)
    try:
        file.append(record)
        file.sync()
        disk.rename(unfinished, name)
        disk.sync_directory()
    except OSError:
        file.close()
        raise
    return file, len(record), chain
