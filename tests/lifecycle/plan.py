"""Turns a seed into flags and a sequence of actions. More actions continue the same sequence.

Every sequence ends with one more action, which kills and starts all members.
"""

import signal
from random import Random
from typing import NamedTuple

from tests.lifecycle.actions import (
    access,
    healing,
    in_place,
    maintenance,
    membership,
    mistakes,
    outages,
    partitions,
    recovery,
    rollbacks,
)
from tests.lifecycle.actions.base import Action, Interruption, Shape
from tests.lifecycle.security import Security

ACTIONS = (
    *(membership.Add, membership.Promote, membership.Remove, membership.Replace),
    *(membership.MoveLeader, membership.MovePeerUrl, membership.MoveAll),
    *(maintenance.Defragment, maintenance.DefragmentOffline, maintenance.Compact, maintenance.FillLogSegment),
    *(recovery.BackUp, recovery.Restore, recovery.ForceNewCluster),
    *(outages.Kill, outages.StopAll, outages.RollingRestart, outages.FillDisk),
    *(mistakes.Wipe, mistakes.StartStaleDirectory, mistakes.RestoreOne),
    *(access.Expel, access.EnableAuthentication, access.DisableAuthentication),
    *(partitions.Partition, rollbacks.RollBack, in_place.MigrateInPlace),
)
# With --self-heal: none that changes which members are desired, or expects a member to stay out.
HEALING_ACTIONS = (
    *(healing.LoseVolume, healing.RemoveDesired, membership.MoveLeader, partitions.Partition),
    *(maintenance.Defragment, maintenance.Compact, recovery.BackUp, recovery.Restore),
    *(outages.Kill, outages.StopAll, outages.RollingRestart, outages.FillDisk, mistakes.StartStaleDirectory),
    *(access.EnableAuthentication, access.DisableAuthentication, healing.OutdateFlags),
)
_INTERRUPTED_SHARE = 0.4


class Planned(NamedTuple):
    action: Action
    interruption: Interruption | None
    why_skipped: str | None = None

    def __str__(self):
        if self.why_skipped:
            return f"{self.action}: skipped {self.why_skipped}"
        return f"{self.action}; {self.interruption}" if self.interruption else str(self.action)


class Plan(NamedTuple):
    first_members: list
    flags: list
    security: Security
    sequence: list


def make_plan(seed, count, is_etcd=False, has_etcd=True, self_heal=False):
    """`is_etcd`: the real etcd is tested. `has_etcd`: it is installed. Both only skip actions."""
    random = Random(seed)
    shape = Shape(
        [f"m{number + 1}" for number in range(random.choice((3, 3, 5) if self_heal else (1, 3, 3)))]
    )
    plan = Plan(shape.members, _flags(random), Security.plan(random), [])
    shape.has_users = plan.security.login is not None
    kinds = HEALING_ACTIONS if self_heal else ACTIONS
    if self_heal:
        plan.flags.append("--self-heal")
    for _ in range(count):
        (kind,) = random.choices(kinds, [kind.weight(shape) for kind in kinds])
        action = kind.plan(random, shape)
        is_interrupted = action.steps and random.random() < _INTERRUPTED_SHARE
        interruption = _interruption(random, action) if is_interrupted else None
        plan.sequence.append(Planned(action, interruption, _why_skipped(action, is_etcd, has_etcd)))
    # What the last actions have left on the disks shows only at a start.
    plan.sequence.append(Planned(outages.StopAll(signal.SIGKILL, shape.members), None))
    return plan


def _why_skipped(action, is_etcd, has_etcd):
    if is_etcd and action.why_etcd_fails:
        return f"on etcd, because {action.why_etcd_fails}"
    return "because the real etcd is not installed" if action.needs_etcd and not has_etcd else None


def _flags(random):
    """Most seeds keep so little of the log that a member which was down needs a snapshot."""
    flags = ["--bcrypt-cost=4"]
    if random.random() < 0.8:
        flags += [
            f"--snapshot-count={random.choice((5, 20, 100))}",
            f"--snapshot-catchup-entries={random.choice((2, 20))}",
            f"--compaction-batch-limit={random.choice((10, 1000))}",
            "--max-wals=1",
        ]
    if random.random() < 0.8:  # with the check, most changes of the membership wait for five seconds
        flags.append("--strict-reconfig-check=false")
    return flags


def _interruption(random, action):
    """Short delays are as likely as long ones, because steps take from a millisecond to a second."""
    step = random.choice(action.steps)
    longest_ms = 500 if step.endswith("start") or step in ("backup", "healing") else 30
    is_offline = step in ("restore", "offline defragmentation")
    victims = "etcdutl" if is_offline else random.choice(("that member", "the leader", "all"))
    return Interruption(step, victims, round(longest_ms / 100 ** random.random(), 1))
