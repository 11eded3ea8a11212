"""The list of checks, and the phrases and commands that several of them use."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from etcdctl_py.doctor.facts import Facts
from etcdctl_py.doctor.report import Command, Finding, Unchecked
from etcdctl_py.selection import counted

if TYPE_CHECKING:
    from collections.abc import Iterable

Results = Iterator[Finding[Command] | Unchecked]
Check = Callable[[Facts], Results]

CHECKS: list[tuple[Check, bool]] = []  # and whether each applies to an opened backup
HOUR_SECONDS = 3600
DAY_SECONDS = 24 * HOUR_SECONDS
AFTER_REPLACING = "then start it on an empty data directory, with the settings that 'member add' prints"


def check(function: Check) -> Check:
    """Adds a check of running clusters."""
    CHECKS.append((function, False))
    return function


def check_also_of_backups(function: Check) -> Check:
    """Adds a check that applies to an opened backup too."""
    CHECKS.append((function, True))
    return function


def listed(names: Iterable[str]) -> str:
    """Returns "n1", "n1 and n2" or "n1, n2 and n3"."""
    *others, last = dict.fromkeys(names)
    return f"{', '.join(others)} and {last}" if others else last


def duration(seconds: float) -> str:
    """Returns a rough time, such as "3 hours"."""
    for unit, unit_seconds in (("day", DAY_SECONDS), ("hour", HOUR_SECONDS), ("minute", 60)):
        if seconds >= 2 * unit_seconds:
            return counted(int(seconds / unit_seconds), unit)
    return counted(int(seconds), "second")


def replacement(facts: Facts, member_id: int) -> tuple[Command, ...]:
    """Returns the commands that replace a member by a learner, which cannot cost the majority."""
    for member in facts.members:
        if member_id == member.ID:
            urls = f"--peer-urls={','.join(member.peerURLs)}"
            name = ("--", member.name) if member.name.startswith("-") else (member.name,)
            return (
                *facts.command("member", "remove", f"{member_id:x}", without=member_id),
                *facts.command("member", "add", "--learner", urls, *name, without=member_id),
            )
    return ()
