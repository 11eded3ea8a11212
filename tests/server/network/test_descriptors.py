"""A member with few file descriptors: clients cannot take those that it, its peers or an operator needs."""

import contextlib
import resource
import socket
import sys

import grpc
import pytest

from miniraft.api.application import ApiOptions
from miniraft.api.context import TooManyConnections
from miniraft.pb import rpc_pb2 as rpc
from miniraft.server.network.descriptors import HANDSHAKE_DESCRIPTORS, ClientSlots, Shares
from miniraft.server.tls.context import TlsOptions
from tests.support import http_client
from tests.support.certificates import CertificateAuthority
from tests.support.client_api import served
from tests.support.member_processes import Processes, initial_cluster
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

LIMIT = 256
WATCH = b'{"create_request":{"key":"dw=="}}'
WATCH_REQUEST = b"POST /v3/watch HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n%b" % (len(WATCH), WATCH)
needs_prlimit = pytest.mark.skipif(
    sys.platform != "linux", reason="only Linux shows another process's limits"
)


@pytest.fixture
def connect():
    """Opens a connection that stays open until the test ends, and sends some bytes."""
    with contextlib.ExitStack() as stack:

        def connect(address, request=b""):
            host, port = address.removeprefix("http://").split(":")
            connection = stack.enter_context(socket.create_connection((host, int(port)), PATIENCE_SECONDS))
            connection.sendall(request)
            return connection

        yield connect


def status_of(connection):
    return int(connection.recv(4096).split()[1])


@contextlib.contextmanager
def member_with_limits(directory, soft, hard):
    with Processes(directory) as processes:
        member = processes.new("one")
        limited = f'ulimit -Sn {soft} && ulimit -Hn {hard} && exec "$@"'
        member.launcher = ("sh", "-c", limited, "sh", sys.executable)
        member.start(initial_cluster(member))
        member.status()
        yield member


@pytest.mark.parametrize("limit", [64, 256, 1024, 1 << 20])
def test_the_shares_leave_descriptors_for_the_member(limit):
    shares = Shares.of(limit)
    assert min(shares) > 0
    used = shares.regular + shares.spare + shares.strangers * (1 + HANDSHAKE_DESCRIPTORS)
    assert min(128, limit // 2) <= limit - used <= 128


@pytest.mark.real_time
@needs_prlimit
def test_the_soft_limit_is_raised_and_a_raised_limit_admits_more_clients(tmp_path, connect):
    with member_with_limits(tmp_path, LIMIT // 2, 2 * LIMIT) as member:
        assert resource.prlimit(member.process.pid, resource.RLIMIT_NOFILE) == (2 * LIMIT, 2 * LIMIT)
        resource.prlimit(member.process.pid, resource.RLIMIT_NOFILE, (LIMIT, 2 * LIMIT))
        statuses = [status_of(connect(member.client, WATCH_REQUEST)) for _ in range(Shares.of(LIMIT).regular)]
        assert statuses == [200] * (len(statuses) - 1) + [503]  # one is the test's own channel
        resource.prlimit(member.process.pid, resource.RLIMIT_NOFILE, (2 * LIMIT, 2 * LIMIT))
        assert status_of(connect(member.client, WATCH_REQUEST)) == 200


@pytest.mark.real_time
def test_an_operator_can_work_while_clients_and_strangers_take_all_they_can(tmp_path, connect):
    with member_with_limits(tmp_path, LIMIT, LIMIT) as member:
        watches = [connect(member.client, WATCH_REQUEST) for _ in range(LIMIT)]
        assert {status_of(watch) for watch in watches} == {200, 503}
        for _ in range(3 * Shares.of(LIMIT).spare):
            connect(member.client)
        for _ in range(LIMIT):
            connect(member.peer_url)

        for page in ("/health", "/metrics"):
            assert http_client.fetch(member.client, "GET", page).status == 200
        with grpc.insecure_channel(member.client, [("grpc.use_local_subchannel_pool", 1)]) as channel:
            established, member.channel = member.channel, channel
            revision = member.call(
                "KV/Put", rpc.PutRequest(key=b"w", value=b"v"), rpc.PutResponse
            ).header.revision
            assert member.status().header.revision == revision
            compaction = rpc.CompactionRequest(revision=revision, physical=True)
            member.call("KV/Compact", compaction, rpc.CompactionResponse)
            member.call("Maintenance/Defragment", rpc.DefragmentRequest(), rpc.DefragmentResponse)
            backup = channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(b"", timeout=PATIENCE_SECONDS)
            assert len(rpc.SnapshotResponse.FromString(list(backup)[-1]).blob) == 32  # the hash
            assert member.fails("Watch/Watch", rpc.WatchRequest()) == (
                "UNAVAILABLE",
                TooManyConnections.message,
            )
        member.channel = established

        assert b'"events"' in watches[0].recv(4096), "a regular connection was closed"
        assert member.log().count("too many client connections") == 1
        assert "open files" not in member.log().replace("limit on open files", "")


@pytest.mark.real_time
def test_every_way_to_end_a_connection_frees_its_slot(tmp_path, connect):
    issued = CertificateAuthority(tmp_path).issue("server")
    tls = TlsOptions(cert_file=issued.cert_file, key_file=issued.key_file)
    slots, regular = ClientSlots(lambda: 64), Shares.of(64).regular
    urls, options = ("http://127.0.0.1:0", "https://127.0.0.1:0"), ApiOptions(may_stay=slots.may_stay)
    with served(MemoryService(), urls=urls, tls=tls, api=options, slots=slots) as api:
        plain, secure = (url.partition("://")[2] for url in api.listener.urls)
        for _ in range(regular):
            for address in (plain, secure):
                for request in (b"", b"\x16", b"nonsense\r\n\r\n", WATCH_REQUEST):
                    connect(address, request).close()
        for _ in range(regular):
            until(lambda: status_of(connect(plain, WATCH_REQUEST)) == 200, "a regular slot")
        assert status_of(connect(plain, WATCH_REQUEST)) == 503
