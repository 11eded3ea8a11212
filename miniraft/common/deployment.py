"""The ways to run self-healing members, and the wording of remedies in each, for members and `doctor`."""

from __future__ import annotations

from enum import Enum, auto

from miniraft.common.advice import Task, Words

FORCE_FILE = "force-new-cluster"  # in the data directory: the flag of that name, for one start
_ADDED_AGAIN = ", and the others add it again by themselves"


class Deployment(Enum):
    """What starts and stops members that run with --self-heal."""

    OTHER = auto()  # such as systemd, or a terminal
    STATEFULSET = auto()

    def words(self, name: str) -> Words:
        """Returns the wording of remedies for the member `name`.

        It needs no `member remove`, and a StatefulSet's user sets the chart's values instead of flags.
        """
        if self is Deployment.STATEFULSET:
            return _for_pod(name)
        return Words(tasks={Task.REPLACE_MEMBER: f"start it with an empty data directory{_ADDED_AGAIN}"})


def _for_pod(name: str) -> Words:
    delete = f"`kubectl delete pvc/data-{name} pod/{name}`"
    return Words(
        {
            "--auto-compaction-retention": "autoCompactionRetention",
            "--auto-defragment": "automatic defragmentation, as in this chart,",
            "--force-new-cluster": f"the file {FORCE_FILE}",
            "--peer-trusted-ca-file": "ca.crt in tls.memberSecret",
            "--quota-backend-bytes": "--quota-backend-bytes in extraArgs",
            "--quota-uncompressed-bytes": "--quota-uncompressed-bytes in extraArgs",
        },
        {
            Task.REPLACE_MEMBER: f"delete its volume claim and its pod, such as {delete}{_ADDED_AGAIN}",
            Task.RECOVER_MAJORITY: "if a majority is lost permanently, see docs/operating/recovery.md",
        },
    )
