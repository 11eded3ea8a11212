"""The gateway's JSON: equal to protobuf's own mapping where that applies, lenient where etcd is."""

import base64
import json

import pytest
from google.protobuf import json_format
from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.api.web.json_codec import JsonError, JsonSplitter, MessageCodec
from miniraft.pb import auth_pb2, election_pb2, lock_pb2, rpc_pb2

MESSAGES = [
    message
    for module in (rpc_pb2, lock_pb2, election_pb2, auth_pb2)
    for message in module.DESCRIPTOR.message_types_by_name.values()
]

_SCALARS = {
    "int32": st.integers(-(2**31), 2**31 - 1),
    "uint32": st.integers(0, 2**32 - 1),
    "int64": st.integers(-(2**63), 2**63 - 1),
    "uint64": st.integers(0, 2**64 - 1),
    "string": st.text(max_size=8),
    "bytes": st.binary(max_size=8),
    "bool": st.booleans(),
}
_TYPE_NAMES = {3: "int64", 4: "uint64", 5: "int32", 8: "bool", 9: "string", 12: "bytes", 13: "uint32"}


def values(field, depth):
    """A strategy for one value of a field."""
    if field.message_type is not None:
        return messages(field.message_type, depth - 1)
    if field.enum_type is not None:
        return st.sampled_from([value.number for value in field.enum_type.values] + [77])
    return _SCALARS[_TYPE_NAMES[field.type]]


@st.composite
def messages(draw, descriptor, depth=3):
    """Any message of a type, with any fields set."""
    message = rpc_pb2.DESCRIPTOR.pool.FindMessageTypeByName(descriptor.full_name)._concrete_class()
    for field in descriptor.fields:
        if not draw(st.booleans()) or (field.message_type is not None and not depth):
            continue
        if field.is_repeated:
            drawn = draw(st.lists(values(field, depth), max_size=2))
            getattr(message, field.name).extend(drawn)
        elif field.message_type is not None:
            getattr(message, field.name).CopyFrom(draw(values(field, depth)))
        else:
            setattr(message, field.name, draw(values(field, depth)))
    return message


any_message = st.sampled_from(MESSAGES).flatmap(messages)


@pytest.mark.slow
@settings(max_examples=400)
@given(any_message)
def test_reads_and_writes_as_protobuf_does(message):
    codec = MessageCodec(message.DESCRIPTOR)
    ours = codec.encode(message.SerializeToString())
    assert json.loads(ours) == json_format.MessageToDict(message, preserving_proto_field_name=True)
    assert codec.decode(ours) == message
    assert codec.decode(json_format.MessageToJson(message).encode()) == message


json_values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False)
    | st.text('{}[]"\\,: é', max_size=8),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text('k{}"\\', max_size=4), inner, max_size=3)
    ),
    max_leaves=8,
)


@st.composite
def with_garbage(draw, value):
    """A copy of a JSON value in which one part, at any depth, is arbitrary."""
    if not isinstance(value, dict | list) or draw(st.integers(0, 7)) == 7:
        return draw(json_values)
    place = draw(st.sampled_from(list(value) if isinstance(value, dict) else range(len(value))))
    changed = value.copy()
    changed[place] = draw(with_garbage(value[place]))
    return changed


TXN = {
    "compare": [{"key": "aw==", "target": "VERSION", "version": "1"}],
    "success": [{"requestPut": {"key": "aw==", "lease": 7, "prev_kv": True}}],
    "failure": [{"request_txn": {"success": [{"request_range": {"key": "aw==", "sortOrder": 1}}]}}],
}


@pytest.mark.medium
@given(with_garbage(TXN))
def test_garbage_is_refused_or_parsed_without_a_crash(value):
    codec = MessageCodec(rpc_pb2.TxnRequest.DESCRIPTOR)
    text = json.dumps(value).encode()
    try:
        ours = codec.decode(text)
    except JsonError:
        return
    assert isinstance(ours, rpc_pb2.TxnRequest)


def decode(message_class, value):
    text = value if isinstance(value, bytes) else json.dumps(value).encode()
    return MessageCodec(message_class.DESCRIPTOR).decode(text)


def test_compact_output_in_etcds_spelling():
    message = rpc_pb2.StatusResponse(dbSize=5, raftTerm=2, isLearner=False, version="3.7.1")
    message.header.revision = 7
    assert MessageCodec(message.DESCRIPTOR).encode(message.SerializeToString()) == (
        b'{"header":{"revision":"7"},"version":"3.7.1","dbSize":"5","raftTerm":"2"}'
    )


def test_empty_message_that_is_set_is_an_empty_object():
    response = rpc_pb2.TxnResponse(responses=[rpc_pb2.ResponseOp(response_put=rpc_pb2.PutResponse())])
    encoded = MessageCodec(response.DESCRIPTOR).encode(response.SerializeToString())
    assert encoded == b'{"responses":[{"response_put":{}}]}'
    assert MessageCodec(response.DESCRIPTOR).decode(encoded) == response


@pytest.mark.parametrize("text", [b"", b"  \n", b"{}", b'{"key":null,"nobody":[{"x":1}]}'])
def test_empty_input_decodes_to_the_defaults(text):
    assert decode(rpc_pb2.RangeRequest, text) == rpc_pb2.RangeRequest()


@pytest.mark.parametrize("value", [12, "12", 12.0])
def test_integers_as_numbers_and_strings(value):
    assert decode(rpc_pb2.RangeRequest, {"limit": value}).limit == 12


