"""Example operations: each takes a few lines, and can be called over gRPC, JSON and in process."""

import json
import threading

import pytest
from google.protobuf import text_format
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from miniraft.api.direct import DirectStreamCall, DirectUnaryCall
from miniraft.api.operation import replicated, stream, unary
from miniraft.api.operations import COMMANDS, OPERATIONS
from miniraft.api.responses.encoding import put_response
from miniraft.errors import EmptyKey
from miniraft.member.auth.authorization import Authorization
from miniraft.member.validation import check_put, put_cost
from miniraft.pb import pool
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import PutRequest, RangeRequest, RangeResponse
from tests.support.client_api import served
from tests.support.json_messages import read_message, spelled
from tests.support.memory_service import MemoryService
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.real_time


# The equivalent of a file in proto/.
SERVICE = """
    name: "text.proto"
    package: "test"
    dependency: "miniraft/pb/rpc.proto"
    service {
        name: "Text"
        method {
            name: "Append"
            input_type: ".etcdserverpb.PutRequest"
            output_type: ".etcdserverpb.PutResponse"
        }
        method {
            name: "Length"
            input_type: ".etcdserverpb.RangeRequest"
            output_type: ".etcdserverpb.RangeResponse"
        }
        method {
            name: "Lengths"
            input_type: ".etcdserverpb.RangeRequest"
            output_type: ".etcdserverpb.RangeResponse"
            client_streaming: true
            server_streaming: true
        }
    }
"""
pool.POOL.AddSerializedFile(text_format.Parse(SERVICE, FileDescriptorProto()).SerializeToString())


@replicated(
    "/test.Text/Append",
    9000,
    json="text/append",
    check=check_put,
    cost=put_cost,
    authorize=Authorization.check_put,
    answer=put_response,
)
def append(state, request):
    """Appends to a value."""
    pairs = state.keyspace.range(RangeRequest(key=request.key)).kvs
    before = KeyValue.FromString(pairs[0]).value if pairs else b""
    return state.keyspace.put(PutRequest(key=request.key, value=before + request.value))


@unary("/test.Text/Length", json="text/length")
async def length(call, request):
    """Returns the length of a value."""
    await call.require_read(request.key, request.range_end)
    await call.service.read_index()
    (pair,) = call.service.member.keyspace.range(request).kvs
    return RangeResponse(header=call.header(), count=len(KeyValue.FromString(pair).value))


@stream("/test.Text/Lengths", json="text/lengths")
async def lengths(call):
    """Returns the length of the value of each requested key."""
    while (request := await call.receive(RangeRequest)) is not None:
        await call.send(await length.serve(call, request))


EXAMPLES = (append, length, lengths)


@pytest.fixture
def api():
    service = MemoryService(commands=(*COMMANDS, append.command))
    with served(service, operations=(*OPERATIONS, *EXAMPLES)) as api:
        yield api


# Ways to call them: each returns the response, or the text of the error -------------------------
def by_grpc(api, operation, request):
    call = api.begin(f"Text/{operation.method}", request)
    return call.result() if call.exception() is None else call.details()


def by_json(api, operation, request):
    answer = api.post(f"/v3/{operation.json[0]}", spelled(request).encode())
    return read_message(answer.body, operation.response) if answer.status == 200 else answer.json["message"]


def in_process(api, operation, request):
    answers = []
    api.do(
        DirectUnaryCall,
        api.application.context,
        operation.path,
        request.SerializeToString(),
        lambda response, error: answers.append(
            operation.response.FromString(response) if error is None else error.message
        ),
    )
    (answer,) = answers  # answered synchronously
    return answer


@pytest.mark.parametrize("call", [by_grpc, by_json, in_process])
def test_unary_operations(api, call):
    for word in (b"to", b"get", b"her"):
        assert call(api, append, PutRequest(key=b"k", value=word)).header.revision == api.service.revision
    assert call(api, length, RangeRequest(key=b"k")).count == len(b"together")
    assert call(api, append, PutRequest(value=b"x")) == EmptyKey.message


def test_a_stream(api):
    api.put(b"a", b"1")
    api.put(b"b", b"22")
    requests = [RangeRequest(key=b"a"), RangeRequest(key=b"b")]

    assert [response.count for response in api.responses("Text/Lengths", *requests)] == [1, 2]

    body = "".join(map(spelled, requests)).encode()
    lines = api.post("/v3/text/lengths", body).text.splitlines()
    assert [json.loads(line)["result"]["count"] for line in lines] == ["1", "2"]


def test_a_stream_in_process(api):
    api.put(b"a", b"1")
    counts, errors, ended = [], [], threading.Event()

    def talk():
        call = DirectStreamCall(
            api.application.context,
            lengths.path,
            lambda response: counts.append(RangeResponse.FromString(response).count),
            lambda error: (errors.append(error), ended.set()),
        )
        call.add_request(RangeRequest(key=b"a").SerializeToString())
        call.end_requests()

    api.do(talk)
    assert ended.wait(PATIENCE_SECONDS)
    assert (counts, errors) == ([1], [None])


def test_everything_else_follows_from_the_declaration(api):
    api.call("Text/Append", PutRequest(key=b"k", value=b"v"))
    labels = 'grpc_method="Append",grpc_service="test.Text",grpc_type="unary"'
    assert f"grpc_server_started_total{{{labels}}} 1\n" in api.get("/metrics").text

    api.service.member.is_learner = True
    assert api.failure("Text/Length", RangeRequest(key=b"k"))[0] == "FAILED_PRECONDITION"
    api.service.member.is_learner = False

    root, guest = api.enable_users("guest")
    put = PutRequest(key=b"k", value=b"v")
    assert api.failure("Text/Append", put, metadata=[("token", guest)])[0] == "PERMISSION_DENIED"
    assert api.call("Text/Append", put, metadata=[("token", root)]).header.revision == 3

    api.service.has_space = False
    assert api.failure("Text/Append", put, metadata=[("token", root)])[0] == "RESOURCE_EXHAUSTED"
