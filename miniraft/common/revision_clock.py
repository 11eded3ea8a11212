"""The clock from which a restored or forced cluster takes its revision (`member/start/revision_bump.py`)."""

from __future__ import annotations

MIN_BUMP = 10**9  # what a bump adds at least if the clock is of no use; etcd's manual suggests it too
MIN_BY_CLOCK = 10**12  # the clock passed this in April 2025, and no cluster gets there by its writes
_EPOCH_SECONDS = 1_735_689_600  # 2025-01-01
_REVISIONS_PER_SECOND = 100_000  # more than a cluster writes, so that its revision never overtakes the clock


def term_at(unix_seconds: float) -> int:
    """Returns a time, counted in terms. No cluster keeps up an election every second."""
    return int(unix_seconds - _EPOCH_SECONDS)


def revision_at(unix_seconds: float) -> int:
    """Returns a time, counted in revisions."""
    return int((unix_seconds - _EPOCH_SECONDS) * _REVISIONS_PER_SECOND)
