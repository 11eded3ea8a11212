"""Operators' mistakes with one member's data directory, each followed by its remedy.

The other members must go on serving, and the traffic goes to the mistaken member too. etcd promises none of
this, so these actions leave the cluster's shape as it was, and are skipped on it.
"""

import re
import shutil
import signal
from dataclasses import dataclass

from tests.lifecycle.actions.base import Action
from tests.lifecycle.actions.membership import add, remove
from tests.lifecycle.actions.recovery import restore
from tests.lifecycle.actions.rollbacks import put_back_copy, take_copy
from tests.lifecycle.cluster import Violation, initial_cluster

_REPLACE = re.compile(
    r"`etcdctl-py member remove (\w+)`[^`]*`etcdctl-py member add (\S+) --learner '?--peer-urls=([^`']+)"
)


class _Mistake(Action):
    why_etcd_fails = "it does not tell one data directory from another"

    @staticmethod
    def weight(shape):
        return 2 if len(shape.voters) >= 3 else 0


def _replace(operator, member, log=None):
    """Removes and adds the member; with the commands in its log, if that is given."""
    if log is not None:
        printed = _REPLACE.search(log)
        if not printed or printed.groups() != (f"{member.id:x}", member.name, member.peer_url):
            raise Violation(f"{member.name} ({member.id:x}) does not say how to replace it: {log[-1500:]}")
    remove(operator, member)
    add(operator, member, member.is_learner)


def _exchange(member, directory):
    """Puts another directory in the place of the member's data directory."""
    member.wipe()
    directory.rename(member.data)


@dataclass
class Wipe(_Mistake):
    name: str
    steps = ("removal", "start")

    @classmethod
    def plan(cls, random, shape):
        return cls(random.choice(shape.members))

    def __str__(self):
        return f"wipe {self.name}, start it with its old flags, follow its advice"

    def run(self, operator):
        cluster, member = operator.cluster, operator.cluster.members[self.name]
        cluster.stop([member])
        member.wipe()
        listed = set(re.findall(r"https?://[\d.:]+", " ".join(member.flags))) - {member.peer_url}
        # Flags that name only former members give it nobody to ask.
        must_stop = not listed or any(other.peer_url in listed for other in cluster.running())
        if listed:
            log = operator.start_wrongly(member, must_stop=must_stop)
        else:  # a member that bootstrapped the cluster alone serves clients until the others have called it
            with operator.traffic.avoiding(member):
                log = operator.start_wrongly(member, must_stop=True)
        _replace(operator, member, log if must_stop else None)


@dataclass
class StartStaleDirectory(_Mistake):
    name: str
    is_current_lost: bool
    steps = ("start",)

    @classmethod
    def plan(cls, random, shape):
        return cls(random.choice(shape.members), random.random() < 0.5)

    def __str__(self):
        remedy = "let it catch up" if self.is_current_lost else "let it catch up, put back the other one"
        return f"start {self.name} on a stale copy of its directory, {remedy}"

    def run(self, operator):
        cluster, member = operator.cluster, operator.cluster.members[self.name]
        current = member.disk.path / "current"
        take_copy(operator, member, signal.SIGKILL)
        cluster.stop([member], signal.SIGTERM)
        member.data.rename(current)
        put_back_copy(member)
        logged = len(
            member.log_file.read_bytes()
        )  # an interruption may start it again after it has caught up
        operator.start(member)
        cluster.until(
            lambda: b"votes again" in member.log_file.read_bytes()[logged:], f"{member.name} to catch up"
        )
        if self.is_current_lost:
            shutil.rmtree(current)
        else:  # which is stale by now
            cluster.stop([member], signal.SIGTERM)
            _exchange(member, current)
            operator.start(member)


@dataclass
class RestoreOne(_Mistake):
    """The member need not stop, because the others might be restored next."""

    name: str
    number: int
    steps = ("restore", "start")

    @staticmethod
    def weight(shape):
        return _Mistake.weight(shape) if shape.backups else 0

    @classmethod
    def plan(cls, random, shape):
        return cls(random.choice(shape.voters), shape.backups)

    def __str__(self):
        return f"restore backup {self.number} on {self.name} alone, start it, put back its directory"

    def run(self, operator):
        cluster, member = operator.cluster, operator.cluster.members[self.name]
        current, usual_flags = member.disk.path / "current", member.flags
        token = [flag for flag in usual_flags if flag.startswith("--initial-cluster-token")]
        member.flags = (f"--initial-cluster={initial_cluster(cluster.running_voters())}", *token)
        cluster.stop([member], signal.SIGTERM)
        member.data.rename(current)
        restore(operator, operator.backups[self.number - 1], member)
        operator.start_wrongly(member, must_stop=False)
        _exchange(member, current)
        member.flags = usual_flags
        operator.start(member)
