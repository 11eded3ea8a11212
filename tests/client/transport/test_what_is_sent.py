"""What a member receives from each transport: requests, tokens, deadlines and cancellations."""

from unittest.mock import Mock

import pytest

from miniraft.api.grpc import GrpcUnaryCall
from miniraft.client import EtcdError, OutcomeUnknownError, rpcs
from miniraft.client.runtime import loop_thread
from miniraft.client.runtime.threads import ThreadEvent
from miniraft.http.grpc import parse_timeout_ms
from miniraft.http.http2.frames import ErrorCode, goaway
from miniraft.pb.rpc_pb2 import LeaseKeepAliveRequest, SnapshotResponse, TxnRequest
from tests.client.transport.kinds import ALL, OWN
from tests.support.client_api import served
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture
def api():
    with served(MemoryService()) as api:
        api.streams = []
        open_stream = api.application.open_stream

        def record(*arguments):
            api.streams.append(open_stream(*arguments))
            return api.streams[-1]

        api.application.open_stream = record
        yield api


@pytest.fixture(params=ALL)
def client(request, api):
    with ALL[request.param](api.address, timeout=PATIENCE_SECONDS, token="secret") as client:
        yield client


def reset_next_call(monkeypatch, code):
    def reset(call, _message):
        monkeypatch.undo()
        call.reset(code)

    monkeypatch.setattr(GrpcUnaryCall, "message_received", reset)


def test_calls_and_renewals_carry_the_token_and_the_deadline(api, client):
    api.do(api.service.member.keyspace.leases.grant, 7, 60)
    client.put("a", "1")
    assert client.call(rpcs.LEASE_KEEP_ALIVE, LeaseKeepAliveRequest(ID=7)).ID == 7
    assert [stream.head.header(b"token") for stream in api.streams] == [b"secret"] * 2
    for stream in api.streams:
        assert 0 < parse_timeout_ms(stream.timeout) < 1000 * (PATIENCE_SECONDS + 5)  # grpcio rounds up


def test_a_watch_carries_the_token_and_ends_on_the_member_when_it_is_closed(api, client):
    with client.watch("a"):
        assert {stream.head.header(b"token") for stream in api.streams} == {b"secret"}
    until(lambda: api.watches("stream_count") == 0)


@pytest.mark.parametrize("client", OWN, indirect=True)
def test_a_watch_requires_a_leader_but_a_serializable_snapshot_does_not(api, client):
    with client.maintenance.snapshot(serializable=True) as chunks:
        chunks.next()
    with client.watch("a", start=1):
        snapshot, watch = api.streams[:2]
    assert not snapshot.head.header(b"hasleader")
    assert watch.head.header(b"hasleader") == b"true"


def test_call_sends_a_transaction_without_operations_unchanged(api, client):
    request = TxnRequest(compare=[{"key": b"a", "version": 0}])
    client.call(rpcs.TXN, request)
    assert [stream.raw for stream in api.streams] == [request.SerializeToString()]


def test_a_write_that_the_member_did_not_accept_is_sent_again(client, monkeypatch):
    def go_away(call, _message):
        monkeypatch.undo()
        call.connection.output.append(goaway(0, ErrorCode.NO_ERROR))
        call.reset(ErrorCode.REFUSED_STREAM)

    monkeypatch.setattr(GrpcUnaryCall, "message_received", go_away)
    assert client.put("a", "1").revision == 2


@pytest.mark.parametrize("client", OWN, indirect=True)
@pytest.mark.parametrize("code", [ErrorCode.CANCEL, ErrorCode.REFUSED_STREAM])
def test_a_write_whose_stream_is_reset_is_not_sent_again(api, client, monkeypatch, code):
    reset_next_call(monkeypatch, code)
    with pytest.raises(OutcomeUnknownError):
        client.put("a", "1")
    assert len(api.streams) == 1


@pytest.mark.parametrize("client", ["Client-grpcio", "AsyncClient-grpcio"], indirect=True)
def test_grpcio_uses_a_new_connection_after_reconnecting(api, client):
    client.put("a", "1")
    client._connection.reconnect(client.endpoints[0])
    client.put("a", "2")
    first, second = api.streams
    assert first.connection is not second.connection


@pytest.mark.parametrize("client", ["Client-grpcio"], indirect=True)
def test_an_interrupted_call_over_grpcio_ends_on_the_member(api, client, monkeypatch):
    def interrupt(_timeout):
        until(api.waiting_count)
        monkeypatch.undo()
        raise KeyboardInterrupt

    api.service.hold_writes = True
    monkeypatch.setattr(loop_thread, "ThreadEvent", lambda: Mock(wait=interrupt))
    with pytest.raises(KeyboardInterrupt):
        client.within(3600).put("a", "1")
    until(lambda: not api.waiting_count())


@pytest.mark.parametrize("client", ["Client-grpcio"], indirect=True)
def test_a_stream_over_grpcio_does_not_skip_a_message_after_an_interruption(client, monkeypatch):
    class Interrupted(ThreadEvent):
        async def wait(self, timeout):
            await super().wait(timeout)
            monkeypatch.undo()
            raise KeyboardInterrupt

    with client.maintenance.snapshot() as chunks:
        assert chunks.next() == b"first"
        monkeypatch.setattr(loop_thread, "ThreadEvent", Interrupted)
        with pytest.raises(KeyboardInterrupt):
            chunks.next()
        with pytest.raises(EtcdError):
            list(chunks)


@pytest.mark.parametrize("client", OWN, indirect=True)
def test_a_stream_counts_all_bytes_that_have_arrived(client):
    """The count tells a member that is sending a large response from one that hangs."""
    with client.maintenance.snapshot() as chunks:
        first, second = chunks.next(), chunks.next()
        prefix_bytes = 5  # of each gRPC message
        sizes = [prefix_bytes + SnapshotResponse(blob=blob).ByteSize() for blob in (first, second)]
        assert chunks._stream.received_bytes >= sum(sizes)
