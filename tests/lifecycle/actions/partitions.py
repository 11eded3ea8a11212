"""Partitions, made with `Observer.Cut` by the members on the side of the majority."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import grpc

from miniraft.client import rpcs
from miniraft.pb import observer_pb2
from tests.lifecycle.actions.base import Action
from tests.lifecycle.cluster import Violation

_CUT = rpcs.Rpc("/miniraft.observer.Observer/Cut", lambda: observer_pb2.CutResponse, needs_leader=False)


@contextlib.contextmanager
def cut_off(operator, minority):
    """Writes are on their way through all members at the cut, and later go only to the majority."""
    cluster = operator.cluster
    others = [member for member in cluster.running() if member not in minority]

    def cut(members):
        request = observer_pb2.CutRequest(members=[member.id for member in members])
        for other in others:
            cluster.until(lambda target=other: target.call(_CUT, request), f"{other.name} to set its links")

    operator.traffic.hurry(20)
    cut(minority)
    with operator.traffic.avoiding(*minority):
        yield
        cut([])


@dataclass
class Partition(Action):
    names: list
    has_leader: bool
    missed_writes: int
    is_restarted: bool
    why_etcd_fails = "it cannot cut its links"

    @staticmethod
    def weight(shape):
        return 4 if len(shape.voters) >= 3 else 0

    @classmethod
    def plan(cls, random, shape):
        names = random.sample(shape.voters, random.randint(1, (len(shape.voters) - 1) // 2))
        if shape.learner and random.random() < 0.5:
            names.append(shape.learner)
        return cls(names, random.random() < 0.5, random.choice((10, 100)), random.random() < 0.3)

    def __str__(self):
        first = self.names[0]
        return (
            f"cut off {', '.join(self.names)}{f', led by {first},' * self.has_leader} for "
            f"{self.missed_writes} writes{f', kill and start {first}' * self.is_restarted}, heal"
        )

    def run(self, operator):
        cluster = operator.cluster
        minority = [cluster.members[name] for name in self.names]
        first = minority[0]
        if self.has_leader:
            operator.make_leader(first)
        with ThreadPoolExecutor(1) as thread:
            with cut_off(operator, minority):
                operator.write(self.missed_writes)
                if self.is_restarted:
                    cluster.stop([first])
                    first.start()
                acknowledged, read = operator.model.revision, thread.submit(first.catch_up)
                operator.write(20)
            with contextlib.suppress(grpc.RpcError):
                if (revision := read.result()) < acknowledged:
                    raise Violation(
                        f"{first.name} read revision {revision} after {acknowledged} was acknowledged"
                    )
