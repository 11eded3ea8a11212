"""Sizes that choose between code paths, and never change a result.

A server uses the defaults. The simulator gives each member other, often tiny ones, so that small data takes
the paths of large data, and members that apply the same log check those paths against each other.
"""

from __future__ import annotations

from dataclasses import dataclass

from miniraft.storage.steps import STEP_BYTES, STEP_KEYS


@dataclass(slots=True)
class Thresholds:
    """The sizes at which storage work is split into steps or batched. Each is from 1 to its default."""

    step_keys: int = STEP_KEYS  # that one step of a read or write handles
    step_bytes: int = STEP_BYTES
    step_entries: int = 500  # log entries that one step applies, in about 5 ms
    step_events: int = 2000  # that one step of a watch's replay reads or sends
    steps_at_once: int = 64  # if a write's events need more steps, its watchers replay it instead
    kept_changes: int = 2000  # if a write has more, all watchers replay it
    short_operations: int = 64  # a transaction with fewer may run in one step: see `short_transaction.py`
    batch_puts: int = 4  # from so many operations on, a transaction is searched for a batch of plain puts


DEFAULT_THRESHOLDS = Thresholds()
