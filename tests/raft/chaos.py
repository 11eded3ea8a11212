"""Runs a cluster under seeded random faults.

Messages are dropped, duplicated and reordered, syncs are delayed, members crash and lose unsynced writes,
logs are compacted, and the membership changes. Then the faults stop, and the cluster must converge.
"""

from __future__ import annotations

import random

from miniraft.member.proposals import ProposalBuffer
from miniraft.raft.state import ProposalDropped
from tests.raft.checkers import Checkers, Violation
from tests.raft.harness import RaftCluster, SnapshotWithData

ACTIONS = {  # relative weights
    "deliver": 500,
    "sync": 120,
    "apply": 60,
    "tick": 100,
    "propose": 20,
    "read": 15,
    "drop": 6,
    "duplicate": 4,
    "checkpoint": 8,
    "compact": 8,
    "crash": 3,
    "restart": 15,
    "partition": 2,
    "heal": 2,
    "transfer": 2,
    "change": 4,
    "campaign": 2,
    "disconnect": 2,
}


MEMBERSHIPS = (  # voters, learners, and running members that have not been added yet
    ((1, 2, 3), (4,), (5,)),
    ((1, 2, 3), (4,), (5,)),
    ((1, 2, 3, 4, 5), (), ()),
    ((1,), (2,), (3, 4, 5)),
)
FAULTS = ("drop", "duplicate", "crash", "partition", "campaign")


class Proposer:
    """Proposes at one member and retries without a deadline, until that member crashes."""

    def __init__(self, host):
        self.host = host
        self.waiting = set()  # proposal ids, which are also the payloads
        self.buffer = ProposalBuffer(self.waiting.__contains__)
        self.term = 0
        host.on_applied = self.applied
        host.on_installed = self.installed

    @property
    def pending(self):
        """The proposals that must still be applied, except those that a snapshot may already contain."""
        return self.waiting - self.buffer._maybe_applied

    def propose(self, number):
        self.waiting.add(number)
        self.buffer.add(number, b"%d" % number)

    def offer(self):
        if self.buffer and self.host.raft.leader:
            self.buffer.offer(self.host.raft)

    def tick(self):
        self.buffer.resume()
        self.host.raft.check_forwarded()

    def applied(self, entry):
        if entry.term > self.term:
            self.term_applied(entry.term)
        if entry.kind == 0 and entry.data.isdigit():
            self.waiting.discard(int(entry.data))
            self.buffer.answered(int(entry.data))

    def term_applied(self, term):
        self.term = term
        self.waiting.difference_update(self.buffer.term_applied(term))

    def installed(self, metadata):
        self.buffer.snapshot_installed()
        self.term_applied(metadata.term)


