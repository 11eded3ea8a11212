"""When the leader is killed, requests to the followers take longer but do not fail."""

import contextlib
import threading
import time

import grpc
import pytest

from miniraft.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
)
from tests.support.member_processes import PATIENCE_SECONDS, Processes, initial_cluster
from tests.support.waiting import retry_until

KILLS = 5
LEASE = 7
DEFAULTS = ("--heartbeat-interval", "100", "--election-timeout", "1000")


class SingleEndpointClient:
    """Sends requests that need the leader to one member, and never to another.

    It puts new keys, reads them back, and queries the remaining TTL of a lease.
    """

    def __init__(self, member):
        self.member = member
        self.must_succeed = threading.Event()  # set while this member stays alive: no request may fail
        self.written = 0  # number of acknowledged keys
        self.failed = []
        self._is_stopped = False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._is_stopped = True
        self._thread.join(PATIENCE_SECONDS)

    def _run(self):
        number = 0
        while not self._is_stopped:
            number += 1
            key = b"%s-%06d" % (self.member.name.encode(), number)
            self.written += self._send("KV/Put", PutRequest(key=key))
            self._send("KV/Range", RangeRequest(key=key))
            self._send("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest(ID=LEASE))
            time.sleep(0.002)

    def _send(self, method, request):
        """Returns whether the request succeeded."""
        must_succeed = self.must_succeed.is_set()
        call = self.member.channel.unary_unary(f"/etcdserverpb.{method}")
        try:
            call(request.SerializeToString(), timeout=PATIENCE_SECONDS)
        except grpc.RpcError as error:
            if must_succeed and self.must_succeed.is_set():
                self.failed.append((method, error.details()))
            return False
        return True


def wait_for_writes(clients, count):
    """Waits until each client has written at least `count` more keys."""
    targets = [(client, client.written + count) for client in clients]
    retry_until(
        lambda: all(client.written >= target for client, target in targets), f"{count} more writes by each"
    )


@pytest.mark.real_time
def test_requests_to_followers_survive_the_death_of_the_leader(tmp_path):
    with Processes(tmp_path) as processes, contextlib.ExitStack() as load:
        members = [processes.new(f"m{number}") for number in (1, 2, 3)]
        cluster = initial_cluster(*members)
        for member in members:
            member.start(cluster, "new", *DEFAULTS)
        retry_until(lambda: all(member.status().leader for member in members), "a leader")
        members[0].call("Lease/LeaseGrant", LeaseGrantRequest(ID=LEASE, TTL=3600), LeaseGrantResponse)
        clients = {member.name: load.enter_context(SingleEndpointClient(member)) for member in members}
        for _ in range(KILLS):
            retry_until(
                lambda: len({member.status().leader for member in members}) == 1, "all follow one leader"
            )
            leader = next(member for member in members if member.is_leader())
            others = [client for name, client in clients.items() if name != leader.name]
            for client in others:
                client.must_succeed.set()
            wait_for_writes(others, 1)
            leader.kill()
            wait_for_writes(others, 21)
            for client in others:
                client.must_succeed.clear()
            leader.start(cluster, "existing", *DEFAULTS)
            retry_until(lambda: leader.status().leader, "the killed member is back")  # noqa: B023
        load.close()
        assert not [failure for client in clients.values() for failure in client.failed]
        pairs = members[0].pairs()
        assert [pair.key for pair in pairs if pair.version != 1] == [], "written twice"
        assert len(pairs) >= sum(client.written for client in clients.values())
