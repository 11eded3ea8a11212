"""Runs three members of miniraft or etcd as processes on the loopback interface."""

from __future__ import annotations

import base64
import json
import os
import queue
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from miniraft.testing.flags import member_flags
from miniraft.testing.resources import HeldPorts

if TYPE_CHECKING:
    from collections.abc import Sequence

READY_TIMEOUT_SECONDS = 60.0
_RETRY_SECONDS = 0.05
HANDLED = r'^grpc_server_handled_total{.*grpc_code="(\w+)".*} (\S+)$'  # in a member's metrics
REPOSITORY = Path(__file__).resolve().parent.parent


class Ports(NamedTuple):
    """The ports of one member on 127.0.0.1."""

    grpc: int
    tls: int  # gRPC over TLS
    json: int
    peer: int


def make_certificate(directory: Path) -> Path:
    """Creates one certificate for all members of both systems; returns its path without the suffix."""
    command = [sys.executable, "-m", "miniraft.certs", f"--out={directory}", "--member=every", "--quiet"]
    subprocess.run(command, check=True, cwd=REPOSITORY)
    return directory / "every-server"


def calls_by_status(metrics: str) -> Counter[str]:
    """Parses the number of answered gRPC calls, by status, from the text of a member's metrics."""
    calls: Counter[str] = Counter()
    for status, count in re.findall(HANDLED, metrics, re.MULTILINE):
        calls[status] += round(float(count))
    return calls


def spawn(command: Sequence[str], **options: Any) -> subprocess.Popen[str]:
    """Starts a program that ignores Ctrl-C at the terminal and is killed when this process dies."""
    guard = ["setpriv", "--pdeathsig=KILL"] if shutil.which("setpriv") else []
    # An installed program has cached bytecode, so the time to compile it must not be measured.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    return subprocess.Popen(
        [*guard, *command], text=True, cwd=REPOSITORY, process_group=0, env=environment, **options
    )


