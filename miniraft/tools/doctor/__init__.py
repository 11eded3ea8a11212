"""Examines any etcd cluster: `gathering.py` reads the facts, and `checks/` judges them without I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.tools.doctor.checks import judge
from miniraft.tools.doctor.gathering import DoctorSettings, Tls, gather
from miniraft.tools.doctor.report import Command, Finding, Report, Unchecked

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.client import Client

__all__ = ["Command", "DoctorSettings", "Finding", "Report", "Tls", "Unchecked", "examine"]


def examine(
    client: Client,
    endpoints: Sequence[str],
    settings: DoctorSettings | None = None,
    write: Callable[[Command], str] = str,
) -> Report:
    """Returns what is wrong with the cluster at these URLs. Only reads; blocks for some seconds.

    `write` makes the line that a user copies from a command; by default it has no flags for TLS or users.
    Raises EtcdError if the members refuse the user. A cluster that does not answer is a finding.
    """
    return judge(gather(client, endpoints, settings or DoctorSettings()), write)
