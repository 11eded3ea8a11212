"""Deploys good and bad versions of the counting program, on three hosts, beside the workers that run.

A good deployment goes from host to host. A bad one comes to any number of hosts at once, and must not stop
the good workers.
"""

import compileall
import json
import os
import signal
import subprocess
import sys
import time
from typing import NamedTuple

from miniraft.embed import check_ready, new_secret
from miniraft.embed.directory import MemberDirectory
from tests.embed.director import NAMES, Director
from tests.embed.helpers import ROOT, copy_as_release, started_releases, wait_until_none_is_left
from tests.embed.hosts import TAKEN_PORT, Hosts
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

RELEASES = ("90.0.0", "91.0.0", "92.0.0")
_COUNTER = f"import runpy; runpy.run_path({str(ROOT / 'tests/embed/counter.py')!r}, run_name='__main__')"


def make_releases(directory):
    """Returns the line that imports each release. `broken` cannot be loaded, and `failing` cannot start."""
    lines = {release: copy_as_release(directory / release, release) for release in RELEASES}
    for name, text in {"broken": "import a_missing_package", "failing": "main = lambda: sys.exit(1)"}.items():
        lines[name] = copy_as_release(directory / name, "99.0.0")
        with (directory / name / "miniraft" / "embed" / "member.py").open("a") as file:
            print(text, file=file)
    compileall.compile_dir(directory, quiet=1)
    return lines


class Version(NamedTuple):
    """Of the program."""

    release: str
    members: dict
    secret: str

    def with_address(self, name, address):
        return self._replace(members=self.members | {name: address})


class Deployer(Director):
    """One run. `workers` has the good worker of each host."""

    def __init__(self, directory, seed, releases):
        super().__init__(directory, seed)
        self.releases, self.hosts, self.started = releases, Hosts(NAMES), []
        members = {name: f"{address}:2380" for name, address in self.hosts.addresses.items()}
        self.good = Version(RELEASES[0], members, self.secret)

    def run(self, extra_faults):
        """Deploys a good version, and this many bad ones. Returns what is wrong."""
        plan = [self.deploy_good, *[self.deploy_bad] * extra_faults]
        self.random.shuffle(plan)
        (self.directory / "notes").touch()
        with self.hosts:
            try:
                self.workers = {name: self.start(name, self.good) for name in NAMES}
                self.wait_until_whole()
                for deploy in plan:
                    deploy()
                    self.wait_until_whole()
                for name in NAMES:
                    check_ready(self.directory / name, can_lose=1, wait=PATIENCE_SECONDS)
                found = self.judge()
            finally:
                self.end(self.started)
        wait_until_none_is_left(self.directory)
        return found

    def deploy_good(self):
        earlier, moved = self.good, self.random.choice([*NAMES, None, None, None])
        self.good = earlier._replace(release=self.random.choice(RELEASES[1:]))
        if moved:
            self.good = self.good.with_address(moved, f"{self.hosts.addresses[moved]}:2381")
        self.faults.append(f"good {self.good.release}" + (f" that moves {moved}" if moved else ""))
        for name in self.random.sample(NAMES, len(NAMES)):
            old = [self.workers[name]]
            self.workers[name] = self.start(name, self.good)
            assert self.enters(self.workers[name]), f"the good version is refused on {name}"
            event = self.random.choice(["", "the member is killed", "an old worker enters"])
            if event == "the member is killed":
                self.signal_members(name, signal.SIGKILL)
            elif event:
                old.append(self.start(name, self.good._replace(release=earlier.release)))
                assert self.enters(old[-1]), f"the old release is refused on {name}"
            self.faults += [f"({event} on {name})"] if event else []
            time.sleep(self.random.uniform(0, 1))
            self.end(old)
        until(lambda: self.running_releases() == {self.good.release}, self.running_releases)

    def deploy_bad(self):
        good, other, other_secret = self.good, self.random.choice(NAMES), new_secret()
        kinds = {
            "a taken port": lambda name: good.with_address(
                name, f"{self.hosts.addresses[name]}:{TAKEN_PORT}"
            ),
            "a mistyped address": lambda name: good.with_address(name, "10.0.0.77:2380"),
            "a mistyped host name": lambda name: good.with_address(name, "mistyped.invalid:2380"),
            f"a mistyped address of {other}": lambda _: good.with_address(other, "10.0.0.77:2380"),
            "another secret": lambda _: good._replace(secret=other_secret),
            "a missing package": lambda _: good._replace(release="broken"),
            "a member that fails": lambda _: good._replace(release="failing"),
        }
        kind = self.random.choice(list(kinds))
        names = sorted(self.random.sample(NAMES, self.random.randint(1, len(NAMES))))
        is_killed = self.random.random() < 0.25
        self.faults.append(f"{kind} on {''.join(names)}" + (", killed early" if is_killed else ""))
        bad = {name: self.start(name, kinds[kind](name)) for name in names}
        if is_killed:
            time.sleep(self.random.uniform(0.5, 4))
        else:
            entered = {name for name, worker in bad.items() if self.enters(worker)}
            expected = set(names) - {other} if kind.endswith(f" of {other}") else set()
            assert entered == expected, f"it has entered on {entered}"
            time.sleep(3 if entered else 0)  # for the leader to follow the list, if it does
        self.end(bad.values())

    def running_releases(self):
        directories = [self.directory / name for name in NAMES]
        labels = {MemberDirectory(directory).read_status().release for directory in directories}
        return labels | {started_releases(directory)[-1] for directory in directories}

    def start(self, name, version):
        source = self.releases[version.release] + _COUNTER
        command = [sys.executable, "-c", source, self.directory, name, json.dumps(version.members)]
        with (self.directory / f"{name}.log").open("a") as log:
            environment = os.environ | {"SECRET": version.secret}
            worker = subprocess.Popen([*self.hosts.on(name), *command], cwd=ROOT, env=environment, stderr=log)
        self.started.append(worker)
        return worker

    def enters(self, worker):
        mark = self.directory / f"entered-{worker.pid}"
        until(lambda: mark.exists() or worker.poll() is not None, "a worker neither enters nor ends")
        return mark.exists()

    def end(self, workers):
        for worker in workers:
            worker.kill()
            worker.wait()
