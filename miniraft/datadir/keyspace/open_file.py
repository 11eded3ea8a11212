"""A keyspace file that is open, and the one owner of its lifetime.

Threads and processes go on reading a file after a defragmentation has replaced it. So whoever reads outside
the event loop gets its state here, and a replaced file is closed when the last of these states has ended.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from miniraft.datadir.keyspace.committed_state import CommittedState
from miniraft.datadir.keyspace.lmdb_file import check_length, open_file, open_tables

if TYPE_CHECKING:
    from pathlib import Path


class OpenFile:
    """LMDB's environment and tables for one file, and the states that are being read."""

    def __init__(self, path: Path, map_bytes: int, *, unsafe_no_fsync: bool) -> None:
        """Opens and checks the file. Raises OSError, including StoreDamaged."""
        self.environment, self.map_bytes = open_file(path, map_bytes, unsafe_no_fsync=unsafe_no_fsync)
        try:
            check_length(self.environment, path)
            self.tables = open_tables(self.environment, path)
        except BaseException:
            self.environment.close()
            raise
        self._lock = threading.Lock()  # states end in other threads
        self._states: list[CommittedState] = []
        self._is_replaced = False

    @property
    def states(self) -> list[CommittedState]:
        """The states in use. LMDB keeps their pages, and its map cannot grow until they end."""
        with self._lock:
            return self._states.copy()

    def new_state(self, name: str) -> CommittedState:
        """Returns the last committed state. `name`: that of the store, for messages. Raises OSError."""
        state = CommittedState(self.environment, self.tables, name, self._state_ended)
        with self._lock:
            self._states.append(state)
        return state

    def close_when_unused(self) -> None:
        """Closes a file that was replaced: now, or in the thread that ends its last state. Blocks."""
        with self._lock:
            self._is_replaced = True
            is_unused = not self._states
        if is_unused:
            self.environment.close()

    def close(self) -> None:
        """Ends all states, and closes the file. Waits for threads that are reading."""
        for state in self.states:
            state.abandon()
        self.environment.close()

    def _state_ended(self, state: CommittedState) -> None:
        with self._lock:
            self._states.remove(state)
            is_unused = self._is_replaced and not self._states
        if is_unused:
            self.environment.close()
