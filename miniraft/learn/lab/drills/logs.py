"""Reads the log of a drill's container, with paths as they would appear inside a real container."""

from __future__ import annotations

import re
from collections import deque
from itertools import dropwhile
from typing import TYPE_CHECKING

from miniraft.learn.lab.drills.control import NOTE
from miniraft.server.reporting.log import readable

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.learn.lab.drills.site import Site

_SEARCHED_LINES = 2000  # more than a start writes, even with the usage text of a component
_FATAL = re.compile(r"Error: |F\d{4} |panic: |\[ALERT\].*(?:parsing|cannot)|E\d{4} .*\"command failed\"")


def last_lines(site: Site, name: str, count: int) -> list[str]:
    """Returns the end of a log in readable form, with the paths that the container sees."""
    try:
        with site.log_file(name).open(encoding="utf-8", errors="replace") as log:
            lines = deque(log, count)
    except FileNotFoundError:
        return []
    is_member = not name.startswith("kube-")  # what Kubernetes logs stays as it is on a real node
    shown = (readable(line) if is_member or NOTE in line else line for line in lines)
    return [line.rstrip("\n").replace(str(site.scratch(name)), "") for line in shown]


def last_run(site: Site, name: str, *, of_failure: bool = False) -> list[str]:
    """Returns the end of what a container wrote in its latest run.

    `of_failure`: in the latest run that has failed; the kubelet may have started the next one already.
    """
    lines: Iterable[str] = reversed(last_lines(site, name, _SEARCHED_LINES))
    if of_failure:
        lines = dropwhile(lambda line: f"{NOTE}the container " not in line, lines)
    found = []
    for line in lines:
        if f"{NOTE}starting" in line or f"{NOTE}the container cannot start" in line:
            break
        if NOTE not in line:
            found.append(line)
    return found[::-1]


def last_words(site: Site, name: str, *, of_failure: bool = False) -> str:
    """Returns the fatal error in the log of a container's latest run, or else that log's last line.

    With `of_failure`, it reads the latest run that has failed.
    """
    lines = last_run(site, name, of_failure=of_failure)
    return next(filter(_FATAL.match, lines), lines[-1] if lines else "")
