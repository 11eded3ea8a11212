"""Members as separate processes, and a client that writes to them continuously."""

import contextlib
import sys
import threading
import time

import grpc

from miniraft.pb.rpc_pb2 import (
    HashKVRequest,
    HashKVResponse,
    MemberListRequest,
    MemberListResponse,
    PutRequest,
    RangeRequest,
    RangeResponse,
    StatusRequest,
    StatusResponse,
)
from miniraft.testing.flags import member_flags
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.waiting import retry_until, until_count

_CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 200),
)


class MemberProcess:
    """One member: its ports, directory and flags, and the process while it runs."""

    def __init__(self, directory, name):
        self.name = name
        self.data = directory / name
        self.log_file = directory / f"{name}.log"
        self.client = f"127.0.0.1:{free_port()}"
        self.peer_url = f"http://127.0.0.1:{free_port()}"
        self._log_bytes_before_start = 0
        self.launcher = (sys.executable,)
        self.program = ("-m", "miniraft")
        self.process = None
        self.channel = grpc.insecure_channel(self.client, options=_CHANNEL_OPTIONS)

    def start(self, initial_cluster, state="new", *flags):
        if self.log_file.exists():
            self._log_bytes_before_start = self.log_file.stat().st_size
            # An idle channel has not noticed that the last process is gone, and would lose one call.
            with contextlib.suppress(grpc.RpcError):
                self.channel.unary_unary("/tests.Nothing/Nothing")(b"", timeout=1)
        command = [
            *(*self.launcher, *self.program),
            *member_flags(self.name, self.data, f"http://{self.client}", self.peer_url),
            *("--initial-cluster", initial_cluster),
            *("--initial-cluster-state", state, "--heartbeat-interval", "50", "--election-timeout", "500"),
            *flags,
        ]
        self.process = launch(command, self.log_file)

    def kill(self):
        if self.process is not None:
            with contextlib.suppress(ProcessLookupError):
                self.process.kill()
            self.process.wait()
            self.process = None

    def log(self):
        """Returns what all processes of this member have logged."""
        return self.log_file.read_text(errors="replace")

    def log_since_start(self):
        """Returns what the newest process has logged. After a restart, wait for a line in this part.

        An earlier process may have logged the same words. For example, a member that comes up late at the
        first start of a cluster says of its vote what a member on a stale copy says.
        """
        return self.log_file.read_bytes()[self._log_bytes_before_start :].decode(errors="replace")

    def call(self, method, request, response_type, timeout=PATIENCE_SECONDS, wait=True):
        if self.process is not None and self.process.poll() is not None:
            raise AssertionError(f"{self.name} has ended: {self.log()[-1500:]}")
        raw = self.channel.unary_unary(f"/etcdserverpb.{method}")(
            request.SerializeToString(), timeout=timeout, wait_for_ready=wait
        )
        return response_type.FromString(raw)

    def fails(self, method, request):
        """Returns (code name, message) of a request that must fail."""
        try:
            self.channel.unary_unary(f"/etcdserverpb.{method}")(
                request.SerializeToString(), timeout=PATIENCE_SECONDS, wait_for_ready=True
            )
        except grpc.RpcError as error:
            return error.code().name, error.details()
        raise AssertionError(f"{method} did not fail")

    def status(self):
        return self.call("Maintenance/Status", StatusRequest(), StatusResponse)

    def is_leader(self):
        status = self.status()
        return status.leader == status.header.member_id

    def members(self):
        return self.call(
            "Cluster/MemberList", MemberListRequest(linearizable=True), MemberListResponse
        ).members

    def hash_kv(self, revision):
        """Waits until the member reaches a revision; returns its hash there and the compact revision."""
        retry_until(lambda: self.status().header.revision >= revision, f"{self.name} at revision {revision}")
        request = HashKVRequest(revision=revision)
        answer = self.call("Maintenance/HashKV", request, HashKVResponse)
        return answer.hash, answer.compact_revision

    def pairs(self, serializable=False):
        """Returns all KeyValues."""
        request = RangeRequest(key=b"\0", range_end=b"\0", serializable=serializable)
        return self.call("KV/Range", request, RangeResponse).kvs

    def keys(self, serializable=False):
        """Returns a dict of all keys and their values."""
        return {pair.key: pair.value for pair in self.pairs(serializable)}


class Processes:
    """Creates members, and kills those that are still running on exit."""

    def __init__(self, directory):
        self.directory = directory
        self.all = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for member in self.all:
            member.kill()
            member.channel.close()

    def new(self, name):
        member = MemberProcess(self.directory, name)
        self.all.append(member)
        return member


def initial_cluster(*members):
    return ",".join(f"{member.name}={member.peer_url}" for member in members)


def wait_for_leader(members):
    """Waits until all of these running members serve and one of them leads, and returns that one.

    A new member that does not serve yet does not count for quorum, so a test must not stop another before.
    """
    return retry_until(lambda: [member for member in members if member.is_leader()], "a leader")[0]


class Writer:
    """Keeps putting new keys through the members in turn, and records the acknowledged writes."""

    def __init__(self, members, prefix=b"key", paddings=(b"",)):
        """The values end with each of `paddings` in turn."""
        self._paddings = paddings
        self.members = list(members)
        self.prefix = prefix
        self.acknowledged = {}
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._stop.set()
        self._thread.join(PATIENCE_SECONDS)

    def _run(self):
        number = 0
        while not self._stop.is_set():
            number += 1
            member = self.members[number % len(self.members)]
            key, value = b"%s-%06d" % (self.prefix, number), b"value-%d" % number
            value += self._paddings[number % len(self._paddings)]
            put = member.channel.unary_unary("/etcdserverpb.KV/Put")
            try:
                put(PutRequest(key=key, value=value).SerializeToString(), timeout=2)
            except grpc.RpcError:
                time.sleep(0.02)
            else:
                self.acknowledged[key] = value
            time.sleep(0.002)

    def wait_for_more(self, count, what):
        """Returns once `count` further writes have been acknowledged."""
        until_count(lambda: len(self.acknowledged), len(self.acknowledged) + count, what)

    def assert_nothing_lost(self, member, serializable=False):
        """Also checks that no write was applied twice: each key is put once, so its version must be 1."""
        pairs = [pair for pair in member.pairs(serializable) if pair.key.startswith(self.prefix + b"-")]
        found = {pair.key: pair.value for pair in pairs}
        lost = [key for key, value in self.acknowledged.copy().items() if found.get(key) != value]
        assert not lost, f"{member.name} lost {len(lost)} of {len(self.acknowledged)}: {lost[:5]}"
        twice = [pair.key for pair in pairs if pair.version != 1]
        assert not twice, f"{member.name} applied {len(twice)} of {len(pairs)} twice: {twice[:5]}"
