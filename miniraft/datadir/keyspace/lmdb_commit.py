"""One commit of an LMDB store.

py-lmdb releases the GIL around every put. In a thread beside a busy event loop, each put
then waits for the GIL (35 µs measured); on the event loop itself it costs 0.2 µs. So during a commit
the thread only begins and ends the transaction, and the event loop makes the changes in between
(`open`, `fill`, `write`). Changes that would block the loop for more than `LOOP_BUDGET_SECONDS` are made in
the thread. LMDB's write lock belongs to the thread that began the transaction, so the same thread must
end it. That lock is all that binds a transaction to a thread, but py-lmdb documents none of this as allowed:
`lmdb_file.check_library` refuses versions with which it has not been tested. Also, only py-lmdb's own build
of LMDB can copy a given state.
"""

from __future__ import annotations

import threading
from itertools import chain
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final

import lmdb

from miniraft.common.system import pause_thread
from miniraft.datadir.keyspace.packing import Packer, storing
from miniraft.storage.store import Bucket, Commit

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from miniraft.datadir.keyspace.lmdb_file import Tables
    from miniraft.datadir.keyspace.lmdb_store import LmdbStore
    from miniraft.datadir.keyspace.reclaiming import Work
    from miniraft.datadir.keyspace.uncommitted import Changes

    Layer = list[Changes]  # one for each bucket

LOOP_BUDGET_SECONDS = 0.005
_PAUSE_SECONDS = 0.001
_PART_OPERATIONS = 250
_PART_BYTES = 256 << 10
_NO_MORE: Final = object()


class LmdbCommit(Commit):
    """A write transaction, and the changes it commits."""

    def __init__(self, store: LmdbStore, layers: list[Layer], reclaiming: Work) -> None:
        self.layer_count = len(layers)
        self.written = False
        self._store = store
        self._layers = layers
        self._reclaiming = reclaiming
        self._transaction: Any = None
        self._reclaiming_parts: Iterator[None] = iter(())  # which come first
        self._parts: Iterator[None] = iter(())
        self._failure: OSError | None = None
        self._is_abandoned = False
        self._running = threading.Lock()  # held while the thread works; `abandon` waits for it

    def open(self) -> None:
        """Begins the transaction. Blocks. Optional; must run in the same thread as `write`.

        An error is raised by `write`, where the caller expects it.
        """
        with self._running:
            self._open()

    def _open(self) -> None:
        if self._transaction is None and not self._is_abandoned:
            try:
                self._transaction, self._parts = self._store.begin_write(self._layers)
                self._reclaiming_parts = self._reclaiming(self._transaction)
            except lmdb.Error as error:
                self._failure = self._store.fail_commit(error)

    def reclaim(self, budget_seconds: float, owed_parts: int) -> bool:
        """Frees the space of compacted revisions, on the event loop; returns whether there is more to do.

        Called after `open`. Works for `budget_seconds` or for `owed_parts` small parts, whichever is longer.
        """
        return self._advance(self._reclaiming_parts, budget_seconds, owed_parts)

    def fill(self, budget_seconds: float = LOOP_BUDGET_SECONDS) -> None:
        """Makes as many changes as fit into `budget_seconds`, on the event loop. Called after `open`."""
        self._advance(chain(self._reclaiming_parts, self._parts), budget_seconds)

    def _advance(self, parts: Iterator[None], budget_seconds: float, owed_parts: int = 0) -> bool:
        until = perf_counter() + budget_seconds
        try:
            while self._failure is None and (owed_parts > 0 or perf_counter() < until):
                owed_parts -= 1
                if next(parts, _NO_MORE) is _NO_MORE:
                    return False
        except lmdb.Error as error:
            self._failure = self._store.fail_commit(error)
        return self._failure is None

    def write(self) -> None:
        with self._running:
            if self.written or self._is_abandoned:
                raise ValueError("this commit was already written, or its store closed")
            self._open()
            try:
                if self._failure is not None:
                    raise self._failure
                for _ in chain(self._reclaiming_parts, self._parts):
                    pass
                self._transaction.commit()
                self.written = True
            except lmdb.Error as error:
                self._failure = self._store.fail_commit(error)
                raise self._failure from error
            finally:
                self._abort()  # here, in the thread that holds the write lock

    def finish(self) -> None:
        self._store.finish_commit(self)

    def release(self) -> None:
        """Frees the changes of a finished commit, a layer at a time. Blocks.

        Freeing a million objects at once would block the event loop.
        """
        while self._layers:
            del self._layers[-1]
            pause_thread(_PAUSE_SECONDS)

    def abandon(self) -> None:
        """Aborts the transaction unless it was written. Waits for a running `write`.

        After `open`, this belongs in the same thread.
        """
        with self._running:
            self._is_abandoned = True
            self._abort()

    def _abort(self) -> None:
        if self._transaction is not None and not self.written:
            self._reclaiming_parts = self._parts = iter(())
            self._transaction.abort()
            self._transaction = None


def make_changes(transaction: Any, tables: Tables, layers: Sequence[Layer]) -> Iterator[None]:
    """Makes the changes in a write transaction, oldest layer first; yields after every small part."""
    packer = Packer(transaction, tables)
    for layer in layers:
        for bucket, database, changes in zip(Bucket, tables.buckets, layer, strict=True):
            in_order = changes.between(b"", None)
            if in_order is None:
                continue
            with transaction.cursor(database) as cursor:
                for keys, values, deletes in _in_parts(in_order):
                    yield from _make_part(
                        cursor, packer if bucket is Bucket.KEY else None, keys, values, deletes
                    )
                    yield
    packer.finish()


def _make_part(
    cursor: Any, packer: Packer | None, keys: list[bytes], values: list[bytes], deletes: list[bytes]
) -> Iterator[None]:
    yield from _delete(cursor, packer, deletes)
    if not keys:
        return
    # Appending after the last key needs no search, and fills pages completely.
    append = not cursor.last() or keys[0] > cursor.key()
    if packer is not None and not append:
        yield from _delete(cursor, packer, keys)
    puts = list(zip(keys, map(storing(packer, values), keys, values), strict=True))
    consumed, _ = cursor.putmulti(puts, dupdata=False, append=append)
    if consumed != len(puts):
        raise lmdb.Error(f"only {consumed} of {len(puts)} changes were taken")


def _delete(cursor: Any, packer: Packer | None, keys: list[bytes]) -> Iterator[None]:
    """Deletes keys, with the other parts of packed values. Yields in between if it reads large values."""
    read_bytes = 0
    for key in keys:
        if not cursor.set_key(key):
            continue
        if packer is not None and packer.count:
            stored = cursor.value()
            packer.remove(key, stored)
            read_bytes += len(stored)
        cursor.delete()
        if read_bytes >= _PART_BYTES:
            read_bytes = 0
            yield


def _in_parts(
    changes: Iterator[tuple[bytes, bytes | None]],
) -> Iterator[tuple[list[bytes], list[bytes], list[bytes]]]:
    """Splits the changes into parts of limited size; yields the keys and values to put, and the deletes."""
    keys: list[bytes] = []
    values: list[bytes] = []
    deletes: list[bytes] = []
    part_bytes = 0
    for key, value in changes:
        if value is None:
            deletes.append(key)
        else:
            keys.append(key)
            values.append(value)
            part_bytes += len(value)
        if len(keys) + len(deletes) >= _PART_OPERATIONS or part_bytes >= _PART_BYTES:
            yield keys, values, deletes
            keys = []
            values = []
            deletes = []
            part_bytes = 0
    if keys or deletes:
        yield keys, values, deletes
