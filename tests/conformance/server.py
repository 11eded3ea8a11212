"""The compared servers, each called over gRPC, and over JSON in both spellings."""

import contextlib

from hypothesis import strategies as st

from miniraft.pb import rpc_pb2 as rpc
from tests.support.auth_client import ALL_METHODS, Failure, GrpcClient, JsonClient
from tests.support.json_messages import spelled, spelled_otherwise
from tests.support.real_etcd import real_binary
from tests.support.server_under_test import FAST_ELECTION, MINIRAFT, running_server
from tests.support.watch_client import JsonWatchClient, WatchClient

GRPC = "grpc"
JSON = "json"
JSON_ALTERNATE = "json, alternate spelling"
PROTOCOLS = (GRPC, JSON, JSON_ALTERNATE)
protocols = st.sampled_from(PROTOCOLS)

# If a unary and a streaming RPC share a request type, the unary one is used.
_NAMES = {
    method.request: name for name, method in sorted(ALL_METHODS.items(), key=lambda item: item[1].is_unary)
}


class Server:
    """One server. The type of a request selects the RPC."""

    def __init__(self, address):
        self.address = address
        self._clients = {
            GRPC: GrpcClient(address, options=[("grpc.use_local_subchannel_pool", 1)]),
            JSON: JsonClient(address),
            JSON_ALTERNATE: JsonClient(address, other_spelling=True),
        }

    def call(self, request, protocol=GRPC, token=None):
        """Returns the response message, or a Failure.

        For a watch, returns the first response; for a list of keep-alive requests, a list.
        """
        if isinstance(request, list):
            return list(self.responses(request, protocol, token))
        name = _NAMES[type(request)]
        if ALL_METHODS[name].is_unary:
            return self._clients[protocol].call(name, request, token)
        return self._clients[protocol].first_of_stream(name, request, token)

    def responses(self, requests, protocol=GRPC, token=None):
        """Sends requests of one kind on a stream; yields the responses, then a Failure if it fails."""
        return self._clients[protocol].responses(_NAMES[type(requests[0])], requests, token)

    def watch(self, protocol=GRPC):
        """Returns a watch stream, which the caller must close."""
        if protocol == GRPC:
            return WatchClient(self._clients[GRPC].channel)
        return JsonWatchClient(self.address, spelled if protocol == JSON else spelled_otherwise)

    def hash_kv(self, revision):
        """Returns (hash, compact revision), or a Failure."""
        answer = self.call(rpc.HashKVRequest(revision=revision))
        return answer if isinstance(answer, Failure) else (answer.hash, answer.compact_revision)

    def grant_lease(self, lease):
        """Makes sure the lease exists."""
        answer = self.call(rpc.LeaseGrantRequest(ID=lease, TTL=3600))
        assert not isinstance(answer, Failure) or "lease already exists" in answer.message

    def close(self):
        for client in self._clients.values():
            client.close()


@contextlib.contextmanager
def both_running(directory, *flags):
    """Yields the real etcd and a miniraft member, as Servers."""
    etcd = (str(real_binary("etcd")),)
    with (
        running_server(directory / "real", *FAST_ELECTION, *flags, program=etcd) as real,
        running_server(directory / "ours", *flags, program=MINIRAFT) as ours,
    ):
        pair = Server(real), Server(ours)
        yield pair
        for server in pair:
            server.close()


def same(servers, request, protocol=GRPC, token=None, comparable=lambda answer: answer):
    """Sends the request to both servers and asserts equal answers; returns the normalized answer."""
    real, ours = (comparable(anonymize(server.call(request, protocol, token))) for server in servers)
    assert ours == real, f"by {protocol}: {request}\nreal: {real}\nours: {ours}"
    return ours


def anonymize(answer):
    """Reduces the ids and the term in the header to set (1) or unset (0), in place; returns the answer."""
    for response in answer if isinstance(answer, list) else [answer]:
        if not isinstance(response, Failure) and response.HasField("header"):
            for name in ("cluster_id", "member_id", "raft_term"):
                setattr(response.header, name, min(getattr(response.header, name), 1))
    return answer
