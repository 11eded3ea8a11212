"""Reads a container's log as its owner would see it."""

from __future__ import annotations

from collections import deque
from itertools import dropwhile
from typing import TYPE_CHECKING

from miniraft.lab.drills.control import NOTE
from miniraft.server.log import readable

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.lab.drills.site import Site

_SEARCHED_LINES = 200  # more than a start writes


def last_lines(site: Site, name: str, count: int) -> list[str]:
    """Returns the end of a log in readable form, with the paths that the container sees."""
    try:
        with site.log_file(name).open(encoding="utf-8", errors="replace") as log:
            lines = deque(log, count)
    except FileNotFoundError:
        return []
    return [readable(line).rstrip("\n").replace(str(site.scratch(name)), "") for line in lines]


def last_words(site: Site, name: str, *, of_failure: bool = False) -> str:
    """Returns the last line that a container wrote in its latest run.

    `of_failure`: in the latest run that has failed; the kubelet may have started the next one already.
    """
    lines: Iterable[str] = reversed(last_lines(site, name, _SEARCHED_LINES))
    if of_failure:
        lines = dropwhile(lambda line: f"{NOTE}the container " not in line, lines)
    for line in lines:
        if f"{NOTE}starting" in line or f"{NOTE}the container cannot start" in line:
            break
        if NOTE not in line:
            return line
    return ""
