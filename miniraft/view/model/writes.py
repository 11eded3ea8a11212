"""Describes clients' writes as events of the cluster: one by one, or summed up while there are many."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.view.model.records import key_text, operation_text

if TYPE_CHECKING:
    from miniraft.pb.observer_pb2 import Entry, State

# After a sentence, writes are summed up for this long. That doubles while they go on.
MIN_PAUSE_MS, MAX_PAUSE_MS = 500, 8000
_OF_CLIENTS = ("put", "delete", "txn", "lease grant", "lease revoke", "compact", "auth ", "user", "role")


class Writes:
    """Counts the writes that are applied after the initial `state`, and describes them at a limited rate."""

    def __init__(self, state: State) -> None:
        self._index = state.applied_index
        self._revision = state.revision
        self._count = 0
        self._last: Entry | None = None
        self._time_ms = 0.0
        self._pause_ms = MIN_PAUSE_MS
        self._quiet_until_ms = 0.0

    def see(self, state: State, time_ms: float) -> None:
        """Counts the writes since the last call, given the state of the member that has applied the most."""
        new = [entry for entry in state.log if self._index < entry.index <= state.applied_index]
        written = [entry for entry in new if entry.operation.startswith(_OF_CLIENTS)]
        if state.revision == self._revision:  # so its puts were refused, as under an alarm
            written = [entry for entry in written if entry.operation != "put"]
        # The revision also counts what the end of the log no longer shows. But an entry writes at most one
        # revision, so a larger step is that of a restore, which raises the revision without any write.
        revisions = state.revision - self._revision
        is_raised = revisions > state.applied_index - self._index
        count = len(written) if is_raised else max(len(written), revisions)
        if count:
            self._count += count
            self._last = written[-1] if written else None
            self._time_ms = time_ms
        self._index = state.applied_index
        self._revision = state.revision

    def sentence(self, now_ms: float) -> tuple[float, int, str] | None:
        """Describes the writes counted since the last description; None if there are none, or it is too soon.

        Returns their time, the id of the member that received the last one (or 0), and the text.
        """
        if not self._count or now_ms < self._quiet_until_ms:
            return None
        count, last, self._count = self._count, self._last, 0
        self._pause_ms = min(2 * self._pause_ms, MAX_PAUSE_MS) if count > 1 else MIN_PAUSE_MS
        self._quiet_until_ms = now_ms + self._pause_ms
        if last is None:
            noun = "writes" if count > 1 else "write"
            return self._time_ms, 0, f"{count} {noun}, now at revision {self._revision}"
        what = f'{operation_text(last)} "{key_text(last.key)}"' if last.key else last.operation
        many = f"{count} writes, the last: " if count > 1 else ""
        return self._time_ms, last.origin, f"{many}{what} (entry {last.index}, term {last.term})"
