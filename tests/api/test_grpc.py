"""gRPC on the wire: split messages, limits, deadlines and cancellation."""

import asyncio
import threading

import grpc
import pytest

from miniraft.errors import Code, EtcdError
from miniraft.member.config import Limits
from miniraft.pb.rpc_pb2 import PutRequest, PutResponse, RangeRequest, RangeResponse
from tests.support.client_api import failure_of, served
from tests.support.http2_client import framed, request
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


PUT = "/etcdserverpb.KV/Put"
FRAME = framed(PutRequest(key=b"k", value=b"v" * 100))


# Messages -------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    "pieces",
    [
        [FRAME],
        [FRAME[:3], FRAME[3:]],
        [FRAME[:5], FRAME[5:]],
        [FRAME[index : index + 1] for index in range(len(FRAME))],
    ],
    ids=["whole", "in the prefix", "after the prefix", "byte by byte"],
)
def test_a_message_in_pieces(shared_api, pieces):
    answer = request(shared_api.address, PUT, pieces)
    assert answer.headers[":status"] == "200"
    assert answer.headers["content-type"] == "application/grpc"
    assert answer.trailers["grpc-status"] == "0"
    assert PutResponse.FromString(answer.body[5:]).header.revision > 1


def test_an_answer_that_is_read_in_steps_is_one_message(api):
    with grpc.insecure_channel(api.address, [("grpc.max_receive_message_length", -1)]) as channel:
        put, get = (channel.unary_unary(f"/etcdserverpb.KV/{name}") for name in ("Put", "Range"))
        for number in range(4):
            put(PutRequest(key=b"%d" % number, value=bytes(700_000)).SerializeToString())
        everything = RangeRequest(key=b"\0", range_end=b"\0")
        answer = RangeResponse.FromString(get(everything.SerializeToString(), timeout=PATIENCE_SECONDS))
    assert [(pair.key, len(pair.value)) for pair in answer.kvs] == [(b"%d" % n, 700_000) for n in range(4)]
    assert answer.count == 4
    assert answer.header.revision == api.service.revision


def test_the_end_of_the_request_is_not_waited_for(shared_api):
    assert request(shared_api.address, PUT, [FRAME], end=False).grpc_status == 0


@pytest.mark.parametrize("pieces", [[FRAME, FRAME], [FRAME + FRAME], [FRAME + b"\x80"]])
def test_data_after_the_message_is_ignored(shared_api, pieces):
    """As in etcd."""
    before = shared_api.service.revision
    assert request(shared_api.address, PUT, pieces).grpc_status == 0
    assert shared_api.service.revision == before + 1


@pytest.mark.parametrize(
    ("pieces", "code", "text"),
    [
        ([], Code.INTERNAL, "the request has no message"),
        ([FRAME[:4]], Code.INTERNAL, "ends inside a prefix"),
        ([FRAME[:-1]], Code.INTERNAL, "ends inside a message"),
        ([b"\x01" + FRAME[1:]], Code.INTERNAL, "compressed flag set with identity or empty encoding"),
        ([b"\x80" + FRAME[1:]], Code.INTERNAL, "malformed gRPC frame: flags 128"),
        (
            [b"\x00\xff\xff\xff\xff"],
            Code.RESOURCE_EXHAUSTED,
            "grpc: received message larger than max (4294967295 vs. 2097152)",
        ),
        (
            [framed(b"\x0a\xff\xff\xff\xff\x7f")],
            Code.INTERNAL,
            "grpc: error unmarshalling request: not a etcdserverpb.PutRequest message",
        ),
    ],
)
def test_malformed_requests(shared_api, pieces, code, text):
    answer = request(shared_api.address, PUT, pieces)
    assert answer.grpc_status == code
    assert text in answer.grpc_message
    assert answer.body == b""
    assert answer.trailers == {}, "expected a trailers-only response"
    assert request(shared_api.address, PUT, [FRAME]).grpc_status == 0, "the server must keep serving"


@pytest.mark.parametrize("content_type", ["application/json", "text/plain", None, "application/grpc-web"])
def test_wrong_content_type(shared_api, content_type):
    answer = request(shared_api.address, PUT, [FRAME], content_type=content_type)
    assert answer.headers[":status"] == "415"
    assert b"application/grpc" in answer.body


@pytest.mark.parametrize("content_type", ["application/grpc+proto", "application/grpc;charset=utf-8"])
def test_other_spellings_of_the_content_type(shared_api, content_type):
    assert request(shared_api.address, PUT, [FRAME], content_type=content_type).grpc_status == 0


@pytest.mark.parametrize("path", ["/etcdserverpb.KV/Nothing", "/nobody.Service/Method", "/x", "//", "/"])
def test_unknown_methods(shared_api, path):
    answer = request(shared_api.address, path, [FRAME])
    assert answer.grpc_status == Code.UNIMPLEMENTED
    assert answer.grpc_message


