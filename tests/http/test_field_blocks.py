"""Compares HPACK (RFC 7541) with the `hpack` package; tests invalid input and the request cache."""

import random

import hpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from miniraft.http.http2 import requests
from miniraft.http.http2.field_blocks import CompressionFault, FieldTable, write_fields
from miniraft.http.http2.requests import RequestReader
from tests.http.clients import GoEncoder, go_call, recorded
from tests.support.mutations import mutated

SIZE_0, SIZE_4096, SIZE_4097 = b"\x20", b"\x3f\xe1\x1f", b"\x3f\xe2\x1f"
ENTRY = b"\x40\x01a\x01b"  # a new entry

names = st.sampled_from([b"a", b"grpc-timeout", b"content-type", b"x" * 60, b":path"])
values = st.sampled_from([b"", b"b", b"5S", b"/x/y", b"y" * 300, bytes(range(256))])
fields = st.lists(st.tuples(names, values, st.booleans()), max_size=12)


@settings(max_examples=40)
@given(st.lists(st.tuples(fields, st.booleans(), st.sampled_from([None, 0, 100, 4096])), max_size=12))
def test_reads_blocks_of_the_hpack_package(blocks):
    encoder, table = hpack.Encoder(), FieldTable()
    for sent, huffman, size in blocks:
        if size is not None:
            encoder.header_table_size = size
        assert table.read(encoder.encode(sent, huffman)) == [(name, value) for name, value, _ in sent]


@settings(max_examples=40)
@given(st.lists(fields, max_size=5))
def test_the_hpack_package_reads_our_blocks(blocks):
    decoder = hpack.Decoder()
    for block in blocks:
        sent = [(name, value) for name, value, _ in block]
        assert list(map(tuple, decoder.decode(write_fields(sent), raw=True))) == sent


valid_blocks = st.builds(
    lambda sent, huffman: hpack.Encoder().encode(sent, huffman), fields.filter(bool), st.booleans()
)


@given(mutated(valid_blocks, st.binary(max_size=2)))
def test_random_input_gives_the_same_result_as_the_hpack_package(garbage):
    ours, theirs = FieldTable(), hpack.Decoder()
    try:
        expected = list(map(tuple, theirs.decode(garbage, raw=True)))
    except hpack.HPACKError:
        expected = None
    try:
        assert ours.read(garbage) == expected or expected is None
    except CompressionFault:
        assert expected is None


INVALID = {
    "2.3.3 an index beyond both tables": ([b"\xbe"], "unknown index"),
    "2.3.3 a name's index": ([b"\x7e\x01a"], "unknown index"),
    "4.2 a size after a field": ([b"\x82" + SIZE_0], "not at the start"),
    "4.3 an evicted entry": ([ENTRY, SIZE_0 + SIZE_4096 + b"\xbe"], "unknown index"),
    "4.4 an entry larger than the table": (
        [ENTRY, b"\x40\x01a\x7f\x81\x1f" + b"x" * 4096, b"\xbe"],
        "unknown index",
    ),
    "5.1 an integer without an end": ([b"\xff" + b"\x80" * 9 + b"\1"], "too long"),
    "5.1 an integer cut off": ([b"\xff\x80"], "incomplete"),
    "5.2 a string cut off": ([b"\x40\x01a\x05b"], "exceeds its field block"),
    "5.2 padding of eight bits": ([b"\x40\x01a\x82\x07\xff"], "invalid padding"),
    "5.2 padding with zeros": ([b"\x40\x01a\x81\x00"], "invalid padding"),
    "5.2 the end-of-string symbol": ([b"\x40\x01a\x84\xff\xff\xff\xff"], "end-of-string"),
    "6.1 index 0": ([b"\x80"], "index 0"),
    "6.3 a size above the limit": ([SIZE_4097], "4097"),
}


@pytest.mark.parametrize(("blocks", "text"), INVALID.values(), ids=INVALID)
def test_invalid_blocks(blocks, text):
    table = FieldTable()
    for block in blocks[:-1]:
        table.read(block)
    with pytest.raises(CompressionFault, match=text):
        table.read(blocks[-1])


def test_2_3_2_entries_may_be_equal():
    table = FieldTable()
    table.read(ENTRY + ENTRY)
    assert table.read(b"\xbe\xbf") == [(b"a", b"b")] * 2


# The request cache ----------------------------------------------------------------------------
def by_hpack(decoder, block):
    """Returns (all fields but timeouts, the timeouts)."""
    fields = list(map(tuple, decoder.decode(block, raw=True)))
    timeouts = [value for name, value in fields if name == b"grpc-timeout"]
    return tuple(field for field in fields if field[0] != b"grpc-timeout"), timeouts or [None]


def meaning(parsed):
    head, timeout, _ = parsed
    query = b"?" + head.query.encode() if head.query else b""
    control = (head.method, head.scheme, head.path.encode() + query, head.authority)
    return control, set(head.headers), timeout


def expected_meaning(fields, timeout):
    values = dict(fields)
    control = tuple(values[name] for name in (b":method", b":scheme", b":path", b":authority"))
    return control, {field for field in fields if field[0][:1] != b":"}, timeout


