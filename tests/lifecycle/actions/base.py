"""What actions are made of: the cluster's shape while they are planned, an operator while they run."""

import contextlib
import functools
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import NamedTuple

import grpc

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.cluster import Violation
from tests.support.committed import committed_index, index_committed_by_etcd
from tests.support.patience import PATIENCE_SECONDS

_WRITES_AROUND_A_STEP = 20
_REFUSAL = re.compile(r'refused (the connection|a peer)|no member of the cluster answers|"level":"fatal"')


@dataclass
class Shape:
    """The cluster as the actions planned so far leave it. It does not depend on timing."""

    voters: list
    learner: str | None = None  # etcd 3.5 allows one
    backups: int = 0
    has_users: bool = False  # whether authentication is ever enabled
    visitors: int = 0
    has_outdated_flags: bool = False
    names_used: int = field(init=False)

    def __post_init__(self):
        self.names_used = len(self.voters)

    @property
    def members(self):
        return [*self.voters, self.learner] if self.learner else [*self.voters]

    def new_name(self):
        self.names_used += 1
        return f"m{self.names_used}"

    def can_spare(self, name):
        """Whether a majority is left while this member is down."""
        return name == self.learner or len(self.voters) >= 3


class Action:
    """Something that an operator does, or that happens to a cluster. Afterwards all members are running.

    A subclass has `weight(shape)`, how likely it is next; `plan(random, shape)`, which makes every choice and
    changes the shape; `run(operator)`; and `__str__`. `steps` names where a kill can interrupt it.
    """

    steps = ()
    why_etcd_fails = None  # why etcd 3.5.30 would fail in this action, which is therefore skipped on it
    needs_etcd = False


class Interruption(NamedTuple):
    step: str
    victims: str  # "that member", "the leader", "all" or "etcdutl"
    delay_ms: float

    def __str__(self):
        return f"kill {self.victims} {self.delay_ms:g} ms into the {self.step}"


class Operator:
    """Carries out steps until they have succeeded. The planned interruption strikes in the first attempt."""

    def __init__(self, cluster, model, traffic, visitors, random, etcd):
        """`etcd`: the programs of the real one, or None."""
        self.cluster, self.model, self.traffic, self.visitors = cluster, model, traffic, visitors
        self.random, self.etcd = random, etcd
        self.backups = []
        self.interruption = None

    def any_voter(self, but=None):
        return self.random.choice([voter for voter in self.cluster.serving_voters() if voter is not but])

    def write(self, count):
        self.cluster.until(self.traffic.hurry(count), f"{count} writes to be acknowledged")

    def let_keyspace_commit(self, member, unless=lambda: False):
        """Waits until the member has committed all that it has applied so far, or until `unless()` holds."""
        read_index = index_committed_by_etcd if self.cluster.programs.is_etcd else committed_index
        applied_index = functools.cache(lambda: member.status().raftAppliedIndex)  # keeps the first answer
        self.cluster.until(
            lambda: unless() or applied_index() <= read_index(member.data), f"a commit of {member.name}"
        )

    def request(self, step, member, attempt):
        """Repeats `attempt`, which concerns `member`, until it returns a true value; returns that.

        An attempt sends requests and does not wait for a condition: the first may run in another thread.
        """
        self.traffic.hurry(_WRITES_AROUND_A_STEP)
        if interruption := self._take_interruption(step):
            victims = self._victims(interruption, member)
            with ThreadPoolExecutor(1) as thread:
                first = thread.submit(attempt)
                self._strike(interruption, victims)
                with contextlib.suppress(grpc.RpcError):
                    if result := first.result():
                        return result
        return self.cluster.until(attempt, f"the {step} ({member.name})")

    def start(self, member, step="start"):
        """Starts a member, and does not wait for it."""
        self.traffic.hurry(_WRITES_AROUND_A_STEP)
        interruption = self._take_interruption(step)
        victims = self._victims(interruption, member) if interruption else []
        member.start()
        if interruption:
            if not victims or interruption.victims == "all":
                victims.append(member)
            self.cluster.until(lambda: not member.process or member.process.output(), f"{member.name} to log")
            self._strike(interruption, victims)

    def start_wrongly(self, member, *, must_stop):
        """Starts a miniraft on a wrong directory, under writes. Returns its log once it has stopped."""
        member.excuse = '"level":"(fatal|error)"'
        member.start()
        process = member.process
        if must_stop:
            self.traffic.hurry(_WRITES_AROUND_A_STEP)
            self.cluster.until(lambda: not member.process, f"{member.name} to stop by itself")
        else:
            self.cluster.until(lambda: _REFUSAL.search(process.output()), f"{member.name} to be refused")
            self.write(3 * _WRITES_AROUND_A_STEP)
            self.cluster.stop([member], signal.SIGTERM)
        member.excuse = None
        return process.output()

    def etcdutl(self, *arguments):
        """Returns the output of a command that must succeed."""
        process = self.cluster.etcdutl(*arguments)
        if code := process.wait():
            raise Violation(f"etcdutl exited with status {code}: {process.output()[-1500:]}")
        return process.output()

    def kill_etcdutl(self, step, arguments, has_begun):
        """If this step is to be interrupted, starts the command and kills it; returns whether it did."""
        if interruption := self._take_interruption(step):
            process = self.cluster.etcdutl(*arguments)
            end = time.monotonic() + PATIENCE_SECONDS
            while not has_begun() and process.exit_code() is None and time.monotonic() < end:
                time.sleep(0.002)  # `until` backs off, and would miss the moment
            time.sleep(interruption.delay_ms / 1000)
            process.send(signal.SIGKILL)
            process.wait()
        return bool(interruption)

    def _take_interruption(self, step):
        if self.interruption is None or self.interruption.step != step:
            return None
        interruption, self.interruption = self.interruption, None
        return interruption

    def make_leader(self, member):
        def attempt():
            leader = self.cluster.leader()
            if leader not in (None, member):
                leader.call(rpcs.MOVE_LEADER, pb.MoveLeaderRequest(targetID=member.id))
            return leader is member

        self.request("transfer", member, attempt)

    def wait_until_serving(self, member):
        """Also learns the member's id."""
        if not member.is_learner:
            self.cluster.until(member.catch_up, f"{member.name} to serve")
        self.cluster.until(lambda: member.status().leader, f"{member.name} to have a leader")
        member.id = self.cluster.until(member.status, f"the status of {member.name}").header.member_id

    def _victims(self, interruption, member):
        if interruption.victims == "all":
            return self.cluster.running()
        if interruption.victims == "the leader" and (leader := self.cluster.leader()):
            return [leader]
        return [member] if member.process else []

    def _strike(self, interruption, victims):
        time.sleep(interruption.delay_ms / 1000)
        self.cluster.stop(victims[::-1])  # a joining etcd first: it exits if it sees its peer die
        for victim in victims:
            if self.cluster.programs.is_etcd and not (victim.data / "member" / "wal").exists():
                self._wait_for_peers_of(victim)
            victim.start()

    def _wait_for_peers_of(self, newcomer):
        """A new etcd exits if the peer that it asks has restarted, and has not applied the addition again."""
        voters = self.cluster.running_voters()
        if newcomer.is_learner or len(voters) > 1:  # otherwise they have no majority without it
            for voter in voters:
                self.cluster.until(voter.catch_up, f"{voter.name} to apply the addition")
