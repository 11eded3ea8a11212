"""The playground's cluster under random faults, with what really happened beside what the view made of it.

The truth comes from the simulated members and from puts that the view does not know of.
"""

import json
from dataclasses import replace
from random import Random
from typing import NamedTuple
from unittest import mock

from miniraft.client import rpcs
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.common.tasks import InlineTask
from miniraft.learn.playground import cluster as playground
from miniraft.learn.playground.run import Run
from miniraft.learn.playground.script import Script
from miniraft.local.state import ClusterError
from miniraft.pb import rpc_pb2 as pb
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.sim.world import Observer, to_us
from miniraft.view.model.state import ClusterView

START_MS = 1_800_000_000_000.0
SETTLE_SECONDS = 8  # several elections
_FAULTS = ("kill", "pause", "cut", "cut", "bring_back", "bring_back", "heal", "alarm", "disarm", "resize")


class Settled(NamedTuple):
    """A moment after a fault, once the cluster has settled and the web UI's user has put a key."""

    story: str
    view: ClusterView
    message: dict  # for the web UI: all that is new
    time_ms: float
    takes_puts: bool
    alarm: str  # with which a member has refused a put
    is_put_acknowledged: bool  # the user's


class Outages(Observer):
    def __init__(self, seed, size=3, **options):
        # A member that misses a few entries gets a snapshot.
        options = replace(playground._OPTIONS, **{"snapshot_count": 5, "catchup_entries": 2} | options)
        with mock.patch.object(playground, "_OPTIONS", options):
            self.run = Run(Script(seed, size), START_MS)
        self.cluster, self.random = self.run.cluster, Random(seed)
        self.cluster.quiet_until_us = float("inf")
        self.cluster.world.observers.append(self)
        self.story, self.moments = [f"seed {seed}"], []
        self.applied_ms = {}  # by revision: when the first member had it
        self.snapshots = 0
        self._next_record = None
        self.wait(3)

    def drained(self, _server, member, effects):
        self.snapshots += effects.install_snapshot is not None
        for revision in range(len(self.applied_ms), member.keyspace.revision + 1):
            self.applied_ms[revision] = self.cluster.now_ms()

    def wait(self, seconds):
        self.run.scheduler.run_until(self.run.scheduler.now_us + to_us(seconds))

    def _complete(self, *coroutines):
        """Runs them side by side, and returns their results or errors."""
        outcomes = []
        for coroutine in coroutines:
            InlineTask(coroutine, lambda result, error: outcomes.append(error or result))
        while len(outcomes) < len(coroutines):
            self.wait(0.1)
        assert all(isinstance(outcome, dict | bytes | RpcFailure | ClusterError) for outcome in outcomes)
        return outcomes

    def post(self, path, **body):
        return self._complete(self.run.session.post(path, json.dumps(body).encode()))[0]

    def _call_all(self, rpc, request):
        call, encoded = self.cluster.client.call, request.SerializeToString()
        names = self.names("running")
        return self._complete(*(call(f"http://{name}", rpc.path, encoded, (), 1) for name in names))

    def names(self, *states):
        return [
            name for name, state in self.cluster.states().items() if not states or state.text(0) in states
        ]

    def leader_first(self):
        return sorted(self.names(), key=lambda name: not self.cluster.server(name).leads)

    def _any(self, *states):
        return self.random.choice(self.names(*states) or self.names())

    # Faults: without arguments, at random. The playground refuses those that are impossible.
    def command(self, command, name):
        self.story.append(f"{command} {name}")
        self.post("/member", command=command, member=name)

    def kill(self):
        self.command("kill", self._any("running"))

    def pause(self):
        self.command("pause", self._any("running"))

    def bring_back(self, name=""):
        name = name or self._any("killed", "paused")
        self.command("resume" if name in self.names("paused") else "restart", name)

    def cut(self, *ends):
        ends = ends or self.random.sample(self.names(), 2)
        self.story.append(f"cut {'-'.join(ends)}")
        self.post("/partition", link=ends, cut=True)

    def heal(self):
        self.story.append("heal")
        self.post("/heal")

    def alarm(self, kind=""):
        kind = kind or self.random.choice(("NOSPACE", "CORRUPT"))
        self.story.append(kind)
        self._call_all(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm=kind))

    def disarm(self):
        self.story.append("disarm")
        for kind in ("NOSPACE", "CORRUPT"):
            self._call_all(rpcs.ALARM, pb.AlarmRequest(action="DEACTIVATE", memberID=1, alarm=kind))

    def resize(self):
        if len(self.names()) < self.random.randint(3, 5):
            self.command("add", "")
        else:
            self.command("remove", self._any())

    # The truth
    def put(self, member="any", value="v"):
        return self.post("/key", operation="put", key="mine", value=value, member=member)

    def settle(self, member=""):
        """Adds a moment. The user's put goes to `member`."""
        self.wait(SETTLE_SECONDS)
        self.post("/writer", on=False, member="any")
        self.wait(1)
        outcomes = self._call_all(rpcs.PUT, pb.PutRequest(key=b"probe"))
        errors = " ".join(outcome.message for outcome in outcomes if isinstance(outcome, RpcFailure))
        alarm = "CORRUPT" if "corrupt" in errors else "NOSPACE" if "space exceeded" in errors else ""
        takes_puts = any(isinstance(outcome, bytes) for outcome in outcomes)
        is_acknowledged = self.put(member or self._any())["ok"]
        self.wait(0.5)
        story, view, now_ms = ", ".join(self.story), self.cluster.source.view(), self.cluster.now_ms()
        self.moments.append(Settled(story, view, self._message(), now_ms, takes_puts, alarm, is_acknowledged))

    def _message(self):
        history, session = self.cluster.model.history, self.run.session
        records = None if self._next_record is None else history.after(self._next_record)
        self._next_record = history.end
        return session.hello() if records is None else session.news(records)

    def repair(self):
        self.heal()
        for name in self.names("killed", "paused"):
            self.bring_back(name)
        self.settle()

    def applied(self, key):
        """Returns how many puts of a key the cluster has applied."""
        members = (self.cluster.server(name).member for name in self.names("running"))
        return max(
            KeyValue.FromString(member.keyspace.get(key.encode()) or b"").version for member in members
        )


def at_random(seed):
    outages = Outages(seed, size=3 + seed % 3)
    for _ in range(6):
        outages.post("/writer", on=True, member="any")
        for fault in outages.random.choices(_FAULTS, k=2):
            outages.wait(outages.random.random())
            getattr(outages, fault)()
        outages.settle()
    outages.repair()
    return outages


def staged():
    """The outages that each have misled the view, in one run that does not depend on chance."""
    outages = Outages(seed=0)
    leader, second, third = outages.leader_first()
    outages.post("/writer", on=True, member=leader)
    outages.wait(1.5)
    for name in (second, third):
        outages.command("pause", name)
    outages.wait(7)  # the first put times out, and the last ones wait for the next leader
    outages.repair()

    leader, second, third = outages.leader_first()
    outages.cut(second, third)
    outages.settle(leader)
    outages.command("kill", leader)
    outages.settle(second)
    outages.heal()
    outages.settle(leader)  # this put fails, although the cluster works
    outages.repair()

    outages.alarm("NOSPACE")
    outages.settle()
    outages.disarm()
    outages.settle()
    return outages