def read(reader, block):
    """Reads a block like the connection does."""
    return reader.cached.get(block) or reader.read(block)


def go_connection():
    """Returns blocks of a client that alternates between methods, with a token and varying deadlines."""
    encoder = GoEncoder()
    paths = [b"/etcdserverpb.KV/Put"] * 5 + [b"/etcdserverpb.KV/Range", b"/etcdserverpb.Lease/LeaseGrant"]
    return [
        encoder.encode(
            go_call(
                paths[number % 7],
                b"%du" % (4_999_999 - 7919 * number),
                [(b"token", b"t.%d" % (number // 50))],
            )
        )
        for number in range(400)
    ]


def test_go_encoder_matches_recorded_blocks():
    _, (first, second) = recorded("etcdctl")
    encoder = GoEncoder()
    assert encoder.encode(go_call(b"/etcdserverpb.Auth/Authenticate", b"1998702u")) == first
    put = go_call(b"/etcdserverpb.KV/Put", b"4862143u", [(b"token", b"kNoLnQvIBZlFehnD.8")])
    assert encoder.encode(put) == second


@pytest.mark.parametrize("blocks", [*recorded("grpcio"), *recorded("etcdctl"), go_connection()])
def test_blocks_of_real_clients(blocks):
    reader, decoder, heads = RequestReader(65_536), hpack.Decoder(), {}
    for block in blocks:
        parsed = read(reader, block)
        fields, (timeout,) = by_hpack(decoder, block)
        assert meaning(parsed) == expected_meaning(fields, timeout)
        assert heads.setdefault(fields, parsed[0]) is parsed[0], "equal requests must share one head"


X, Y, TIMEOUT = b"\x40\x01x\x01x", b"\x40\x01y\x01y", b"\x40\x0cgrpc-timeout\x025S"
LARGE = b"\x40\x01z\x7f\xbd\x1d" + b"z" * 3900  # the next timeout evicts an entry


@pytest.mark.parametrize(
    "blocks",
    [
        # The last block of each case resembles an earlier one, but has a different meaning.
        [X, Y, b"\xbf" + TIMEOUT, TIMEOUT + b"\xc0"],
        [X, *[bytes((0xBE + ago,)) + TIMEOUT for ago in range(64)], Y, b"\xbe" + TIMEOUT],
        [X, *[TIMEOUT + bytes((0xBF + ago,)) for ago in range(63)], Y, TIMEOUT + b"\xbf"],
        [X, TIMEOUT + b"\xbf", TIMEOUT + b"\xc0", LARGE, TIMEOUT + b"\xc2"],
        [X, Y, TIMEOUT + b"\xbf", LARGE, LARGE, TIMEOUT + b"\xc1"],
    ],
    ids=[
        "different position",
        "after 65 entries",
        "65 entries, index after the timeout",
        "evicted by the timeout",
        "evicted",
    ],
)
def test_similar_blocks_are_not_confused(monkeypatch, blocks):
    monkeypatch.setattr(requests, "parse_request", lambda fields: (fields, None))
    reader, decoder = RequestReader(65_536), hpack.Decoder()
    for block in blocks:
        try:
            expected, _ = by_hpack(decoder, block)
        except hpack.HPACKError:
            with pytest.raises(CompressionFault):
                read(reader, block)
        else:
            assert read(reader, block)[0] == expected


def test_cached_blocks_have_the_right_meaning(monkeypatch):
    """Sends few fields in random order, with a timeout at a random position and occasional random indexes."""
    monkeypatch.setattr(requests, "parse_request", lambda fields: (fields, None))
    pool = [
        (b"%c" % letter, b"x" * size)
        for letter, size in zip(b"abcdefgh", (0, 1, 1, 9, 9, 9, 400, 1500), strict=True)
    ]
    cache_uses = 0
    refusals = 0
    for seed in range(12):
        chance = random.Random(seed)
        reader, decoder, encoder = RequestReader(1 << 20), hpack.Decoder(), GoEncoder()
        usual = [chance.sample(pool, chance.randint(1, 6)) for _ in range(3)]
        for number in range(300):
            fields = list(chance.choice(usual))
            fields.insert(
                chance.randint(0, len(fields)), (b"grpc-timeout", b"%dm" % chance.choice((5, number)))
            )
            block = encoder.encode(fields)
            if chance.random() < 0.2:
                entries = len(decoder.header_table.dynamic_entries)
                block += bytes((0x82, 0xBD + chance.randint(1, max(1, min(entries, 65)))))
            if number == 299:  # an index beyond the table, which ends the connection
                block += b"\xff\x7f"
            try:
                expected, timeouts = by_hpack(decoder, block)
            except hpack.HPACKError:
                with pytest.raises(CompressionFault):
                    read(reader, block)
                refusals += 1
                break
            found, timeout, _ = read(reader, block)
            assert found == expected
            assert timeout in timeouts
            cache_uses += bool(reader._repeated)
    assert cache_uses > 2000, "the cache must be used"
    assert refusals == 12
