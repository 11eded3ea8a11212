"""Reads the time of log lines, in the formats of etcd, miniraft and the programs that collect logs."""

from __future__ import annotations

import re
from calendar import timegm

_DAY_SECONDS = 86_400
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_STAMP = re.compile(
    r"(?:(?P<year>\d{4})[-/](?P<month>\d\d)[-/](?P<day>\d\d)[T ]"
    rf"|(?P<month_name>{'|'.join(_MONTHS)}) +(?P<month_day>\d\d?) )?"
    r"(?P<hour>\d\d):(?P<minute>\d\d):(?P<second>\d\d)"
    r'|"ts\\?": ?(?P<unix>\d{10})\b',
    re.ASCII,
)
_SEARCHED_LETTERS = 200  # a later time belongs to the message
# The formats, from the least to the most precise, and the period after which each repeats.
_TIME_ONLY = 1
_NO_YEAR = 2
_DATED = 3
_PERIOD_SECONDS = {_TIME_ONLY: _DAY_SECONDS, _NO_YEAR: 366 * _DAY_SECONDS}
_DISORDER_SECONDS = 2 * 3600  # a smaller step back is no new day or year, but a change of the clock


class Clock:
    """The seconds that have passed in one member's log.

    It never goes back, and stays at 0 without timestamps.
    """

    def __init__(self) -> None:
        self.seconds = 0
        self._format = 0
        self._latest = 0

    @property
    def is_running(self) -> bool:
        """Whether any line had a time."""
        return bool(self._format)

    def advance(self, line: str) -> None:
        """Advances to the timestamp of the next line.

        If a log has several formats, the most precise one is used.
        """
        stamp_format, stamp = _read(line)
        if not stamp_format or stamp_format < self._format:
            return
        if stamp_format == self._format:
            step = stamp - self._latest
            if step < -_DISORDER_SECONDS:
                step += _PERIOD_SECONDS.get(stamp_format, 0)
            self.seconds += max(step, 0)
        self._format = stamp_format
        self._latest = stamp


def _read(line: str) -> tuple[int, int]:
    """Returns the format of the line's first timestamp, or 0, and its value in seconds."""
    found = _STAMP.search(line, 0, _SEARCHED_LETTERS)
    if found is None:
        return 0, 0
    if found["unix"]:
        return _DATED, int(found["unix"])
    seconds = 3600 * int(found["hour"]) + 60 * int(found["minute"]) + int(found["second"])
    try:
        if found["year"]:
            return _DATED, timegm((int(found["year"]), int(found["month"]), int(found["day"]), 0, 0, seconds))
        if found["month_name"]:
            month = _MONTHS.index(found["month_name"]) + 1
            return _NO_YEAR, timegm((2000, month, int(found["month_day"]), 0, 0, seconds))  # a leap year
    except ValueError:
        return 0, 0
    return _TIME_ONLY, seconds
