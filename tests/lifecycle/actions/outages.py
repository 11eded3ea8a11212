"""Kills, restarts and full disks."""

import contextlib
import re
import signal
import time
from dataclasses import dataclass

import grpc

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.actions.base import Action
from tests.lifecycle.actions.recovery import BackUp, keep_backup, take_snapshot
from tests.lifecycle.cluster import NO_SPACE
from tests.lifecycle.traffic import PROBE

_MAX_FULL_SECONDS = 2


@dataclass
class Kill(Action):
    name: str
    as_leader: bool
    missed_writes: int
    steps = ("start",)

    @staticmethod
    def weight(shape):
        return 4

    @classmethod
    def plan(cls, random, shape):
        name = random.choice(shape.members)
        as_leader = name in shape.voters and random.random() < 0.4
        return cls(name, as_leader, random.choice((0, 10, 100)) if shape.can_spare(name) else 0)

    def __str__(self):
        return (
            f"kill {self.name}{' as the leader' * self.as_leader}, start it {self.missed_writes} writes later"
        )

    def run(self, operator):
        member = operator.cluster.members[self.name]
        if self.as_leader:
            operator.make_leader(member)
        _stop_under_writes(operator, [member], signal.SIGKILL)
        operator.write(self.missed_writes)
        operator.start(member)


@dataclass
class StopAll(Action):
    number: signal.Signals
    order: list
    steps = ("start",)

    @staticmethod
    def weight(shape):
        return 4

    @classmethod
    def plan(cls, random, shape):
        order = random.sample(shape.members, len(shape.members))
        return cls(random.choice((signal.SIGKILL, signal.SIGKILL, signal.SIGTERM)), order)

    def __str__(self):
        return f"send {self.number.name} to all, start {', '.join(self.order)}"

    def run(self, operator):
        _stop_under_writes(operator, operator.cluster.running(), self.number)
        for name in self.order:
            operator.start(operator.cluster.members[name])


@dataclass
class RollingRestart(Action):
    order: list
    steps = ("start",)

    @staticmethod
    def weight(shape):
        return 2

    @classmethod
    def plan(cls, random, shape):
        return cls(random.sample(shape.members, len(shape.members)))

    def __str__(self):
        return f"restart {', '.join(self.order)} in turn"

    def run(self, operator):
        for member in map(operator.cluster.members.get, self.order):
            _stop_under_writes(operator, [member], signal.SIGTERM)
            operator.start(member)
            for other in operator.cluster.running():
                operator.wait_until_serving(other)


@dataclass
class FillDisk(Action):
    """The member may refuse requests, or exit and say why. With space again, it must have lost nothing."""

    name: str
    free_bytes: int
    meanwhile: str
    stop_signal: signal.Signals | None  # None: the member has to recover by itself
    backup: int

    @staticmethod
    def weight(shape):
        return 3

    @classmethod
    def plan(cls, random, shape):
        meanwhile = random.choice(("defragment", "back up", "kill and start it"))
        shape.backups += meanwhile == "back up"
        free_bytes = random.choice((0, 0, 20_000, 300_000))
        stop_signal = random.choice((None, None, signal.SIGKILL, signal.SIGTERM))
        return cls(random.choice(shape.voters), free_bytes, meanwhile, stop_signal, shape.backups)

    def __str__(self):
        meanwhile = f"save backup {self.backup}" if self.meanwhile == "back up" else self.meanwhile
        stop = f", send {self.stop_signal.name}" if self.stop_signal else ""
        return f"fill the disk of {self.name} but for {self.free_bytes} bytes, {meanwhile}{stop}, free it"

    def run(self, operator):
        cluster, member = operator.cluster, operator.cluster.members[self.name]
        member.excuse = NO_SPACE
        log_start = len(member.log_file.read_text(errors="replace"))
        member.disk.fill(self.free_bytes)
        member.disk.apply_to(member.process.pid)
        self._write_much(operator, member, log_start)
        with contextlib.suppress(grpc.RpcError):
            if self.meanwhile == "defragment":
                member.call(rpcs.DEFRAGMENT, pb.DefragmentRequest())
            elif self.meanwhile == "back up":
                keep_backup(operator, *take_snapshot(operator, member))
            else:
                cluster.stop([member])
                member.start()
        self._write_much(operator, member, log_start)
        if self.stop_signal or cluster.programs.is_etcd:  # etcd may be about to exit
            cluster.stop([member], self.stop_signal or signal.SIGTERM)
        member.disk.free()
        if member.process:
            member.disk.apply_to(member.process.pid)
        probe = pb.PutRequest(key=PROBE)
        cluster.until(lambda: not member.process or member.call(rpcs.PUT, probe), f"{self.name} to recover")
        member.excuse = None
        if not member.process:
            member.start()
        if len(operator.backups) < self.backup:
            BackUp(self.name, self.backup).run(operator)

    @staticmethod
    def _write_much(operator, member, log_start):
        """Writes for a limited time, because the cluster may not accept anything."""
        operator.traffic.min_value_bytes = 20_000
        are_written, end = operator.traffic.hurry(20), time.monotonic() + _MAX_FULL_SECONDS
        operator.cluster.until(
            lambda: not member.process or are_written() or time.monotonic() > end, "writes"
        )
        operator.traffic.min_value_bytes = 0

        def has_run_out_of_space():
            return not member.process or re.search(
                NO_SPACE, member.log_file.read_text(errors="replace")[log_start:]
            )

        operator.let_keyspace_commit(member, unless=has_run_out_of_space)


def _stop_under_writes(operator, members, number):
    operator.write(3)
    operator.traffic.hurry(20)
    time.sleep(operator.random.uniform(0, 0.02))
    operator.cluster.stop(members, number)
