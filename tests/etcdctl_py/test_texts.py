"""Formatting and parsing that match Go's."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from miniraft.cli.output import plain
from miniraft.client import messages as pb
from miniraft.common.gotext import (
    NumberError,
    format_duration,
    humanize_bytes,
    parse_bool,
    parse_duration,
    parse_int,
    parse_uint,
    quote,
    to_json,
)


@pytest.mark.parametrize(
    ("duration_ns", "text"),
    [
        (0, "0s"),
        (1, "1ns"),
        (999, "999ns"),
        (1_000, "1µs"),
        (861_749, "861.749µs"),
        (2_498_208, "2.498208ms"),
        (1_000_426_910, "1.00042691s"),
        (60_000_000_000, "1m0s"),
        (3_723_500_000_000, "1h2m3.5s"),
        (-1_500_000_000, "-1.5s"),
    ],
)
def test_durations_are_written_as_go_does(duration_ns, text):
    assert format_duration(duration_ns) == text
    assert parse_duration(text) == pytest.approx(duration_ns / 1e9)


@given(st.integers(min_value=-(2**50), max_value=2**50))
def test_written_durations_are_read_back(duration_ns):
    assert round(parse_duration(format_duration(duration_ns)) * 1e9) == pytest.approx(duration_ns, abs=128)


@pytest.mark.parametrize(
    ("size_bytes", "text"),
    [
        (0, "0 B"),
        (9, "9 B"),
        (10, "10 B"),
        (999, "999 B"),
        (1000, "1.0 kB"),
        (9949, "9.9 kB"),
        (9950, "10 kB"),
        (20480, "20 kB"),
        (24576, "25 kB"),
        (2_147_483_648, "2.1 GB"),
        (10_500_000, "10 MB"),
        (11_500_000, "12 MB"),
    ],
)
def test_human_readable_sizes(size_bytes, text):
    assert humanize_bytes(size_bytes) == text


@pytest.mark.parametrize(
    ("text", "base", "number"),
    [
        ("12", 10, 12),
        ("-7", 10, -7),
        ("+7", 10, 7),
        ("7f", 16, 127),
        ("0x1F", 0, 31),
        ("010", 0, 8),
        ("0b11", 0, 3),
        ("0o17", 0, 15),
        ("1_000", 0, 1000),
        ("0x_f", 0, 15),
    ],
)
def test_numbers_in_every_base(text, base, number):
    assert parse_int(text, base) == number


@pytest.mark.parametrize("text", ["", "-", "x", "1 ", "0x", "1__0", "_1", "1_", "٣", "0x1", "9" * 5000])
def test_invalid_numbers_are_refused(text):
    with pytest.raises(NumberError):
        parse_int(text, 10 if text == "0x1" else 0)


def test_the_bounds_of_numbers():
    assert parse_int("-9223372036854775808") == -(2**63)
    assert parse_uint("ffffffffffffffff", 16) == 2**64 - 1
    for parse, text in ((parse_int, "9223372036854775808"), (parse_uint, "18446744073709551616")):
        with pytest.raises(NumberError, match="value out of range"):
            parse(text)
    with pytest.raises(NumberError, match="invalid syntax"):
        parse_uint("-1")
    assert [parse_bool(text) for text in ("t", "TRUE", "0", "F")] == [True, True, False, False]


def test_json_is_escaped_as_in_go():
    assert to_json({"a": [1, True, None, b"\xff", "<&>\u2028\n\x01\udcff"], "b": {}, "c": []}) == (
        '{"a":[1,true,null,"/w==","\\u003c\\u0026\\u003e\\u2028\\n\\u0001\\ufffd"],"b":{},"c":[]}'
    )


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.text(),
        lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    )
)
@pytest.mark.slow
def test_json_round_trips(value):
    assert json.loads(to_json(value)) == value


def test_quotes():
    assert quote(b'a"\\\x00\x7f\xff\xc3\xa9\xe2\x80\xa8\xf3\xa0\x80\x81\xe2\x80') == (
        '"a\\"\\\\\\x00\\x7f\\xffé\\u2028\\U000e0001\\xe2\\x80"'
    )


def test_a_message_is_written_as_go_writes_its_struct():
    """In the order of the fields, numbers as numbers, without zero values but with empty messages."""
    answer = pb.TxnResponse(responses=[pb.ResponseOp(response_range=pb.RangeResponse(kvs=[{"key": b"k"}]))])
    answer.header.SetInParent()
    answer.responses.add().response_put.prev_kv.lease = 2**62
    assert to_json(plain(answer)) == (
        '{"header":{},"responses":[{"Response":{"response_range":{"kvs":[{"key":"aw=="}]}}},'
        '{"Response":{"response_put":{"prev_kv":{"lease":4611686018427387904}}}}]}'
    )
