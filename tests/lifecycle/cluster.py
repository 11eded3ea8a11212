"""The members as processes, of miniraft or of the real etcd, and waiting for them."""

import asyncio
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
from miniraft.server.peers.questions import describe_peer
from miniraft.testing.flags import member_flags
from tests.lifecycle.security import PASSWORD, ROOT, with_token
from tests.support.free_ports import free_port
from tests.support.waiting import retry_until, until

_CALL_TIMEOUT_SECONDS = 10
_NEEDS_LEADER = (("hasleader", "true"),)  # a member without one refuses at once
_OUTDATED_LOGIN = re.compile("user name is empty|invalid auth token|(auth store|in header) is old")
_LOGINS_FOR_A_CALL = 3  # the traffic changes users, and each change outdates what was signed before it
_EXPERIMENTAL_IN_ETCD = re.compile("^--(?=snapshot-catchup-entries|compaction-batch-limit)")
NO_SPACE = "(?i)no space left|out of space|disk is full|file too large"


class Violation(AssertionError):
    """The cluster did something wrong."""


class Programs(NamedTuple):
    server: tuple
    etcdutl: tuple
    is_etcd: bool = False

    def spell(self, flags):
        """Returns the flags of a plan as this server takes them."""
        if self.is_etcd:
            return [_EXPERIMENTAL_IN_ETCD.sub("--experimental-", flag) for flag in flags]
        return [*flags, "--allow-partitions"]


MINIRAFT = Programs(
    (sys.executable, "-m", "miniraft"), (sys.executable, "-m", "miniraft.tools.migrate.etcdutl")
)


def planted(bug):
    return MINIRAFT._replace(server=(sys.executable, "-m", "tests.lifecycle.planted", bug))


def real_etcd(directory):
    return Programs((f"{directory}/etcd",), (f"{directory}/etcdutl",), is_etcd=True)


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
        self.client_url, self.peer_url = cluster.new_url(), cluster.new_url()
        self.disk = cluster.disk_type(cluster.directory / "disks" / name)
        self.data = self.disk.path / "data"
        self.log_file = cluster.directory / f"{name}.log"
        self.flags = ()
        self.process = None
        self.is_avoided = False  # clients keep away from it
        self.excuse = None  # a pattern: the process may exit by itself, if its log gives this reason
        self._cluster = cluster
        self._channel = cluster.keys.channel(self.client_url, ROOT)
        self._token = None  # root's

    def start(self, programs=None):
        cluster, programs = self._cluster, programs or self._cluster.programs
        command = (
            *(*programs.server, *member_flags(self.name, self.data, self.client_url, self.peer_url)),
            *(*programs.spell(cluster.flags), *cluster.keys.flags, *self.flags),
        )
        self._token = None
        self.process = Process(cluster.forks, command, self.log_file)
        self.disk.apply_to(self.process.pid)
        if not self.is_avoided:
            cluster.on_start(self)

    def check_exit(self, expected=()):
        """Raises Violation if the process has exited without a reason."""
        code = self.process and self.process.exit_code()
        if code is None:
            return
        output, self.process = self.process.output(), None
        if code not in expected and (code < 0 or not self.excuse or not re.search(self.excuse, output)):
            last_lines = "\n".join(line[:700] for line in output.splitlines()[-3:])
            raise Violation(f"{self.name} exited with status {code}:\n{last_lines}")

    def wipe(self):
        shutil.rmtree(self.data, ignore_errors=True)

    def call(self, rpc, request, timeout_seconds=_CALL_TIMEOUT_SECONDS):
        """Sends a request as root; again only if it was refused for its login. Raises grpc.RpcError."""
        return self._as_root(lambda token: self._send(rpc, request, timeout_seconds, token), timeout_seconds)

    def snapshot(self):
        def receive(token):
            method = self._channel.unary_stream(rpcs.SNAPSHOT.path)
            responses = method(b"", 3 * _CALL_TIMEOUT_SECONDS, with_token(token))
            return b"".join(pb.SnapshotResponse.FromString(response).blob for response in responses)

        return self._as_root(receive, _CALL_TIMEOUT_SECONDS)

    def log_in(self, user, timeout_seconds=_CALL_TIMEOUT_SECONDS):
        """Returns a token. A learner issues none, so a voter is asked. Raises grpc.RpcError."""
        voters = self._cluster.serving_voters()
        if self.is_learner and voters:
            return voters[0].log_in(user, timeout_seconds)
        request = pb.AuthenticateRequest(name=user, password=PASSWORD)
        return self._send(rpcs.AUTHENTICATE, request, timeout_seconds, None).token

    def _send(self, rpc, request, timeout_seconds, token):
        metadata = _NEEDS_LEADER if rpc.needs_leader and rpc is not rpcs.MEMBER_LIST else ()
        method = self._channel.unary_unary(rpc.path)
        response = method(request.SerializeToString(), timeout_seconds, metadata + with_token(token))
        return rpc.answer().FromString(response)

    def _as_root(self, send, timeout_seconds):
        for _ in range(_LOGINS_FOR_A_CALL):
            try:
                return send(self._token)
            except grpc.RpcError as error:
                if not _OUTDATED_LOGIN.search(error.details()):
                    raise
            if self._cluster.keys.has_tokens:
                self._token = self.log_in(ROOT, timeout_seconds)
        return send(self._token)

    def status(self):
        return self.call(rpcs.STATUS, pb.StatusRequest())

    def catch_up(self):
        """Returns once this voter has applied all that was acknowledged, with the revision."""
        return self.call(rpcs.RANGE, pb.RangeRequest(key=b"any")).header.revision

    def held_index_of(self, other):
        """Returns the index in the last report of another member that this one has applied."""
        question = describe_peer(self.peer_url, self._cluster.keys.as_peer, _CALL_TIMEOUT_SECONDS * 1000)
        return next(
            (listed.held_index for listed in asyncio.run(question).members if listed.id == other.id), 0
        )

    def close(self):
        self._channel.close()


class OperatedCluster:
    """`members` has those that the operator means to be in the cluster, by name."""

    def __init__(self, directory, programs, disk_type, flags, keys):
        self.directory, self.programs, self.disk_type, self.flags = directory, programs, disk_type, flags
        self.keys = keys
        self.on_start = lambda _member: None
        self.members = {}
        self.machines = {}  # those of former members too
        self.forks = ForkServer()
        (directory / "disks").mkdir()

    def new_url(self):
        return f"{self.keys.scheme}://127.0.0.1:{free_port()}"

    def machine(self, name):
        if name not in self.machines:
            self.machines[name] = Member(self, name)
        return self.machines[name]

    def running(self):
        return [member for member in list(self.members.values()) if member.process]

    def running_voters(self):
        return [member for member in self.running() if not member.is_learner]

    def serving_voters(self):
        return [member for member in self.running_voters() if not member.is_avoided]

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
            self.forks, (*self.programs.etcdutl, *map(str, arguments)), self.directory / "etcdutl.log"
        )

    def close(self):
        self.forks.close()
        for member in self.machines.values():
            member.close()
