"""Keys and values with `-w fields` and `--hex`: Go's escapes, without a step in Python for each byte."""

import io
import itertools
import sys

import pytest

from miniraft.cli.console import Console
from miniraft.cli.output import Output
from miniraft.common.gotext import quote

SHORT = dict(zip('\a\b\f\n\r\t\v\\"', 'abfnrtv\\"', strict=True))


def as_in_go(value):
    """The rules of `strconv.Quote`, applied to one character after the other."""

    def escape(character):
        code = ord(character)
        if character in SHORT:
            return "\\" + SHORT[character]
        if character.isprintable():
            return character
        if code < 0x80 or 0xDC80 <= code <= 0xDCFF:  # the latter is an invalid byte
            return f"\\x{code & 0xFF:02x}"
        return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"

    return '"' + "".join(map(escape, value.decode("utf-8", "surrogateescape"))) + '"'


def test_an_example():
    value = 'it\'s "é"\a\x00\u0085\\x07'.encode() + b"\x85"
    assert quote(value) == r'''"it's \"é\"\a\x00\u0085\\x07\x85"'''


def test_every_byte_and_every_kind_of_character():
    codes = (*range(0x10000), *range(0x10000, 0x110000, 97))
    for value in (bytes(range(256)), "".join(map(chr, codes)).encode("utf-8", "surrogatepass")):
        assert quote(value).split("\\") == as_in_go(value).split("\\")


def test_text_that_looks_like_an_escape_or_a_quote():
    pieces = (b"", b"\\", b"'", b'"', b"x07", b"x85", b"udc80", b"\0", b"\x80", b"\xc2")
    for value in map(b"".join, itertools.product(pieces, repeat=4)):
        assert quote(value) == as_in_go(value)


def written(write):
    stdout = io.BytesIO()
    write(Output(Console(io.BytesIO(), stdout, io.BytesIO(), {}), "simple", hexadecimal=True))
    return stdout.getvalue()


@pytest.mark.parametrize(("value", "line"), [(b"", b"\n"), (b" ", b"\\x20\n"), (b"a\xff", b"\\x61\\xff\n")])
def test_hex(value, line):
    assert written(lambda output: output.raw_line(value)) == line


@pytest.mark.parametrize("write", [Output.raw_line, lambda output, value: output.field("Value", value)])
def test_a_long_value_takes_no_more_calls_than_a_short_one(write):
    def calls(value):
        events, earlier = [], sys.getprofile()
        sys.setprofile(lambda _frame, event, _argument: events.append(event))
        try:
            written(lambda output: write(output, value))
        finally:
            sys.setprofile(earlier)
        return len(events)

    short = calls(bytes(range(256)))
    assert calls(bytes(range(256)) * 100) <= 2 * short  # a garbage collection may add a few
