"""Members go back to copies of their data directories, as when virtual machines or volumes are restored.

The copies are made one after the other, and each member runs on after its copy, so that the later copies and
the current directories recognise it. For copies that nobody recognises, nothing is promised.
"""

import shutil
import signal
from dataclasses import dataclass

from tests.lifecycle.actions.base import Action
from tests.support.committed import committed_index

_MINORITY, _MAJORITY, _ALL = "a minority", "a majority", "all"


def take_copy(operator, member, number=signal.SIGTERM):
    """Copies a member's directory, and lets the member run on until the others would recognise the copy.

    Returns what the copy may hold.
    """
    cluster, mark = operator.cluster, operator.model.mark()
    if not member.is_learner:
        cluster.until(member.catch_up, f"{member.name} to serve")
    cluster.stop([member], number)
    shutil.copytree(member.data, member.disk.path / "copy")
    contents = operator.model.copy(mark)
    _start_and_write(operator, member)
    end_of_copy = cluster.until(member.status, f"the status of {member.name}").raftAppliedIndex  # or beyond
    cluster.stop([member], signal.SIGTERM)
    _start_and_write(operator, member)  # after a start, a member reports how far its log has reached
    witnesses = [other for other in cluster.running() if other is not member]
    cluster.until(
        lambda: all(witness.held_index_of(member) > end_of_copy for witness in witnesses),
        f"the others to apply a report of {member.name} that is newer than its copy",
    )
    return contents


def _start_and_write(operator, member):
    member.start()
    operator.wait_until_serving(member)
    operator.write(10)


def _wait_for_commit(cluster, member):
    """Waits until a kill can no longer make the member forget the reports by which it recognises a copy."""
    applied = cluster.until(member.status, f"the status of {member.name}").raftAppliedIndex
    cluster.until(lambda: committed_index(member.data) >= applied, f"{member.name} to commit its keyspace")


def put_back_copy(member):
    member.wipe()
    (member.disk.path / "copy").rename(member.data)


@dataclass
class RollBack(Action):
    """A minority loses nothing. Otherwise the cluster continues from the newest log that is left."""

    share: str
    names: list  # in the order of their copies
    order: list  # of their starts
    steps = ("start",)
    why_etcd_fails = "it does not tell one data directory from another"

    @staticmethod
    def weight(shape):
        return 3 if len(shape.voters) > 1 else 1

    @classmethod
    def plan(cls, random, shape):
        voters = len(shape.voters)
        sizes = {_MINORITY: range(1, (voters + 1) // 2 + (voters == 2)), _ALL: [voters]}
        sizes[_MAJORITY] = range(voters // 2 + 1, voters)
        share = random.choice([share for share, possible in sizes.items() if possible])
        names = random.sample(shape.voters, random.choice(sizes[share]))
        if shape.learner and share != _MINORITY:  # one that is ahead of all voters has another history
            names.insert(0, shape.learner)
        stopped = random.choice((shape.members, names))
        return cls(share, names, random.sample(stopped, len(stopped)))

    def __str__(self):
        return (
            f"copy {', '.join(self.names)} in turn, roll back {self.share}, "
            f"{'kill the others too, ' * (len(self.order) > len(self.names))}start {', '.join(self.order)}"
        )

    def run(self, operator):
        cluster, model = operator.cluster, operator.model
        copied = [cluster.members[name] for name in self.names]
        stopped = [cluster.members[name] for name in self.order]
        for member in copied:
            newest = take_copy(operator, member)
        mark = model.mark()
        for member in cluster.running_voters():
            cluster.until(member.catch_up, f"{member.name} to hold every acknowledged write")
            _wait_for_commit(cluster, member)
        operator.traffic.hurry(20)
        cluster.stop(stopped)
        if self.share != _MINORITY:
            with operator.traffic.paused():
                model.go_back(newest if self.share == _ALL else model.copy(mark))
        for member in copied:
            put_back_copy(member)
        for member in stopped:
            operator.start(member)
