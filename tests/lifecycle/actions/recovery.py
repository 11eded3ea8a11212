"""Backups, restores and forced new clusters: the actions that may lose writes, but only recent ones."""

import json
import signal
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.lifecycle.actions.base import Action
from tests.lifecycle.cluster import Violation, initial_cluster
from tests.lifecycle.model import Copy

_BUMP = ("--bump-revision=1000000", "--mark-compacted")


class Backup(NamedTuple):
    file: Path
    contents: Copy
    revision: int


def take_snapshot(operator, member):
    """Returns a snapshot and what it may hold. Raises grpc.RpcError."""
    mark = operator.model.mark()
    member.catch_up()
    return member.snapshot(), operator.model.copy(mark)


def keep_backup(operator, snapshot, contents):
    file = operator.cluster.directory / f"backup-{len(operator.backups) + 1}.db"
    file.write_bytes(snapshot)
    status = operator.etcdutl("snapshot", "status", file, "--write-out=json")
    operator.backups.append(Backup(file, contents, json.loads(status.splitlines()[-1])["revision"]))


def begin_anew(operator, backup, names, token):
    """Kills the cluster; returns the members that will continue from a backup, with their flags."""
    cluster = operator.cluster
    cluster.stop(cluster.running())
    for member in cluster.members.values():
        if member.name not in names:
            member.wipe()
    with operator.traffic.paused():
        operator.model.go_back(backup.contents, backup.revision)
        cluster.members = {name: cluster.machine(name) for name in names}
    members = list(cluster.members.values())
    for member in members:
        member.flags = (f"--initial-cluster={initial_cluster(members)}", f"--initial-cluster-token={token}")
    return members


def restore(operator, backup, member, options=()):
    """Gives a stopped member a restored data directory, for the cluster in its flags."""
    command = (
        *("snapshot", "restore", backup.file, f"--data-dir={member.data}", f"--name={member.name}"),
        *(f"--initial-advertise-peer-urls={member.peer_url}", *member.flags, *options),
    )
    member.wipe()
    if operator.kill_etcdutl("restore", command, has_begun=member.data.exists):
        if operator.cluster.programs.is_etcd:
            member.wipe()  # it may have left half a directory
        elif operator.cluster.etcdutl(*command).wait() == 0 or (member.data / "member").exists():
            return  # either attempt has succeeded: a directory that exists must be whole
    operator.etcdutl(*command)


@dataclass
class BackUp(Action):
    name: str
    number: int
    steps = ("backup",)

    @staticmethod
    def weight(shape):
        return 3 if shape.backups else 6

    @classmethod
    def plan(cls, random, shape):
        shape.backups += 1
        return cls(random.choice(shape.voters), shape.backups)

    def __str__(self):
        return f"save backup {self.number} from {self.name}"

    def run(self, operator):
        member = operator.cluster.members[self.name]
        keep_backup(operator, *operator.request("backup", member, lambda: take_snapshot(operator, member)))


@dataclass
class Restore(Action):
    """With the same names and token, the restored members have the ids of an earlier cluster."""

    number: int
    names: list
    token: str
    is_bumped: bool
    last: str  # the last member is "on time", "late", or "forgotten" at first (on etcd: late)
    steps = ("restore", "start")

    @staticmethod
    def weight(shape):
        return 3 if shape.backups else 0

    @classmethod
    def plan(cls, random, shape):
        fates = ["on time", "late", "forgotten"]
        if random.random() < 0.3:
            fates.remove("forgotten")
            shape.voters = [shape.new_name() for _ in range(random.choice((1, 3)))]
        shape.learner = None
        number = random.choice((shape.backups, random.randint(1, shape.backups)))
        token = random.choice(("etcd-cluster", f"token-{random.randrange(1000)}"))
        last = random.choice(fates) if len(shape.voters) >= 3 else "on time"
        return cls(number, [*shape.voters], token, random.random() < 0.3, last)

    def __str__(self):
        options = ", bumping the revision" if self.is_bumped else ""
        if self.last != "on time":
            options += f", {self.names[-1]} {self.last}"
        return f"restore backup {self.number} on {', '.join(self.names)} with the token {self.token}{options}"

    def run(self, operator):
        backup = operator.backups[self.number - 1]
        members = begin_anew(operator, backup, self.names, self.token)
        first = members if self.last == "on time" else members[:-1]
        for member in first:
            restore(operator, backup, member, _BUMP * self.is_bumped)
        for member in first:
            operator.start(member)
        for member in members[len(first) :]:
            operator.write(60)
            if self.last == "forgotten" and not operator.cluster.programs.is_etcd:
                log = operator.start_wrongly(member, must_stop=True)
                if "snapshot restore" not in log:
                    raise Violation(f"{member.name} does not advise a restore: {log[-1500:]}")
            restore(operator, backup, member, _BUMP * self.is_bumped)
            operator.start(member)
        for member in members:
            operator.wait_until_serving(member)


@dataclass
class ForceNewCluster(Action):
    """All are killed, and one continues alone. It must have all that it had applied."""

    name: str
    steps = ("forced start", "start")

    @staticmethod
    def weight(shape):
        return 1.5

    @classmethod
    def plan(cls, random, shape):
        shape.voters, shape.learner = [random.choice(shape.voters)], None
        return cls(shape.voters[0])

    def __str__(self):
        return f"force a new cluster on {self.name}"

    def run(self, operator):
        cluster, member = operator.cluster, operator.cluster.members[self.name]
        operator.traffic.hurry(20)
        mark = operator.model.mark()
        cluster.until(member.catch_up, f"{self.name} to serve")
        cluster.stop(cluster.running())
        for lost in cluster.members.values():
            if lost is not member:
                lost.wipe()
        with operator.traffic.paused():
            operator.model.go_back(operator.model.copy(mark))
            cluster.members = {self.name: member}
        usual_flags = member.flags
        member.flags = (*usual_flags, "--force-new-cluster")
        operator.start(member, "forced start")
        operator.write(10)
        cluster.stop([member], signal.SIGTERM)
        member.flags = usual_flags
        operator.start(member)
