"""Examines any etcd cluster: `gathering.py` reads the facts, and `checks/` judges them without I/O.

The manual has the main limits of an examination. These are the rarer ones:

- Without metrics, `doctor` cannot check disks, peers, elections, compaction or what clients do. On etcd
  before 3.6, it cannot check the quota either.
- With authentication enabled, etcd 3.5.30 shows its status only to root.
- In etcd, heavy CPU overload shows as a slow disk or peer.
- A member that this machine cannot reach counts as working if its peers reach it.
- A member that is waiting for quorum accepts connections without answering, and so does a paused member. If
  no member of the cluster reports its status, `doctor` cannot tell the two apart.
- On a backup that `miniraft open` serves, `doctor` checks only alarms and compaction.
- etcd's API does not reveal a member's flags. So `doctor` may report `compaction-off` for a busy new cluster
  before its first automatic compaction.

A hash makes a member read its whole database, so `doctor` asks one member at a time.

To read a peer certificate, `doctor` begins a TLS handshake with the peer port and hangs up. etcd may log that
as a rejected connection (`EOF`) or, if it allows only TLS 1.2, as a refused certificate. `doctor` causes no
other warning in the logs of a healthy cluster.
"""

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
