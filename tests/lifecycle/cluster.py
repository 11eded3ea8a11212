"""The members as processes, of miniraft or of the real etcd, and waiting for them."""

import contextlib
import re
import shutil
import signal
import sys
from typing import NamedTuple

import grpc

from miniraft.client import messages as pb
from miniraft.client import rpcs
from miniraft.local.fork_server import ForkServer
from tests.support.free_ports import free_port
from tests.support.waiting import retry_until, until

_CALL_TIMEOUT_SECONDS = 10
_CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
)
_NEEDS_LEADER = (("hasleader", "true"),)  # a member without one refuses at once
NO_SPACE = "(?i)no space left|out of space|disk is full|file too large"


class Fault(AssertionError):
    """The cluster did something wrong."""


class Programs(NamedTuple):
    server: tuple
    etcdutl: tuple
    is_etcd: bool = False


MINIRAFT = Programs((sys.executable, "-m", "miniraft"), (sys.executable, "-m", "miniraft.migrate.etcdutl"))


def real_etcd(folder):
    return Programs((f"{folder}/etcd",), (f"{folder}/etcdutl",), is_etcd=True)


def new_url():
    return f"http://127.0.0.1:{free_port()}"


def initial_cluster(members):
    return ",".join(f"{member.name}={member.peer_url}" for member in members)


class Process:
    """One run of a program. Its output is appended to `log_file`."""

    def __init__(self, forks, command, log_file):
        log_file.touch()
        self._forks, self._log_file, self._log_start = forks, log_file, log_file.stat().st_size
        self.pid = forks.start(command, log_file)

    def exit_code(self):
        return self._forks.exit_code(self.pid)

    def output(self):
        with self._log_file.open("rb") as log:
            log.seek(self._log_start)
            return log.read().decode(errors="replace")

    def send(self, number):
        self._forks.send(self.pid, number)

    def wait(self):
        until(lambda: self.exit_code() is not None, f"the process of {self._log_file.name} to exit")
        return self.exit_code()


class Member:
    """A machine: its addresses, its disk, the flags in its unit file, and the process while it runs."""

    def __init__(self, cluster, name):
        self.name = name
        self.id = 0
        self.is_learner = False
        self.client_url, self.peer_url = new_url(), new_url()
        self.disk = cluster.disk_type(cluster.folder / "disks" / name)
        self.data = self.disk.path / "data"
        self.log_file = cluster.folder / f"{name}.log"
        self.flags = ()
        self.process = None
        self.excuse = None  # a pattern: the process may exit by itself, if its log gives this reason
        self._cluster = cluster
        self._channel = grpc.insecure_channel(self.client_url.removeprefix("http://"), _CHANNEL_OPTIONS)

    def start(self):
        command = (
            *(*self._cluster.programs.server, f"--name={self.name}", f"--data-dir={self.data}"),
            *(f"--listen-client-urls={self.client_url}", f"--advertise-client-urls={self.client_url}"),
            *(f"--listen-peer-urls={self.peer_url}", f"--initial-advertise-peer-urls={self.peer_url}"),
            *(*self._cluster.flags, *self.flags),
        )
        self.process = Process(self._cluster.forks, command, self.log_file)
        self.disk.apply_to(self.process.pid)

    def check_exit(self, expected=()):
        """Raises Fault if the process has exited without a reason."""
        code = self.process and self.process.exit_code()
        if code is None:
            return
        output, self.process = self.process.output(), None
        if code not in expected and (code < 0 or not self.excuse or not re.search(self.excuse, output)):
            last_lines = "\n".join(line[:700] for line in output.splitlines()[-3:])
            raise Fault(f"{self.name} exited with status {code}:\n{last_lines}")

    def wipe(self):
        shutil.rmtree(self.data, ignore_errors=True)

    def call(self, rpc, request, timeout_seconds=_CALL_TIMEOUT_SECONDS):
        """Sends a request once. Raises grpc.RpcError."""
        metadata = _NEEDS_LEADER if rpc.needs_leader and rpc is not rpcs.MEMBER_LIST else ()
        method = self._channel.unary_unary(rpc.path)
        return rpc.answer().FromString(method(request.SerializeToString(), timeout_seconds, metadata))

    def snapshot(self):
        responses = self._channel.unary_stream(rpcs.SNAPSHOT.path)(b"", 3 * _CALL_TIMEOUT_SECONDS)
        return b"".join(pb.SnapshotResponse.FromString(response).blob for response in responses)

    def status(self):
        return self.call(rpcs.STATUS, pb.StatusRequest())

    def catch_up(self):
        """Returns once this voter has applied all that was acknowledged, with the revision."""
        return self.call(rpcs.RANGE, pb.RangeRequest(key=b"any")).header.revision

    def close(self):
        self._channel.close()


class Cluster:
    """`members` has those that the operator means to be in the cluster, by name."""

    def __init__(self, folder, programs, disk_type, flags):
        self.folder, self.programs, self.disk_type, self.flags = folder, programs, disk_type, flags
        self.members = {}
        self.machines = {}  # those of former members too
        self.forks = ForkServer()
        (folder / "disks").mkdir()

    def machine(self, name):
        if name not in self.machines:
            self.machines[name] = Member(self, name)
        return self.machines[name]

    def running(self):
        return [member for member in list(self.members.values()) if member.process]

    def running_voters(self):
        return [member for member in self.running() if not member.is_learner]

    def until(self, condition, what):
        """Waits for a true value, through errors of requests. Fails at once if a member exits."""

        def attempt():
            for member in self.running():
                member.check_exit()
            return condition()

        return retry_until(attempt, what)

    def leader(self):
        """Returns a member that says that it leads, or None."""
        for member in self.running_voters():
            with contextlib.suppress(grpc.RpcError):
                if member.status().leader == member.id != 0:
                    return member
        return None

    def stop(self, members, number=signal.SIGKILL):
        """Sends a signal to all at once, and waits until they have exited."""
        members = [member for member in members if member.process]
        for member in members:
            member.process.send(number)
        for member in members:
            member.process.wait()
            member.check_exit(expected=(-number, 0) if number == signal.SIGTERM else (-number,))

    def etcdutl(self, *arguments):
        return Process(
            self.forks, (*self.programs.etcdutl, *map(str, arguments)), self.folder / "etcdutl.log"
        )

    def close(self):
        self.forks.close()
        for member in self.machines.values():
            member.close()
