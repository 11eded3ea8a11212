"""The list of checks, and the phrases and commands that several of them use."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from miniraft.cli.keys.selection import counted
from miniraft.common.advice import Advice, Shell
from miniraft.common.deployment import Deployment
from miniraft.common.procedures import CHART_SETTINGS, CONTAINER_QUORUM_RECIPES, QUORUM_RECIPE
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


def setting(facts: Facts, flag: str) -> str:
    """Returns what the deployment calls a flag of the members."""
    return CHART_SETTINGS.get(flag, flag) if facts.deployment is Deployment.STATEFULSET else flag


def can_stop_members(facts: Facts) -> bool:
    """Whether the user can keep one member stopped, which --lost requires. A StatefulSet restarts it."""
    return facts.deployment is not Deployment.STATEFULSET


def quorum_recipe(facts: Facts) -> str:
    """Returns the section of the manual that forces a new cluster in this deployment."""
    return CONTAINER_QUORUM_RECIPES.get(facts.deployment, QUORUM_RECIPE)


def healing_partition(facts: Facts) -> str:
    """Returns a further sentence for members that cannot reach each other, if the web UI may be the cause."""
    if_partitioned = " If you have partitioned the network, as in the web UI, heal it"
    if facts.deployment is Deployment.COMPOSE:
        return Advice(f"{if_partitioned}: ", Shell("docker compose exec view miniraft view heal"), ".")
    # Neither etcd nor the chart has --allow-partitions.
    may_be_cut = facts.is_miniraft and facts.deployment is not Deployment.STATEFULSET
    return f"{if_partitioned} with 'miniraft view heal'." if may_be_cut else ""


def url_update(facts: Facts, member_id: int | None) -> str:
    """Returns the `member update` command for a member's peer URL. With None, the user fills in the ID."""
    # A shell refuses the brackets. A member would accept a bare placeholder as its peer's new address.
    shown_id = "ID" if member_id is None else f"{member_id:x}"
    return Advice(Shell(facts.line("member", "update", shown_id, "--peer-urls") + "=<URL>"))
