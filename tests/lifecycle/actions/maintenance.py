"""Defragmentation, compaction, and enough writes for the log to begin a new file."""

import signal
from dataclasses import dataclass

import grpc

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.actions.base import Action

_SEGMENT_MEGABYTES = 64
# Its condition fails, so it takes space in the log, and none in the keyspace.
_MEGABYTE = pb.TxnRequest(
    compare=[pb.Compare(key=b"never", target=pb.Compare.VERSION, result=pb.Compare.EQUAL, version=1)],
    success=[pb.RequestOp(request_put=pb.PutRequest(key=b"never", value=b"x" * (1 << 20)))],
)


@dataclass
class Defragment(Action):
    names: list
    steps = ("defragmentation",)

    @staticmethod
    def weight(shape):
        return 6

    @classmethod
    def plan(cls, random, shape):
        return cls([*shape.voters] if random.random() < 0.5 else [random.choice(shape.voters)])

    def __str__(self):
        return f"defragment {', '.join(self.names)}"

    def run(self, operator):
        for member in map(operator.cluster.members.get, self.names):
            operator.request(
                "defragmentation",
                member,
                lambda target=member: target.call(rpcs.DEFRAGMENT, pb.DefragmentRequest()),
            )


@dataclass
class DefragmentOffline(Action):
    name: str
    number: signal.Signals
    steps = ("offline defragmentation", "start")

    @staticmethod
    def weight(shape):
        return 2

    @classmethod
    def plan(cls, random, shape):
        return cls(random.choice(shape.members), random.choice((signal.SIGKILL, signal.SIGTERM)))

    def __str__(self):
        return f"send {self.number.name} to {self.name}, defragment its directory, start it"

    def run(self, operator):
        member = operator.cluster.members[self.name]
        command, directory = ("defrag", f"--data-dir={member.data}"), member.data / "member" / "snap"
        operator.cluster.stop([member], self.number)
        files = set(directory.iterdir())
        if not operator.kill_etcdutl(
            self.steps[0], command, has_begun=lambda: set(directory.iterdir()) - files
        ):
            operator.etcdutl(*command)
        operator.start(member)


@dataclass
class Compact(Action):
    kept_revisions: int
    is_physical: bool
    steps = ("compaction",)

    @staticmethod
    def weight(shape):
        return 4

    @classmethod
    def plan(cls, random, shape):
        return cls(random.choice((0, 0, 10)), random.random() < 0.5)

    def __str__(self):
        return f"compact{' physically' * self.is_physical}, keeping {self.kept_revisions} revisions"

    def run(self, operator):
        member = operator.any_voter()
        revision = max(operator.cluster.until(member.catch_up, "a read") - self.kept_revisions, 1)

        def attempt():
            try:
                member.call(rpcs.COMPACT, pb.CompactionRequest(revision=revision, physical=self.is_physical))
            except grpc.RpcError as error:
                if "has been compacted" not in error.details():  # by an attempt whose answer was lost
                    raise
            return True

        operator.request("compaction", member, attempt)
        operator.model.compacted = max(operator.model.compacted, revision)


@dataclass
class FillLogSegment(Action):
    steps = ("last writes",)

    @staticmethod
    def weight(shape):
        return 1

    @classmethod
    def plan(cls, random, shape):
        return cls()

    def __str__(self):
        return f"write {_SEGMENT_MEGABYTES} MiB to the log"

    def run(self, operator):
        member = operator.any_voter()
        write_to_the_log(operator, member, _SEGMENT_MEGABYTES - 2)
        operator.request("last writes", member, lambda: [member.call(rpcs.TXN, _MEGABYTE) for _ in range(3)])


def write_to_the_log(operator, member, megabytes):
    for _ in range(megabytes):
        operator.cluster.until(lambda: member.call(rpcs.TXN, _MEGABYTE), "a large transaction")
