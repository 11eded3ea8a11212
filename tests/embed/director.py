"""Lets three instances count under a lock while they suffer faults, and judges the result.

The seed decides the faults, their order and their length; how the processes interleave is up to the machine.
Faults overlap, so the cluster is at times without a majority.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from random import Random

from miniraft.client import Client, prefix
from miniraft.embed import new_secret
from miniraft.embed.directory import MemberDirectory
from tests.embed.helpers import ROOT, addresses, processes_in, wait_until_none_is_left
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

NAMES = "abc"
WORKERS = ("a", "a", "b", "c")  # two share a member


def verdict(count, counts, notes):
    """Returns what is wrong. `counts`: the number that each attempt has stored; `notes`: what it was told."""
    found = []
    if sorted(map(int, counts.values())) != list(range(1, count + 1)):
        found.append(f"the {len(counts)} stored counts are not the numbers from 1 to {count}")
    for attempt, told in notes.items():
        if (stored := counts.get(attempt, "refused")) != told:
            found.append(f"{attempt} was told {told}, but has stored {stored}")
    return found


class Director:
    """One run. A fault is a generator that yields while it lasts."""

    def __init__(self, directory, seed):
        self.directory, self.random = directory, Random(seed)
        self.members, self.secret = addresses(NAMES), new_secret()
        self.workers = {}
        self.faults = []
        self.summary = ""

    def run(self, extra_faults):
        """Applies each kind of fault once, and this many more. Returns what is wrong."""
        repeatable = [self.kill_worker, self.kill_member, self.pause_worker, self.pause_member]
        plan = [*repeatable, self.hold_gil, self.lose_directory]
        plan += self.random.choices([*repeatable, self.kill_everything], k=extra_faults)
        self.random.shuffle(plan)
        (self.directory / "notes").touch()
        try:
            self.start_workers()
            self.wait_until_whole()
            self.apply(plan)
            self.wait_until_whole()
            found = self.judge()
        finally:
            self.signal_members(NAMES, signal.SIGCONT)
            self.kill_workers(NAMES)
        wait_until_none_is_left(self.directory)
        return found

    def apply(self, plan):
        lasting = []
        for fault in plan:
            name = self.random.choice(NAMES)
            self.faults.append(f"{fault.__name__} {name}")
            lasting.append(fault(name))
            next(lasting[-1])
            time.sleep(self.random.uniform(0.1, 2.5))
            while lasting and (len(lasting) > 1 or self.random.random() < 0.6):
                next(lasting.pop(0), None)
                time.sleep(self.random.uniform(0, 1.5))
        for fault in lasting:
            next(fault, None)

    # Faults -----------------------------------------------------------------------------------
    def kill_worker(self, name):
        worker = self.workers[WORKERS.index(name)]
        worker.kill()
        worker.wait()
        yield
        self.start_workers()

    def kill_member(self, name):
        self.signal_members(name, signal.SIGKILL)
        yield

    def kill_everything(self, _name):
        self.signal_members(NAMES, signal.SIGKILL)
        self.kill_workers(NAMES)
        yield
        self.start_workers()

    def pause_worker(self, name):
        worker = self.workers[WORKERS.index(name)]
        worker.send_signal(signal.SIGSTOP)
        yield
        worker.send_signal(signal.SIGCONT)

    def pause_member(self, name):
        self.signal_members(name, signal.SIGSTOP)
        yield
        self.signal_members(name, signal.SIGCONT)

    def hold_gil(self, name):
        (self.directory / f"hold-gil-{name}").touch()  # the next time that it has the lock
        yield

    def lose_directory(self, name):
        """While the instance runs, or with its machine."""
        if self.random.random() < 0.5:
            self.kill_workers(name)
            self.signal_members(name, signal.SIGKILL)
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree((self.directory / name).rename(self.directory / "lost"), ignore_errors=True)
        yield
        self.start_workers()

    # Processes --------------------------------------------------------------------------------
    def start_workers(self):
        for number, name in enumerate(WORKERS):
            if number in self.workers and self.workers[number].poll() is None:
                continue
            if number in self.workers and self.workers[number].returncode != -signal.SIGKILL:
                self.faults.append(f"({name} has failed to start)")
            arguments = [self.directory, name, json.dumps(self.members)]
            with (self.directory / f"{name}.log").open("a") as log:
                self.workers[number] = subprocess.Popen(
                    [sys.executable, "-m", "tests.embed.counter", *arguments],
                    cwd=ROOT,
                    env=os.environ | {"SECRET": self.secret},
                    stderr=log,
                )

    def kill_workers(self, names):
        for number, worker in self.workers.items():
            if WORKERS[number] in names:
                worker.kill()
                worker.wait()

    def signal_members(self, names, number):
        places = [*names, "lost"] if number == signal.SIGCONT else names
        for pid in (pid for place in places for pid in processes_in(self.directory / place)):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    # The result -------------------------------------------------------------------------------
    def client(self, name):
        """It does not count as a user of the member."""
        return Client([MemberDirectory(self.directory / name).socket_url], timeout=PATIENCE_SECONDS)

    def notes(self):
        return dict(line.split() for line in (self.directory / "notes").read_text().splitlines())

    def wait_until_whole(self):
        until(lambda: not any(self.directory.glob("hold-gil-*")), "the GIL has not been held")
        earlier = self.notes()

        def counting():
            told = self.notes().items() - earlier.items()
            return {int(attempt.split("-")[1]) for attempt, number in told if number != "refused"}

        everyone = {worker.pid for worker in self.workers.values()}
        until(lambda: counting() >= everyone, lambda: f"only {counting()} of the workers {everyone} count")
        with self.client("a") as client:
            until(
                lambda: sum(not member.is_learner for member in client.cluster.members()) == 3, "three voters"
            )

    def judge(self):
        (self.directory / "enough").touch()
        notes, found = self.notes(), []
        for name in NAMES:
            with self.client(name) as client:
                pairs = {pair.key.decode(): pair.text for pair in client.get_range(prefix("count"))}
            count = int(pairs.pop("count"))
            counts = {key.removeprefix("counts/"): number for key, number in pairs.items()}
            found += [f"at {name}: {problem}" for problem in verdict(count, counts, notes)]
        refused = sum(told == "refused" for told in notes.values())
        self.summary = f"{count} counts, {refused} refused after a lost lock; {', '.join(self.faults)}"
        return found
