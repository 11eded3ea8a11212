"""Runs `miniraft open` as a process, and reads what an endpoint serves."""

import contextlib
import os
import queue
import re
import signal
import tempfile
from pathlib import Path

import grpc

from miniraft.pb import rpc_pb2 as pb
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import MINIRAFT, start
from tests.support.waiting import until
from tests.tools.migrate.in_place.etcds import Session

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


class Opened:
    """A context manager. It has what a `Session` needs of a member."""

    def __init__(self, *words, url="http://127.0.0.1:0"):
        self._resources = contextlib.ExitStack()
        directory = Path(self._resources.enter_context(tempfile.TemporaryDirectory()))
        self.scratch, self._output = directory / "scratch", directory / "output"
        self.scratch.mkdir()
        flags = ("--listen-client-urls", url, "--scratch-dir", self.scratch)
        with self._output.open("wb") as output:
            self.process = start([*MINIRAFT, "open", *map(str, (*flags, *words))], output, os.environ)
        self._resources.callback(self.process.wait)
        self._resources.callback(lambda: self.process.poll() is None and self.process.kill())

    def __enter__(self):
        with self._resources:
            until(lambda: "Try:" in self.log() or self.process.poll() is not None, self.log)
            assert "Try:" in self.log(), self.log()
            self.url = re.search(r"read-only at (\S+)", self.log())[1]
            channel = grpc.insecure_channel(self.url.removeprefix("http://"))
            self.channel = self._resources.enter_context(channel)
            self.call = Session(self)
            self._resources = self._resources.pop_all()
        return self

    def __exit__(self, failure, *_):
        with self._resources:
            if failure is None:
                self.channel.close()
                assert self.stop() == 0, self.log()

    def stop(self, number=signal.SIGTERM):
        """Returns the exit code, once the process has cleaned up."""
        if self.process.poll() is None:
            self.process.send_signal(number)
        code = self.process.wait(PATIENCE_SECONDS)
        assert not [*self.scratch.iterdir()]
        return code

    def log(self):
        return self._output.read_text()

    def said(self, heading):
        return " ".join(re.findall(rf"^{heading}: +(.*)$", self.log(), re.MULTILINE))

    def revisions(self):
        first, last = re.match(r"(\d+) to (\d+)", self.said("Revisions")).groups()
        return int(first), int(last)

    def keys(self, revision=0):
        return {pair.key: pair.value for pair in pairs_at(self.call, revision)}

    def refusal(self):
        """Returns the one line with which the command has refused."""
        with self._resources:
            until(lambda: "Try:" in self.log() or self.process.poll() is not None, self.log)
            assert self.stop() == 1, self.log()
            (line,) = [line for line in self.log().splitlines() if not line.endswith(("%", "..."))]
            return line


def pairs_at(call, revision=0):
    return list(call("KV/Range", pb.RangeRequest(**EVERYTHING, revision=revision)).kvs)


def watch(channel, first, metadata=()):
    """Returns the responses of a watch of all keys, which can be cancelled, and a queue for more requests."""
    requests = queue.SimpleQueue()
    requests.put(pb.WatchRequest(create_request=pb.WatchCreateRequest(**EVERYTHING, start_revision=first)))
    call = channel.stream_stream(
        "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
    )
    responses = call(iter(requests.get, None), metadata=metadata, timeout=5 * PATIENCE_SECONDS)
    if not responses.add_callback(lambda: requests.put(None)):
        requests.put(None)
    return responses, requests


def events_between(channel, first, last):
    events = []
    responses, _ = watch(channel, first)
    while first <= last and not (events and events[-1].kv.mod_revision >= last):
        response = next(responses)
        assert not response.canceled, response
        events += response.events
    responses.cancel()
    return events


def besides_keys(call):
    """Returns leases, users, roles and alarms, in a form that can be compared."""
    leases = [lease.ID for lease in call("Lease/LeaseLeases", pb.LeaseLeasesRequest()).leases]
    times = [
        call("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease_id, keys=True))
        for lease_id in leases
    ]
    users = call("Auth/UserList", pb.AuthUserListRequest()).users
    roles = set(call("Auth/RoleList", pb.AuthRoleListRequest()).roles) - {"root"}  # 3.4 shows it otherwise
    return {
        "leases": {answer.ID: (answer.grantedTTL, sorted(answer.keys)) for answer in times},
        "users": {name: list(call("Auth/UserGet", pb.AuthUserGetRequest(name=name)).roles) for name in users},
        "roles": {name: list(call("Auth/RoleGet", pb.AuthRoleGetRequest(role=name)).perm) for name in roles},
        "alarms": sorted(
            (alarm.memberID, alarm.alarm) for alarm in call("Maintenance/Alarm", pb.AlarmRequest()).alarms
        ),
    }


def save_snapshot(channel, file, metadata=()):
    call = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot", None, pb.SnapshotResponse.FromString)
    file.write_bytes(b"".join(part.blob for part in call(b"", timeout=PATIENCE_SECONDS, metadata=metadata)))
    return file
