"""To the real etcd and back: an in-place migration that fails, more writes, and one that succeeds."""

import shutil
import signal
from dataclasses import dataclass

from tests.lifecycle.actions.base import Action
from tests.lifecycle.actions.recovery import Backup, begin_anew, restore, take_snapshot
from tests.lifecycle.cluster import Violation, planted

_QUOTA, _RENAME, _KILL = _FAILURES = (
    "is refused for its quota",
    "fails to rename",
    "is killed at its rename",
)


@dataclass
class MigrateInPlace(Action):
    name: str
    failure: str
    number: signal.Signals
    order: list
    steps = ("start",)
    why_etcd_fails = "it is the source of the migration"
    needs_etcd = True

    @staticmethod
    def weight(shape):
        return 0 if shape.learner else 1.5

    @classmethod
    def plan(cls, random, shape):
        order = random.sample(shape.voters, len(shape.voters))
        number = random.choice((signal.SIGKILL, signal.SIGTERM))
        return cls(random.choice(order), random.choice(_FAILURES), number, order)

    def __str__(self):
        return (
            f"move to etcd; a migration on {self.name} {self.failure}, go back to etcd; send "
            f"{self.number.name} to all, migrate {', '.join(self.order)}"
        )

    def run(self, operator):
        cluster, miniraft = operator.cluster, operator.cluster.programs
        members = [cluster.members[name] for name in self.order]
        _move_to_etcd(operator, members)
        self._fail(operator, cluster.members[self.name], miniraft)
        operator.wait_until_serving(cluster.members[self.name])
        operator.write(40)
        operator.traffic.hurry(20)
        cluster.stop(members, self.number)
        cluster.programs = miniraft
        for member in members:
            operator.start(member)
        for member in members:
            operator.wait_until_serving(member)
            shutil.rmtree(member.data / "member.etcd")

    def _fail(self, operator, member, miniraft):
        cluster, in_the_way = operator.cluster, member.data / "member.etcd"
        cluster.stop([member], self.number)
        if self.failure == _RENAME:
            in_the_way.symlink_to("nowhere")
        command = {
            _QUOTA: (*miniraft.server, "--quota-backend-bytes=1000"),
            _RENAME: miniraft.server,
            _KILL: planted("kill-before-setting-etcds-data-aside").server,
        }[self.failure]
        member.start(miniraft._replace(server=command))
        process, expected = member.process, -signal.SIGKILL if self.failure == _KILL else 1
        process.wait()
        member.check_exit(expected=(expected,))
        if self.failure != _KILL and "Nothing was changed" not in process.output():
            raise Violation(
                f"{member.name} does not say that nothing was changed: {process.output()[-1500:]}"
            )
        in_the_way.unlink(missing_ok=True)
        member.start()


def _move_to_etcd(operator, members):
    cluster, file = operator.cluster, operator.cluster.directory / "for-etcd.db"
    snapshot, contents = cluster.until(lambda: take_snapshot(operator, operator.any_voter()), "a snapshot")
    file.write_bytes(snapshot)
    backup = Backup(file, contents, revision=0)
    begin_anew(operator, backup, [member.name for member in members], "on-etcd")
    cluster.programs = operator.etcd
    for member in members:
        restore(operator, backup, member)
    for member in members:
        member.start()
    for member in members:
        operator.wait_until_serving(member)
    operator.write(40)
