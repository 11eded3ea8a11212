"""Starts the contenders, and does to them and to the cluster what a seed says."""

import contextlib
import itertools
import json
import random
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

from miniraft.client import LeaseExpiredError, prefix
from tests.contention.contender import LOCK
from tests.contention.verdict import problems
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

CONTENDERS = 8
FAULTS = (
    *("cancel", "fork", "close_client", "pause", "kill_holder"),
    *("delete_key", "revoke_lease", "delete_queue", "kill_member"),
)
_ROOT = Path(__file__).parents[2]


class Director:
    """Each fault waits for what it needs to see, so a slow machine only makes a run longer."""

    def __init__(self, cluster, directory, seed):
        self.cluster = cluster
        self.directory = directory
        self.seed = seed
        self.random = random.Random(seed)
        self.faults = Counter()
        self.notes = []
        self.removed = set()  # the keys that the director deleted, or whose lease it revoked
        self.processes = {}  # by process id: the process and the kind of its client
        self._numbers = itertools.count(1)
        self._read_bytes = 0

    def __enter__(self):
        (self.directory / "notes").touch()
        self._first_revision = self.cluster.put("contention/begin", "")
        return self

    def __exit__(self, *_):
        for process, _ in self.processes.values():
            process.kill()
            process.wait()

    def run(self, goes_on, report=lambda _: None):
        """Applies all faults in a random order, again while `goes_on()`. Returns what went wrong."""
        self._start(*["threads", "asyncio"] * (CONTENDERS // 2))
        while True:
            for fault in self.random.sample(FAULTS, len(FAULTS)):
                with self._holder() as holder:
                    getattr(self, fault)(holder)
                self.faults[fault] += 1
                for _ in range(self.random.randint(1, 8)):  # holders that only their own timers interrupt
                    self._wait_for("held")
            report(self.summary())
            if not goes_on():
                return self._finish()

    def summary(self):
        kinds = Counter(note["kind"] for note in self.notes)
        interrupts = sum(note.get("error") in ("CancelledError", "KeyboardInterrupt") for note in self.notes)
        return (
            f"{self.faults.total()} faults, {interrupts} interrupts, {kinds['held']} holders, "
            f"{kinds['refused']} of them lost the lock and had a write refused"
        )

    # Faults: each gets the note of a holder that stays in the lock meanwhile. ---------------------
    def cancel(self, holder):
        self._signal(signal.SIGINT, holder["process"], self._any())

    def close_client(self, holder):
        self._signal(signal.SIGTERM, holder["process"], self._any())

    def fork(self, _):
        """The holder forks now, the others when it is their turn."""
        self._wait_for("forked", lambda: self._signal(signal.SIGUSR1, *self.processes))

    def pause(self, holder):
        """Until another process has the lock."""
        paused = holder["process"], self._any()
        self._signal(signal.SIGSTOP, *paused)
        self._wait_for("held", (self.directory / "stay").unlink)  # the next holder may be there already
        self._signal(signal.SIGCONT, *paused)

    def kill_holder(self, holder):
        process, kind = self.processes.pop(holder["process"])
        process.kill()
        process.wait()
        self._start(kind)

    def delete_key(self, holder):
        self._delete(holder["key"])

    def revoke_lease(self, holder):
        self.removed.add(holder["key"])
        lease = int(holder["key"].rpartition("/")[2], 16)
        with contextlib.suppress(LeaseExpiredError):
            self.cluster.retry(lambda client: client.leases.revoke(lease))

    def delete_queue(self, _):
        """The keys of those who wait, too."""
        for pair in self.cluster.retry(lambda client: client.get_range(prefix(LOCK))):
            self._delete(pair.key.decode())

    def kill_member(self, _):
        """The leader or any member. It stays down during the next faults."""
        self.cluster.heal()
        self.cluster.catch_up()
        self.cluster.kill(self.random.choice([self.cluster.wait_for_leader(), self.random.choice("abc")]))

    # ----------------------------------------------------------------------------------------------
    def _start(self, *kinds):
        endpoints = ",".join(self.cluster.endpoints)
        for kind in kinds:
            command = [sys.executable, "-W", "ignore:This process", "-m", "tests.contention.contender", kind]
            command += [self.directory, endpoints, f"{self.seed} {next(self._numbers)}"]
            with (self.directory / "errors").open("ab") as errors:
                process = subprocess.Popen(command, cwd=_ROOT, stderr=errors, start_new_session=True)
            self.processes[process.pid] = process, kind
        self._wait_for_all("started")

    def _any(self):
        return self.random.choice(list(self.processes))

    def _signal(self, number, *process_ids):
        for process_id in process_ids:
            self.processes[process_id][0].send_signal(number)

    def _delete(self, name):
        self.removed.add(name)
        self.cluster.retry(lambda client: client.delete(name))

    @contextlib.contextmanager
    def _holder(self):
        order, file = str(next(self._numbers)), self.directory / "stay"
        try:
            yield self._wait_for("stays", lambda: file.write_text(order), order=order)
        finally:
            file.unlink(missing_ok=True)

    def _wait_for(self, kind, action=lambda: None, **fields):
        """Does an action and returns the next note of a kind."""
        known, expected = len(self._read()), {"kind": kind, **fields}.items()
        action()
        return until(
            lambda: next((note for note in self._read()[known:] if note.items() >= expected), None),
            lambda: f"no note {kind!r}; the queue: {self.cluster.client.get_range(prefix(LOCK))}",
            2 * PATIENCE_SECONDS,
        )

    def _wait_for_all(self, kind):
        until(
            lambda: (
                {note["process"] for note in self._read() if note["kind"] == kind} >= self.processes.keys()
            ),
            f"not all contenders are {kind}",
            2 * PATIENCE_SECONDS,
        )

    def _read(self):
        for process, _ in self.processes.values():
            assert process.poll() is None, (self.directory / "errors").read_text()[-3000:]
        with (self.directory / "notes").open("rb") as file:
            file.seek(self._read_bytes)
            lines = [line for line in file if line.endswith(b"\n")]
        self._read_bytes += sum(map(len, lines))
        self.notes += map(json.loads, lines)
        return self.notes

    def _finish(self):
        (self.directory / "stop").touch()
        self.cluster.heal()
        self._wait_for_all("idle")
        client = self.cluster.client

        def left():
            return *client.leases.list(), *client.get_range(prefix(LOCK))

        until(lambda: not left(), lambda: f"leases or keys are left: {left()}", 2 * PATIENCE_SECONDS)
        last, events = self.cluster.put("contention/end", ""), []
        with client.watch(prefix("contention/"), start=self._first_revision) as watch:
            while watch.revision < last:
                events += watch.read(PATIENCE_SECONDS)
        return problems(events, self._read(), self.removed)
