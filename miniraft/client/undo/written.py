"""Finds the keys that certain revisions have written, so that the undo of a revert touches only those.

A list of the keys could be too long for a command line. So they are named by the revisions of the revert's
transactions, and the cluster's history tells which keys these have written.
"""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.client.undo.changes import Changes

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from miniraft.client.connection import Connection
    from miniraft.client.keyspace import Keys
    from miniraft.client.watches.watch import Event


class Written(NamedTuple):
    """The keys that certain revisions have written."""

    mod_revisions: dict[bytes, int]  # of those that nobody has changed since; 0 for a deleted one
    changed_since: set[bytes]


def spans_of(revisions: Iterable[int]) -> list[range]:
    """Returns the runs of consecutive revisions, in ascending order."""
    numbered = enumerate(sorted(revisions))
    runs = ([revision for _, revision in run] for _, run in groupby(numbered, lambda pair: pair[1] - pair[0]))
    return [range(run[0], run[-1] + 1) for run in runs]


async def read_history(
    connection: Connection,
    keys: Keys,
    start: int,
    where: Callable[[bytes], bool] | None,
    note: Callable[[Event], None],
) -> None:
    """Calls `note` with each change from the revision `start` on. Raises EtcdError."""
    changes: Changes[Any] = Changes(connection, keys, start, previous=False, where=where, progress=None)
    try:
        while (event := await changes._next(None)) is not None:
            note(event)
    finally:
        await changes._close()


async def find_written(
    connection: Connection, keys: Keys, where: Callable[[bytes], bool] | None, spans: Sequence[range]
) -> Written:
    """Returns the chosen keys that were written at these revisions. Raises EtcdError."""
    written = Written({}, set())

    def note(event: Event) -> None:
        is_chosen = any(event.revision in span for span in spans)
        if is_chosen and event.key not in written.changed_since:
            written.mod_revisions[event.key] = 0 if event.deleted else event.revision
        elif event.key in written.mod_revisions:
            del written.mod_revisions[event.key]
            written.changed_since.add(event.key)

    if spans:
        await read_history(connection, keys, min(span.start for span in spans), where, note)
    return written
