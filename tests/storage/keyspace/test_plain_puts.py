"""Requests that are recognised by their bytes behave the same as decoded ones."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.encoding import encode_numbers
from miniraft.storage.keyspace.plain_puts import plain_put, plain_puts, put_bytes
from miniraft.storage.steps import run
from tests.storage.keyspace.helpers import new_keyspace, put_operation, range_operation

# Sizes around the points where a varint grows by a byte or a put stops being plain
SIZES = st.one_of(st.integers(0, 3), st.integers(120, 135), st.integers(4080, 4100), st.just(20_000))
KEYS = st.builds(lambda size: b"k" * size, SIZES)
VALUES = st.builds(lambda size: b"v" * size, SIZES)
FLAGS = st.fixed_dictionaries(
    {},
    optional={
        "lease": st.integers(-1, 1),
        "prev_kv": st.booleans(),
        "ignore_value": st.booleans(),
        "ignore_lease": st.booleans(),
    },
)
ANY_PUTS = st.tuples(KEYS, VALUES, FLAGS)
# Few of those are plain, and hardly ever several in a row.
PLAIN_PUTS = st.tuples(
    st.sampled_from([b"k", b"k" * 126, b"k" * 127]),
    VALUES.filter(lambda value: 0 < len(value) < 200),
    st.just({}),
)
PUTS = PLAIN_PUTS | ANY_PUTS


@settings(max_examples=200)
@given(PUTS)
def test_a_put_is_plain_if_it_has_only_a_key_and_a_value(fields):
    key, value, flags = fields
    request = rpc.PutRequest(key=key, value=value, **flags).SerializeToString()
    put = plain_put(request)
    is_small = 0 < len(key) < 128 and len(value) > 0 and len(request) < 4096
    assert (put is not None) == (is_small and not any(flags.values()))
    if put is not None:
        assert put[0] == key
        assert put_bytes(put) == len(key) + len(value)
        stored = put[1] + encode_numbers(300, 70_000, 2) + put[2]
        pair = KeyValue(key=key, create_revision=300, mod_revision=70_000, version=2, value=value)
        assert stored == pair.SerializeToString()


def is_recognised(data):
    """Whether `plain_put` accepts the bytes. If so, they must be the usual encoding of that very put."""
    put = plain_put(data)
    if put is not None:
        value = rpc.PutRequest.FromString(data).value
        assert rpc.PutRequest(key=put[0], value=value).SerializeToString() == data
    return put is not None


@pytest.mark.parametrize("key_size", [1, 127])
@pytest.mark.parametrize("value_size", [1, 127, 128])
def test_a_changed_put_is_recognised_only_if_it_decodes_to_the_same_put(key_size, value_size):
    # Each byte of the key and the value could be taken for the tag of the value.
    valid = rpc.PutRequest(key=b"\x12" * key_size, value=b"\x12" * value_size).SerializeToString()
    recognised = 0
    for at in range(len(valid) + 1):
        before = valid[:at]
        recognised += is_recognised(before) + is_recognised(before + valid[at + 1 :])
        for byte in (b"\x00", b"\x01", b"\x0a", b"\x12", b"\x7f", b"\x80", b"\x81", b"\xff"):
            recognised += is_recognised(before + byte + valid[at + 1 :])
            recognised += is_recognised(before + byte + valid[at:])
    assert recognised >= 8 * (key_size + value_size), "each change within the key or the value is a plain put"


def test_the_first_byte_of_a_longer_length_is_not_taken_for_the_length():
    for length in range(256):
        assert is_recognised(bytes([0x0A, length]) + b"k" * length + b"\x12\x01v") == (0 < length < 128)
    # Read with a length of 128, the key would end one byte early, and a value of 0x12 bytes would follow.
    assert not is_recognised(rpc.PutRequest(key=b"k" * 127 + b"\x12", value=b"v" * 17).SerializeToString())


@given(st.lists(PUTS, min_size=1, max_size=3))
def test_a_txn_is_recognised_only_if_it_has_plain_puts(operations):
    request = rpc.TxnRequest(success=[put_operation(key, value, **flags) for key, value, flags in operations])
    each = [plain_put(operation.request_put.SerializeToString()) for operation in request.success]
    are_small = all(operation.ByteSize() < 4096 for operation in request.success)
    assert plain_puts(request) == (each if None not in each and are_small else None)
    request.success.append(range_operation(b"k"))
    assert plain_puts(request) is None


def condition(key, **what):
    return rpc.Compare(key=key, result=rpc.Compare.EQUAL, **what)


def transactions():
    names = [b"%05d" % number for number in range(2500)]
    yield rpc.TxnRequest(success=[put_operation(name, b"1") for name in names[:700]])
    yield rpc.TxnRequest(success=[put_operation(name, b"2") for name in names[1200:300:-1]])
    yield rpc.TxnRequest(success=[put_operation(name, b"3") for name in names])
    for version in (3, 2):
        is_version = condition(names[301], target=rpc.Compare.VERSION, version=version)
        is_new = condition(b"new%d" % version, target=rpc.Compare.CREATE)
        has_value = condition(names[0], target=rpc.Compare.VALUE, value=b"3")
        updates = [put_operation(name, b"4") for name in names[301:309]]
        yield rpc.TxnRequest(compare=[is_version, is_new, has_value], success=updates)
    inner = rpc.RequestOp(request_txn={"success": updates})
    yield rpc.TxnRequest(success=[put_operation(b"before", b"5"), inner, put_operation(b"after", b"5")])


def test_a_batch_does_what_its_puts_do_one_by_one(monkeypatch):
    one, other = new_keyspace(), new_keyspace()
    reported = {one: [], other: []}
    for keyspace, changes in reported.items():
        keyspace.on_changes = lambda *change, changes=changes: changes.append(change)
    for request in transactions():
        result = run(one.txn_in_steps(request))
        with monkeypatch.context() as patch:
            patch.setattr("miniraft.storage.keyspace.transaction.plain_puts", lambda _: None)
            assert result == run(other.txn_in_steps(request))
        assert one.counters == other.counters
        assert reported[one] == reported[other]
        assert one.hash_kv(0) == other.hash_kv(0)
        for revision in range(2, one.revision + 1):
            everything = rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
            assert one.range(everything) == other.range(everything)


def test_puts_that_take_several_steps_become_visible_together():
    keyspace = new_keyspace()
    request = rpc.TxnRequest(success=[put_operation(b"%05d" % number, b"v") for number in range(1200)])
    steps = keyspace.txn_in_steps(request)
    next(steps)
    count = rpc.RangeRequest(key=b"\0", range_end=b"\0", count_only=True)
    assert keyspace.range(count).count == 0
    run(steps)
    assert keyspace.range(count).count == 1200
