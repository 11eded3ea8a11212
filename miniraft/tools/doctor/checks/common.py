"""The list of checks, and the phrases and commands that several of them use."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from miniraft.cli.keys.selection import counted
from miniraft.common.advice import Setting, Steps, Task, Words
from miniraft.common.deployment import Deployment
from miniraft.tools.doctor.facts import Facts
from miniraft.tools.doctor.report import Command, Finding, Unchecked

if TYPE_CHECKING:
    from collections.abc import Iterable

Results = Iterator[Finding[Command] | Unchecked]
Check = Callable[[Facts], Results]

CHECKS: list[tuple[Check, bool]] = []  # and whether each applies to an opened backup
HOUR_SECONDS = 3600
DAY_SECONDS = 24 * HOUR_SECONDS
CAS_NEED_RESTART = (
    "etcd reads --trusted-ca-file and --peer-trusted-ca-file only when it starts: after changing these files,"
    " restart the members one at a time."
)
REPLACE_RECIPE = "docs/operating/recovery.md#replace-a-member"
QUORUM_RECIPE = "docs/operating/recovery.md#recover-from-quorum-loss"


def check(function: Check) -> Check:
    """Registers a function as a check of running clusters."""
    CHECKS.append((function, False))
    return function


def check_also_of_backups(function: Check) -> Check:
    """Registers a function as a check of both running clusters and backups that `miniraft open` serves."""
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


def _words(facts: Facts, name: str = "") -> Words:
    return facts.deployment.words(name) if facts.deployment else Words()


def steps(facts: Facts, task: Task, by_hand: str, name: str = "") -> str:
    """Returns the deployment's steps for a task, or else `by_hand`. `name` is the member to act on."""
    return _words(facts, name).render_part(Steps(task, by_hand))


def setting(facts: Facts, flag: str) -> str:
    """Returns what the deployment calls a flag of the members."""
    return _words(facts).render_part(Setting(flag)) or flag


def can_stop_members(facts: Facts) -> bool:
    """Whether the user can keep one member stopped, which --lost requires. A StatefulSet restarts it."""
    return facts.deployment is not Deployment.STATEFULSET


def joining(facts: Facts) -> str:
    """Returns the advice for what follows `member add --learner`: start the member, then promote it."""
    return (
        "start it with --initial-cluster-state=existing and the --initial-cluster that 'member add' prints."
        f" Finally {facts.quoted('doctor')} prints the command that promotes it"
    )


def url_update(facts: Facts, member_id: int) -> str:
    """Returns the `member update` command for a member's peer URL, in backticks for use in advice."""
    return facts.quoted("member", "update", f"{member_id:x}", "--peer-urls=URL")


def replacement(facts: Facts, member_id: int) -> tuple[str, tuple[Command, ...]]:
    """Returns the advice and the commands that remove a member and add it again as a learner.

    Adding a learner cannot cost the majority. Both are empty if the member is not listed. Self-healing
    members run those commands by themselves.
    """
    member = next((member for member in facts.members if member_id == member.ID), None)
    if member is None:
        return "", ()
    if facts.deployment:
        advice = f"To replace it, {steps(facts, Task.REPLACE_MEMBER, '', member.name)}."
        if not facts.is_in_containers:
            removal = facts.quoted("member", "remove", f"{member_id:x}", without=member_id)
            advice += f" If it cannot return at {', '.join(member.peerURLs)}, run {removal} instead."
        return f"{advice} See {REPLACE_RECIPE}.", ()
    first = "To replace it, keep it from restarting."
    remove = facts.command("member", "remove", f"{member_id:x}", without=member_id)
    name = ("--", member.name) if member.name.startswith("-") else (member.name,)
    add = ("member", "add", "--learner", f"--peer-urls={','.join(member.peerURLs)}", *name)
    start = f"move its data directory and any --wal-dir away, and {joining(facts)}"
    # etcd takes one learner at a time, and adds no member while a voter is out.
    obstacles = [
        facts.name_of(member.ID)
        for member in facts.members
        if member_id != member.ID
        and (member.isLearner or not (facts.find(member.ID) or facts.is_connected(member.ID)))
    ]
    if obstacles:
        later = f"Adding it is refused until {listed(obstacles)} can vote, or is removed too."
        addition = facts.quoted(*add, without=member_id)
        return f"{first} The command removes it. {later} Then run {addition}, {start}.", remove
    retry = "if one fails with 'unhealthy cluster', repeat it after five seconds"
    advice = f"{first} Run the commands; {retry}. Then {start}."
    return advice, (*remove, *facts.command(*add, without=member_id))
