"""Moved to `miniraft/view/counted_writes.py`."""

from miniraft.view.counted_writes import KEY, MAX_WAITING, PERIOD_SECONDS, CountedWrites

__all__ = ["KEY", "MAX_WAITING", "PERIOD_SECONDS", "CountedWrites"]