@pytest.mark.parametrize(
    ("header", "text"),
    [
        (("grpc-timeout", "soon"), "malformed grpc-timeout"),
        ((b"client-api-version", b"\xff"), "etcdserver: invalid client api version"),
    ],
)
def test_malformed_headers(shared_api, header, text):
    answer = request(shared_api.address, PUT, [FRAME], headers=[header])
    assert answer.grpc_status == Code.INVALID_ARGUMENT
    assert text in answer.grpc_message


def test_messages_compressed_by_gzip_are_served_and_others_refused(shared_api):
    """As in etcd."""
    raw = PutRequest(key=b"k", value=b"v" * 1000).SerializeToString()
    put = shared_api.own_channel.unary_unary(PUT)
    before = shared_api.service.revision
    put(raw, compression=grpc.Compression.Gzip)
    assert shared_api.service.revision == before + 1
    refused = failure_of(put.future(raw, compression=grpc.Compression.Deflate))
    assert refused == ("UNIMPLEMENTED", 'grpc: Decompressor is not installed for grpc-encoding "deflate"')


def test_request_size_is_bounded():
    with served(MemoryService(Limits(max_request_bytes=1000))) as api:
        limit = 1000 + 512 * 1024
        assert api.call("KV/Put", PutRequest(key=b"k", value=b"v" * (limit - 100))).header.revision == 2
        too_large = PutRequest(key=b"k", value=b"v" * limit)
        assert api.failure("KV/Put", too_large) == (
            "RESOURCE_EXHAUSTED",
            f"grpc: received message larger than max ({too_large.ByteSize()} vs. {limit})",
        )


def test_large_answers(api):
    for number in range(4):
        api.call("KV/Put", PutRequest(key=b"k%d" % number, value=b"v" * 1_500_000))
    assert len(api.call("KV/Range", RangeRequest(key=b"k", range_end=b"l")).kvs) == 4


# Errors ---------------------------------------------------------------------------------------
def test_error_text_is_escaped(api):
    text = "100 % wrong: 'ünïcode'\nsecond line"
    api.service.fail_reads_with(EtcdError(Code.ABORTED, text))
    assert api.failure("KV/Range", RangeRequest(key=b"k", serializable=True)) == ("ABORTED", text)


def test_an_internal_error_is_logged_and_answered(api, caplog):
    api.service.fail_reads_with(ZeroDivisionError("planted"))
    assert api.failure("KV/Range", RangeRequest(key=b"k", serializable=True)) == (
        "UNKNOWN",
        "unexpected error in the server: its log has the details",
    )
    assert "planted" in caplog.text
    assert "/etcdserverpb.KV/Range" in caplog.text


# Deadlines, cancellation, load ----------------------------------------------------------------
def test_deadline_ends_the_wait_and_frees_the_request(api):
    api.service.hold_writes = True
    assert api.failure("KV/Put", PutRequest(key=b"k"), timeout=0.05)[0] == "DEADLINE_EXCEEDED"
    until(lambda: api.waiting_count() == 0)


def handled(api, path):
    """Returns how many calls ended with each code."""
    counts = api.application.context.endpoints[path].handled
    return {code: counts[code] for code in Code if counts[code]}


@pytest.mark.parametrize("timeout", ["50m", "1n"])
def test_the_server_enforces_a_deadline(api, timeout):
    """Even if the client that set the deadline does not enforce it."""
    api.service.hold_writes = True
    put = api.own_channel.unary_unary(PUT).future(b"\x0a\x01k", metadata=[("grpc-timeout", timeout)])
    assert failure_of(put) == ("DEADLINE_EXCEEDED", "context deadline exceeded")
    assert handled(api, PUT) == {Code.DEADLINE_EXCEEDED: 1}


def test_cancelled_call_is_freed(api):
    api.service.hold_writes = True
    call = api.begin("KV/Put", PutRequest(key=b"k"))
    until(lambda: api.service.held)
    call.cancel()
    until(lambda: api.waiting_count() == 0)
    assert handled(api, PUT) == {Code.CANCELLED: 1}


def test_a_thousand_concurrent_requests(api):
    api.service.delay_ms = 50

    async def burst():
        async with grpc.aio.insecure_channel(api.address) as channel:
            put = channel.unary_unary(
                PUT,
                request_serializer=PutRequest.SerializeToString,
                response_deserializer=PutResponse.FromString,
            )
            calls = [put(PutRequest(key=b"k%d" % number), timeout=PATIENCE_SECONDS) for number in range(1000)]
            return await asyncio.gather(*calls)

    answers = asyncio.run(burst())
    assert sorted(answer.header.revision for answer in answers) == list(range(2, 1002))
    assert api.waiting_count() == 0


def test_stopping_ends_streams_with_server_stopped(api):
    stream = api.own_channel.unary_stream("/grpc.health.v1.Health/Watch")(b"")
    next(stream)
    stopping = threading.Thread(target=lambda: api.thread.run(api.listener.stop(2.0)))
    stopping.start()
    with pytest.raises(grpc.RpcError) as raised:
        next(stream)
    stopping.join(PATIENCE_SECONDS)
    assert raised.value.code() == grpc.StatusCode.UNAVAILABLE
    assert raised.value.details() == "etcdserver: server stopped"
