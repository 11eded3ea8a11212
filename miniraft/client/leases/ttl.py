"""Checks the TTL that a program asks for."""

from __future__ import annotations

from contextlib import suppress


def whole_seconds(ttl: float) -> int:
    """Returns a TTL such as 5 or 5.0 as the integer that etcd's API needs. Raises ValueError."""
    with suppress(TypeError, ValueError, OverflowError):
        if ttl == int(ttl):
            return int(ttl)
    raise ValueError(f"ttl must be a whole number of seconds, not {ttl!r}")