class ChaosRun:
    """One run, determined by its seed."""

    def __init__(self, seed, **settings):
        self.random = random.Random(seed)
        plain = self.random.random() < 0.3
        options = {
            "pre_vote": not plain,
            "check_quorum": not plain or self.random.random() < 0.3,
            "max_append_bytes": self.random.choice([1, 60, 1000]),
            "max_inflight_appends": self.random.choice([1, 3, 256]),
            "election_ticks": 5,
        }
        voters, learners, joining = self.random.choice(MEMBERSHIPS)
        self.cluster = RaftCluster(voters, learners, seed=seed, joining=joining, **(options | settings))
        self.checkers = Checkers()
        self.counter = 0
        self.proposers = {}
        for host in self.cluster.hosts.values():
            host.auto_sync = host.auto_apply = False
            self.checkers.attach(host)
            host.listener = self._ready
            self.proposers[host.member_id] = Proposer(host)

    def run(self, steps=3000):
        fault_factor = self.random.choice([1, 2, 5])
        weights = [weight * (fault_factor if name in FAULTS else 1) for name, weight in ACTIONS.items()]
        for name in self.random.choices(list(ACTIONS), weights, k=steps):
            getattr(self, "do_" + name)()
            self._settle_hosts()
        self._check_liveness()

    def _ready(self, host, ready):
        self.checkers.ready(host, ready)
        self.proposers[host.member_id].buffer.refused(ready.refused)

    def _settle_hosts(self):
        for host in self.cluster.hosts.values():
            if host.alive:
                self.proposers[host.member_id].offer()
                host.run()
            for message in host.sent:
                self.checkers.sent(host, message)
            self.cluster.collect(host)

    def _random_host(self, alive=True):
        hosts = [host for host in self.cluster.hosts.values() if host.alive is alive]
        return self.random.choice(hosts) if hosts else None

    # Events --------------------------------------------------------------------------------
    def do_deliver(self):
        if self.cluster.queue:
            furthest = len(self.cluster.queue) if self.random.random() < 0.1 else 1
            self.cluster.deliver_one(self.random.randrange(furthest))

    def do_duplicate(self):
        if self.cluster.queue:
            self.cluster.queue.append(self.random.choice(self.cluster.queue))

    def do_drop(self):
        if self.cluster.queue:
            at = self.random.randrange(len(self.cluster.queue))
            message = self.cluster.queue[at]
            del self.cluster.queue[at]
            sender = self.cluster.hosts[message.sender]
            if sender.alive and isinstance(message, SnapshotWithData):
                sender.raft.report_snapshot_sent(message.receiver, False)
            if sender.alive and self.random.random() < 0.3:
                sender.raft.report_unreachable(message.receiver)

    def do_sync(self):
        host = self._random_host()
        if host:
            host.sync(1)

    def do_apply(self):
        host = self._random_host()
        if host:
            host.apply(self.random.randint(1, 3))

    def do_tick(self):
        host = self._random_host()
        if host:
            self._tick(host)

    def _tick(self, host):
        host.raft.tick()
        self.proposers[host.member_id].tick()

    def do_campaign(self):
        host = self._random_host()
        if host:
            host.raft.campaign()

    def do_disconnect(self):
        """Most members see their leader's connections close, whether or not it has ended."""
        for host in self.cluster.hosts.values():
            if host.alive and self.random.random() < 0.7:
                host.raft.report_disconnected(host.raft.leader)

    def do_propose(self):
        host = self._random_host()
        if host:
            for _ in range(self.random.randint(1, 4)):
                self.counter += 1
                self.proposers[host.member_id].propose(self.counter)

    def do_change(self):
        host = self._random_host()
        if host:
            kind = self.random.choice([0, 1, 2, 4])
            try:
                host.raft.propose_config_change(f"{kind} {self.random.randint(1, 5)}".encode())
            except ProposalDropped:
                return

    def do_read(self):
        host = self._random_host()
        if host:
            self.counter += 1
            self.checkers.read_started(self.counter, self.cluster.hosts.values())
            host.raft.read_index(self.counter)

    def do_transfer(self):
        host = self._random_host()
        if host:
            host.raft.transfer_leadership(self.random.randint(1, 5))

    def do_checkpoint(self):
        host = self._random_host()
        if host:
            host.checkpoint()

    def do_compact(self):
        host = self._random_host()
        if host:
            host.compact(keep=self.random.randint(0, 2))

    def do_crash(self):
        host = self._random_host()
        if host:
            host.crash(synced_writes=self.random.randint(0, 2))
            self.proposers[host.member_id] = Proposer(host)

    def do_restart(self):
        host = self._random_host(alive=False)
        if host:
            host.start()

    def do_partition(self):
        self.cluster.cut(*self.random.sample(range(1, 6), self.random.randint(1, 2)))

    def do_heal(self):
        self.cluster.heal()

    # Liveness ------------------------------------------------------------------------------
    def _check_liveness(self):
        """Stops all faults. A leader must be elected and bring all members to the same state."""
        cluster = self.cluster
        cluster.heal()
        for host in cluster.hosts.values():
            if not host.alive:
                host.start()
            host.auto_sync = host.auto_apply = True
            host.sync()
            host.apply()
        for attempt in range(200):
            for host in cluster.hosts.values():
                self._tick(host)
            self._deliver_all()
            if attempt % 5 == 0 and cluster.leader():
                try:
                    cluster[cluster.leader()].propose([f"probe {attempt}".encode()])
                except ProposalDropped:
                    continue
            if self._has_converged():
                return
        waiting = {member: proposer.pending for member, proposer in self.proposers.items()}
        raise Violation(f"liveness: no agreement after 200 ticks without faults; pending: {waiting}")

    def _deliver_all(self):
        self._settle_hosts()
        for _ in range(5000):
            if not self.cluster.queue:
                return
            self.cluster.deliver_one()
            self._settle_hosts()
        raise Violation("liveness: the members never stop sending")

    def _has_converged(self):
        leader = self.cluster.leader()
        if not leader:
            return False
        members = self.cluster[leader].config.members
        stores = [self.cluster.hosts[member].store for member in members]
        has_pending = any(self.proposers[member].pending for member in members)
        return (
            b"probe" in b"".join(stores[0].data)
            and all(store == stores[0] for store in stores)
            and not has_pending
        )
