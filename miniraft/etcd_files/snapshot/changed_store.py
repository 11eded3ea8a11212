"""A running member's store together with the changes that it had no disk space to commit."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.datadir.keyspace.uncommitted import merge
from miniraft.etcd_files.bolt.pages import LEAF_ELEMENT
from miniraft.etcd_files.bolt.writer import packed, pages_needed
from miniraft.etcd_files.snapshot.store_contents import StoreContents

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from pathlib import Path

    from miniraft.etcd_files.bolt.writer import Packed
    from miniraft.storage.runs import Run

_RUN_BYTES = 64 << 10


class ChangedStoreContents(StoreContents):
    """The contents of a store as they will be after its next commit."""

    def __init__(self, path: Path, parts: Iterable[tuple[bytes, dict[bytes, bytes | None]]]) -> None:
        """Opens the store at `path`, to be read with the uncommitted changes in `parts` applied.

        `parts` has the changes of each bucket, as `LmdbStore.uncommitted` gives them.
        """
        self._changes: dict[bytes, dict[bytes, bytes | None]] = {}
        for bucket, changes in parts:
            self._changes.setdefault(bucket, {}).update(changes)
        super().__init__(path)

    def page_count(self) -> int:
        """Returns an upper bound for the pages of the export. A changed pair is counted twice."""
        added_bytes = sum(
            LEAF_ELEMENT.size + len(key) + len(value)
            for changes in self._changes.values()
            for key, value in changes.items()
            if value is not None
        )
        return super().page_count() + pages_needed(added_bytes, len(self._changes))

    def runs(self, bucket: bytes) -> Iterator[Run]:
        stored = (pair for run in super().runs(bucket) for pair in zip(*run, strict=True))
        keys: list[bytes] = []
        values: list[bytes] = []
        run_bytes = 0
        for key, value in merge(stored, iter(sorted(self._changes.get(bucket, {}).items()))):
            keys.append(key)
            values.append(value)
            run_bytes += LEAF_ELEMENT.size + len(key) + len(value)
            if run_bytes >= _RUN_BYTES:
                yield keys, values
                keys = []
                values = []
                run_bytes = 0
        if keys:
            yield keys, values

    def walk_packed(self) -> Iterator[tuple[bytes, Iterator[Packed]]]:
        for bucket, runs in self.walk():
            yield bucket, map(packed, runs)