class Cluster:
    """The members of one system; a context manager that stops them and deletes their data."""

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        certificate: Path,
        *,
        shared_ports: bool = False,
        flags: Sequence[str] = (),
        size: int = 3,
    ) -> None:
        """Reserves ports and a temporary directory for `size` members, without starting them.

        With `shared_ports`, JSON is served on the gRPC port, as etcd does by default. Failover, restart and
        replacement need a `size` of three or more.
        """
        self.name = name
        self.directory = Path(tempfile.mkdtemp(prefix=f"benchmark-{name}-"))
        self.command = command
        self.certificate = certificate
        self._shared_ports = shared_ports
        self._flags = flags
        self._held = HeldPorts(4 * size)
        numbers = iter(self._held.numbers)
        self.ports = [Ports(next(numbers), next(numbers), next(numbers), next(numbers)) for _ in range(size)]
        if shared_ports:
            self.ports = [ports._replace(json=ports.grpc) for ports in self.ports]
        self.advertised_ports = [ports.peer for ports in self.ports]  # a relay may take their place
        self.processes: list[subprocess.Popen[str]] = []
        self.login: dict[str, str] | None = None  # if set, each JSON call first logs in with this request

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.stop()

    def start(self) -> float:
        """Starts the members; returns the seconds until the first acknowledged put."""
        began = time.monotonic()
        self.processes = [self._spawn(number) for number in range(len(self.ports))]
        while True:
            try:
                self.put(0, b"ready", b"", timeout_seconds=1.0)
                return time.monotonic() - began
            except OSError:
                self._check_alive()
                if time.monotonic() - began > READY_TIMEOUT_SECONDS:
                    raise TimeoutError(
                        f"{self.name} is not ready after {READY_TIMEOUT_SECONDS:g} s"
                    ) from None
                time.sleep(0.01)

    def _spawn(self, number: int, *more_flags: str) -> subprocess.Popen[str]:
        ports = self.ports[number]
        clients = f"http://127.0.0.1:{ports.grpc},https://127.0.0.1:{ports.tls}"
        name = f"m{number}"
        peers = {f"m{n}": f"http://127.0.0.1:{port}" for n, port in enumerate(self.advertised_ports)}
        flags = {
            "listen-peer-urls": f"http://127.0.0.1:{ports.peer}",
            "cert-file": self.certificate.with_suffix(".crt"),
            "key-file": self.certificate.with_suffix(".key"),
            "quota-backend-bytes": 8 << 30,
            "log-level": "warn",
        }
        if not self._shared_ports:
            flags["listen-client-http-urls"] = f"http://127.0.0.1:{ports.json}"
        command = [
            *self.command,
            *member_flags(name, self.directory / name, clients, peers[name], cluster=peers),
            *(f"--{flag}={value}" for flag, value in flags.items()),
            *self._flags,
            *more_flags,
        ]
        with (self.directory / f"m{number}.log").open("ab") as log:
            return spawn(command, stdout=log, stderr=log)

    def _check_alive(self) -> None:
        for number, process in enumerate(self.processes):
            if process.poll() is not None:
                log = (self.directory / f"m{number}.log").read_text(errors="replace")
                raise RuntimeError(f"{self.name} m{number} ended with {process.returncode}:\n{log[-2000:]}")

    def post(
        self, member: int, path: str, body: dict[str, Any], timeout_seconds: float = 5.0, token: str = ""
    ) -> dict[str, Any]:
        """Calls a member's JSON API. Raises OSError on failure."""
        if body is not self.login:
            token = token or self.token_at(member)
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.ports[member].json}{path}",
            data=json.dumps(body).encode(),
            headers={"Content-Type": "application/json"} | ({"Authorization": token} if token else {}),
        )
        with urllib.request.urlopen(request, timeout=timeout_seconds) as response:
            answer: dict[str, Any] = json.load(response)
        return answer

    def token_at(self, member: int) -> str:
        """Logs in at a member and returns the token; "" without `login`. Raises OSError."""
        return str(self.post(member, "/v3/auth/authenticate", self.login)["token"]) if self.login else ""

    def put(self, member: int, key: bytes, value: bytes, timeout_seconds: float = 5.0) -> int:
        """Puts one key; returns the revision. Raises OSError if the put was not acknowledged."""
        body = {"key": base64.b64encode(key).decode(), "value": base64.b64encode(value).decode()}
        return int(self.post(member, "/v3/kv/put", body, timeout_seconds)["header"]["revision"])

    def leader(self) -> int:
        """Returns the number of the leader. Waits until there is one."""
        limit = time.monotonic() + READY_TIMEOUT_SECONDS
        while True:
            for number, process in enumerate(self.processes):
                if process.poll() is None:
                    try:
                        status = self.post(number, "/v3/maintenance/status", {})
                    except OSError:
                        continue
                    if status.get("leader") == status["header"]["member_id"]:
                        return number
            if time.monotonic() > limit:
                raise TimeoutError(f"{self.name} has no leader after {READY_TIMEOUT_SECONDS:g} s")
            time.sleep(0.02)

    def revision(self) -> int:
        """Returns the leader's current revision."""
        return int(self.status()["header"]["revision"])

    def status(self) -> dict[str, Any]:
        """Returns the leader's status."""
        return self.post(self.leader(), "/v3/maintenance/status", {}, READY_TIMEOUT_SECONDS)

    def calls(self, member: int) -> Counter[str]:
        """Returns the number of gRPC calls that a member has answered, by status."""
        with urllib.request.urlopen(
            f"http://127.0.0.1:{self.ports[member].json}/metrics", timeout=5.0
        ) as response:
            return calls_by_status(response.read().decode())

    def compact(self) -> None:
        """Compacts all old revisions, and waits until the leader's store has deleted them."""
        body = {"revision": str(self.put(self.leader(), b"compacted", b"")), "physical": True}
        self.post(self.leader(), "/v3/kv/compaction", body, timeout_seconds=120.0)

    def process_ids(self) -> list[int]:
        """Returns the members' process ids."""
        return [process.pid for process in self.processes]

    def resident_memory_bytes(self) -> int:
        """Returns the largest resident memory of a member."""
        sizes = []
        for process in self.processes:
            status = Path(f"/proc/{process.pid}/status").read_text()
            sizes += [int(line.split()[1]) << 10 for line in status.splitlines() if line.startswith("VmRSS")]
        return max(sizes)

    def failover_seconds(self, killed_followers: int = 0) -> float:
        """Kills the leader and some followers; returns the seconds from then to the next successful put.

        Restarts them afterwards.
        """
        leader = self.leader()
        followers = [number for number in range(len(self.ports)) if number != leader]
        survivor, *others = random.sample(followers, 1 + killed_followers)
        began = time.monotonic()
        for number in (leader, *others):
            self.processes[number].kill()
        elapsed = self._time_of_next_put(survivor) - began
        for number in (leader, *others):
            self.processes[number].wait()
            self.processes[number] = self._spawn(number)
        return elapsed

    def _time_of_next_put(self, member: int) -> float:
        """Starts another put every 50 ms until one succeeds: etcd loses those that it forwards too early."""
        acknowledged_at: queue.SimpleQueue[float] = queue.SimpleQueue()

        def put() -> None:
            with suppress(OSError):
                self.put(member, b"failover", b"")
                acknowledged_at.put(time.monotonic())

        for _ in range(int(READY_TIMEOUT_SECONDS / _RETRY_SECONDS)):
            threading.Thread(target=put, daemon=True).start()
            with suppress(queue.Empty):
                return acknowledged_at.get(timeout=_RETRY_SECONDS)
        raise TimeoutError(f"{self.name} acknowledges no put for {READY_TIMEOUT_SECONDS:g} s")

    def restart_seconds(self) -> float:
        """Restarts a follower; returns the seconds from its start until it has caught up."""
        return self.restart((self.leader() + 1) % 3, is_killed=False)

    def restart(self, member: int, *, is_killed: bool) -> float:
        """Stops or kills a member and restarts it; returns the seconds from its start until it caught up."""
        self.processes[member].send_signal(signal.SIGKILL if is_killed else signal.SIGTERM)
        self.processes[member].wait()
        return self._seconds_until_current(member)

    def replacement_seconds(self) -> float:
        """Kills a follower, deletes its data and replaces it with a new member.

        Returns the seconds from the new member's start until it has caught up.
        """
        leader = self.leader()
        follower = (leader + 1) % 3
        self.processes[follower].kill()
        self.processes[follower].wait()
        shutil.rmtree(self.directory / f"m{follower}")
        members = self.post(leader, "/v3/cluster/member/list", {})["members"]
        (dead,) = [member for member in members if member["name"] == f"m{follower}"]
        self.post(leader, "/v3/cluster/member/remove", {"ID": dead["ID"]})
        self.post(leader, "/v3/cluster/member/add", {"peerURLs": dead["peerURLs"]})
        return self._seconds_until_current(follower, "--initial-cluster-state=existing")

    def _seconds_until_current(self, member: int, *flags: str) -> float:
        """Starts a member; returns the seconds until it has reached the leader's current revision."""
        revision = self.revision()
        began = time.monotonic()
        self.processes[member] = self._spawn(member, *flags)
        self.wait_for_revision(member, revision)
        return time.monotonic() - began

    def wait_for_revision(self, member: int, revision: int) -> None:
        """Waits until a member serves clients and has reached a revision."""
        while True:
            try:
                status = self.post(member, "/v3/maintenance/status", {})
                if int(status["header"].get("revision", 0)) >= revision:
                    return
            except OSError:
                self._check_alive()
            time.sleep(0.005)

    def kill(self) -> None:
        """Kills all members. `start` continues with their data."""
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

    def stop(self) -> None:
        """Kills all members and deletes their data."""
        self.kill()
        self._held.close()
        shutil.rmtree(self.directory, ignore_errors=True)
