"""One member, and a grpcio channel that reaches it directly or through another HTTP/2 implementation."""

import contextlib
import queue
import re
import urllib.request

import grpc

from miniraft.pb import rpc_pb2 as rpc
from tests.support import grpc_proxy, proxies
from tests.support.free_ports import free_port
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary

PATHS = ("grpcio", "grpc-proxy", "haproxy", "nginx")
REQUEST_MEMORY_BYTES = 64 << 20
# The short election timeout also ends a burst of unqueued work after 5 ms.
_FLAGS = ("--heartbeat-interval=10", "--election-timeout=100", "--unsafe-no-fsync")
_LOW_LIMITS = (f"--max-request-memory-bytes={REQUEST_MEMORY_BYTES}", f"--max-response-memory-bytes={8 << 20}")


class Connection:
    def __init__(self, member, channel, system, has_deadlines):
        self.member, self.channel = member, channel
        self.is_miniraft = system == "miniraft"
        self._timeout = 2 * PATIENCE_SECONDS if has_deadlines else None

    def start(self, method, request):
        call = self.channel.unary_unary(f"/etcdserverpb.{method}")
        return call.future(request.SerializeToString(), timeout=self._timeout)

    def call(self, method, request):
        return self.start(method, request).result(PATIENCE_SECONDS)

    @contextlib.contextmanager
    def stream(self, method, response_type):
        """Yields a function that sends a request, and an iterator of the responses."""
        requests = queue.SimpleQueue()
        call = self.channel.stream_stream(f"/etcdserverpb.{method}", None, response_type.FromString)
        responses = call(iter(requests.get, None), timeout=self._timeout)
        try:
            yield lambda request: requests.put(request.SerializeToString()), responses
        finally:
            responses.cancel()
            requests.put(None)

    def stored_keys(self):
        """Asks the member directly. Checks that no key was written twice."""
        request = rpc.RangeRequest(key=b"k/", range_end=b"k0", keys_only=True)
        pairs = self.member.call("KV/Range", request, rpc.RangeResponse).kvs
        assert {pair.version for pair in pairs} <= {1}
        return {pair.key for pair in pairs}

    def metric(self, name):
        with urllib.request.urlopen(f"http://{self.member.client}/metrics", timeout=PATIENCE_SECONDS) as page:
            return float(re.search(rf"^{name} (\S+)$", page.read().decode(), re.MULTILINE)[1])


@contextlib.contextmanager
def _front(path, address, directory):
    port = free_port()
    if path == "grpcio":
        yield address
    elif path == "grpc-proxy":
        with grpc_proxy.running_proxy(address, directory, port) as front:
            yield front
    elif path == "haproxy":
        with proxies.running_haproxy(directory, proxies.haproxy_balancer(port, [address]), port) as proxy:
            yield proxy.address
    else:
        # By default, nginx closes a connection after 1,000 calls.
        config = "keepalive_requests 1000000;" + proxies.nginx_balancer(port, [address])
        with proxies.running_nginx(directory, config, port) as proxy:
            yield proxy.address


@contextlib.contextmanager
def connected(directory, system, path, *, has_deadlines):
    with Processes(directory) as processes:
        member = processes.new("m")
        if system == "etcd":
            member.launcher, member.program = (str(real_binary("etcd")),), ()
        member.start(initial_cluster(member), "new", *_FLAGS, *(_LOW_LIMITS if system == "miniraft" else ()))
        member.keys()
        options = [("grpc.max_receive_message_length", -1)]
        with (
            _front(path, member.client, directory) as front,
            grpc.insecure_channel(front, options) as channel,
        ):
            connection = Connection(member, channel, system, has_deadlines)
            connection.call("KV/Range", rpc.RangeRequest(key=b"ready"))
            yield connection