@pytest.mark.parametrize(
    "value", [1.5, "1.5", "", " 1", "1_0", "--1", "x", True, [], {}, 2**63, -(2**63) - 1, "9" * 30, "९"]
)
def test_an_invalid_int64_is_refused(value):
    with pytest.raises(JsonError, match="limit"):
        decode(rpc_pb2.RangeRequest, {"limit": value})


@pytest.mark.parametrize("value", [2, "DESCEND", "descend", 2.0])
def test_enums_as_numbers_and_names(value):
    assert decode(rpc_pb2.RangeRequest, {"sortOrder": value}).sort_order == rpc_pb2.RangeRequest.DESCEND


@pytest.mark.parametrize("value", ["descending", 1.5, True, [], 2**40])
def test_unknown_enum_values_are_refused(value):
    with pytest.raises(JsonError, match="sort_order must be one of NONE, ASCEND, DESCEND"):
        decode(rpc_pb2.RangeRequest, {"sort_order": value})


RAW = b"\xfb\xff\xfe key?"


@pytest.mark.parametrize(
    "text",
    [
        base64.b64encode(RAW).decode(),
        base64.urlsafe_b64encode(RAW).decode(),
        base64.b64encode(RAW).decode().rstrip("="),
        base64.urlsafe_b64encode(RAW).decode().rstrip("="),
        base64.encodebytes(RAW).decode(),
    ],
)
def test_base64_in_every_alphabet(text):
    assert decode(rpc_pb2.RangeRequest, {"key": text}).key == RAW


@pytest.mark.parametrize("value", ["a", "plain text!", "Zm9v=YmFy", "é", 5, {}])
def test_invalid_base64_is_refused(value):
    with pytest.raises(JsonError, match="key must be"):
        decode(rpc_pb2.RangeRequest, {"key": value})


@pytest.mark.parametrize("text", [b"{", b"[]", b"1", b'"x"', b"null", b'{"key":}', b"\xff\xfe", b"{} {}"])
def test_anything_but_one_object_is_refused(text):
    with pytest.raises(JsonError):
        decode(rpc_pb2.RangeRequest, text)


def test_wrong_shapes_name_the_field():
    with pytest.raises(JsonError, match="success must be an array, not an object"):
        decode(rpc_pb2.TxnRequest, {"success": {}})
    with pytest.raises(JsonError, match="serializable must be true or false, not a string"):
        decode(rpc_pb2.RangeRequest, {"serializable": "true"})
    with pytest.raises(JsonError, match="RequestOp must be a JSON object, not null"):
        decode(rpc_pb2.TxnRequest, {"success": [None]})


def test_two_members_of_a_oneof_are_refused():
    both = {"success": [{"request_put": {"key": "YQ=="}, "request_range": {"key": "YQ=="}}]}
    with pytest.raises(JsonError, match="request_put and request_range are both set"):
        decode(rpc_pb2.TxnRequest, both)


def test_depth_is_bounded():
    def nested(levels):
        value = {}
        for _ in range(levels):
            value = {"success": [{"request_txn": value}]}
        return value

    assert decode(rpc_pb2.TxnRequest, nested(49)).success
    with pytest.raises(JsonError, match="nested deeper than 100"):
        decode(rpc_pb2.TxnRequest, nested(51))
    with pytest.raises(JsonError):
        decode(rpc_pb2.TxnRequest, b'{"a":' * 100_000)


# Splitting a byte stream into objects -----------------------------------------------------------
objects = st.dictionaries(st.text('k{}"\\', max_size=4), json_values, max_size=3)


def split(pieces):
    splitter = JsonSplitter()
    found = []
    for piece in pieces:
        splitter.feed(piece)
        while (value := splitter.next()) is not None:
            found.append(json.loads(value))
    splitter.end()
    return found


@pytest.mark.medium
@settings(max_examples=50)
@given(
    st.lists(st.tuples(objects, st.sampled_from([None, 2]), st.sampled_from(["", "\n", " \t\r\n"]))),
    st.integers(1, 7),
)
def test_splitting_does_not_depend_on_chunk_boundaries(requests, size):
    text = "".join(space + json.dumps(value, indent=indent) for value, indent, space in requests) + "\n"
    stream = text.encode()
    pieces = [stream[start : start + size] for start in range(0, len(stream), size)]
    assert split(pieces) == [value for value, _, _ in requests]


@pytest.mark.parametrize("text", [b"[1]", b"null", b"5", b"garbage", b"  }", b'"{}"', b"\xff"])
def test_a_stream_of_non_objects_is_refused(text):
    with pytest.raises(JsonError, match="each request of a stream must be an object"):
        split([text])


@pytest.mark.parametrize("text", [b"{", b'{"a":"', b'{"a":"\\', b'{} {"a":{}'])
def test_a_truncated_object_is_refused(text):
    with pytest.raises(JsonError, match="ends inside an object"):
        split([text])


def test_a_long_object_in_small_chunks_is_scanned_once():
    splitter = JsonSplitter()
    splitter.feed(b'{"a":"')
    for _ in range(20_000):
        splitter.feed(b"x" * 50)
        assert splitter.next() is None
    splitter.feed(b'"}')
    assert len(splitter.next()) == 1_000_008


def test_a_request_of_too_many_values_is_refused():
    with pytest.raises(JsonError, match="more than 200,000 values"):
        MessageCodec(rpc_pb2.TxnRequest.DESCRIPTOR).decode(b'{"success":[%b{}]}' % (b"{}," * 100_000))
