"""Converts protobuf messages to and from the JSON gateway's JSON.

This is protobuf's standard JSON mapping with etcd's options. Output: int64 as strings, bytes as base64, field
names as in the .proto files, fields with default values omitted. Input may also have numbers for int64,
lowerCamelCase names, enum numbers, URL-safe or unpadded base64, and null for the default. Unknown fields are
ignored, unless they are misspelt ones in a write (`spelling.py`).

For speed, each message type is compiled once to a plan with one small function per field.
`google.protobuf.json_format` uses reflection for every message and takes ten times as long; a test compares
the results of both.
"""

from __future__ import annotations

import re
from binascii import Error as Base64Error
from binascii import a2b_base64, b2a_base64
from collections.abc import Callable
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import orjson
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message_factory import GetMessageClass

from miniraft.api.responses.pieces import Opening
from miniraft.api.web.spelling import find_misspelling

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from google.protobuf.descriptor import Descriptor, EnumDescriptor
    from google.protobuf.message import Message

# protobuf's limit on nested messages
_MAX_DEPTH = 100
_MAX_VALUES = 200_000  # about; a request is decoded at once, and a million values would take seconds

_INTEGERS = {
    FieldDescriptor.CPPTYPE_INT32: (-(1 << 31), (1 << 31) - 1),
    FieldDescriptor.CPPTYPE_UINT32: (0, (1 << 32) - 1),
    FieldDescriptor.CPPTYPE_INT64: (-(1 << 63), (1 << 63) - 1),
    FieldDescriptor.CPPTYPE_UINT64: (0, (1 << 64) - 1),
}
_EXACT_FLOAT = 2.0**53  # above it, not every integer has an exact float
_WIDE_INTEGERS = (FieldDescriptor.CPPTYPE_INT64, FieldDescriptor.CPPTYPE_UINT64)

_FromJson = Callable[[Any], Any]
_ToJson = Callable[[Any], Any]
_FieldFromJson = Callable[[Any, Any, int], None]


class JsonError(ValueError):
    """The text is not valid JSON for the expected message. The message says what is wrong and where."""


class MessageCodec:
    """Converts messages of one type."""

    def __init__(self, descriptor: Any, *, checks_spelling: bool = False) -> None:
        self._descriptor = descriptor
        self._checks_spelling = checks_spelling
        self._class: type[Message] = GetMessageClass(descriptor)
        self._plan = _plan_for(descriptor)

    def decode(self, text: bytes) -> Message:
        """Returns the message for a JSON text. An empty text is treated as `{}`. Raises JsonError."""
        message = self._class()
        if not text:
            return message
        if len(text) > _MAX_VALUES and text.count(b",") + text.count(b"{") > _MAX_VALUES:
            raise JsonError(f"the request has more than {_MAX_VALUES:,} values: send several smaller ones")
        try:
            value = orjson.loads(text)
        except orjson.JSONDecodeError as error:
            if not text.strip():
                return message
            raise JsonError(f"invalid JSON: {error}") from None
        self._plan.from_json(value, message, _MAX_DEPTH)
        if self._checks_spelling and (mistake := find_misspelling(value, self._descriptor)):
            raise JsonError(mistake)
        return message

    def encode(self, serialized: bytes) -> bytes:
        """Converts a serialized message to compact JSON."""
        return orjson.dumps(self._plan.to_json(self._class.FromString(serialized)))

    def encode_pieces(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Converts a serialized message, given in pieces, to JSON; yields the text in parts."""
        last_name, end_of_last = None, b""
        yield b"{"
        for name, is_array, texts in self._fields(iter(pieces)):
            if name == last_name:  # an array continues
                yield b","
            else:
                yield b'%b"%b":%b' % (end_of_last, name.encode(), b"[" if is_array else b"")
                last_name, end_of_last = name, b"]," if is_array else b","
            yield from texts
        yield end_of_last.removesuffix(b",") + b"}"

    def _fields(self, pieces: Iterator[bytes]) -> Iterator[tuple[str, bool, Iterable[bytes]]]:
        """Yields each field of each piece: its name, whether it is an array, its text without brackets."""
        for piece in pieces:
            if isinstance(piece, Opening):
                field: Any = self._class.DESCRIPTOR.fields_by_number[piece.field_number]
                inner = MessageCodec(field.message_type)
                yield field.name, field.is_repeated, inner.encode_pieces(islice(pieces, piece.content_pieces))
                continue
            yield from self._convert(piece)

    def _convert(self, piece: bytes) -> list[tuple[str, bool, Iterable[bytes]]]:
        """Converts one piece of a message to JSON; returns its fields in the form that `_fields` yields.

        Not a generator, which would keep several copies of the piece between two steps.
        """
        fields: list[tuple[str, bool, Iterable[bytes]]] = []
        for name, value in self._plan.to_json(self._class.FromString(piece)).items():
            text, is_array = orjson.dumps(value), isinstance(value, list)
            fields.append((name, is_array, (text[1:-1] if is_array else text,)))
        return fields


class _Plan:
    """The conversion functions of one message type. Filled in after creation, because types can be recursive,
    as TxnRequest is."""

    __slots__ = ("name", "readers", "writers")

    def __init__(self, name: str) -> None:
        self.name = name
        self.readers: dict[str, _FieldFromJson] = {}  # by both spellings of the field's name
        self.writers: dict[FieldDescriptor, tuple[str, _ToJson]] = {}  # (JSON name, conversion)

    def from_json(self, value: Any, message: Any, depth: int) -> None:
        """Sets the fields of `message` from the JSON object `value`. Raises JsonError.

        `depth` is the number of levels of nesting that are still allowed.
        """
        if type(value) is not dict:
            raise JsonError(f"{self.name} must be a JSON object, not {_kind(value)}")
        if not depth:
            raise JsonError(f"messages are nested deeper than {_MAX_DEPTH} levels")
        readers = self.readers
        for key, item in value.items():
            reader = readers.get(key)
            if reader is not None and item is not None:
                reader(item, message, depth)

    def to_json(self, message: Any) -> dict[str, Any]:
        """Returns the JSON object for `message`, without fields that have their default value."""
        out: dict[str, Any] = {}
        writers = self.writers
        for field, value in message.ListFields():
            name, convert = writers[field]
            out[name] = convert(value)
        return out


_plans: dict[str, _Plan] = {}


def _plan_for(descriptor: Descriptor) -> _Plan:
    plan = _plans.get(descriptor.full_name)
    if plan is not None:
        return plan
    plan = _plans[descriptor.full_name] = _Plan(descriptor.name)
    for field in sorted(descriptor.fields, key=lambda field: field.number):
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            raise NotImplementedError(f"{field.full_name}: maps have no JSON codec")
        reader = _field_reader(field)
        if field.containing_oneof is not None:
            reader = _oneof_reader(field, reader)
        plan.readers[field.name] = reader
        plan.readers[field.json_name] = reader
        plan.writers[field] = (field.name, _field_writer(field))
    return plan


# Reading ------------------------------------------------------------------------------------


def _field_reader(field: FieldDescriptor) -> _FieldFromJson:
    """Returns the function that sets a field of a message from its JSON value."""
    name = field.name
    if field.message_type is not None:
        return _message_reader(name, _plan_for(field.message_type), repeated=field.is_repeated)
    convert = _value_reader(field)
    if field.is_repeated:

        def read_repeated(value: Any, message: Any, _depth: int) -> None:
            if type(value) is not list:
                raise JsonError(f"{name} must be an array, not {_kind(value)}")
            getattr(message, name).extend([convert(item) for item in value])

        return read_repeated

    def read(value: Any, message: Any, _depth: int) -> None:
        setattr(message, name, convert(value))

    return read


def _message_reader(name: str, plan: _Plan, *, repeated: bool) -> _FieldFromJson:
    if repeated:

        def read_repeated(value: Any, message: Any, depth: int) -> None:
            if type(value) is not list:
                raise JsonError(f"{name} must be an array, not {_kind(value)}")
            add = getattr(message, name).add
            for item in value:
                plan.from_json(item, add(), depth - 1)

        return read_repeated

    def read(value: Any, message: Any, depth: int) -> None:
        inner = getattr(message, name)
        inner.SetInParent()  # `{}` is an empty message, which differs from a missing one
        plan.from_json(value, inner, depth - 1)

    return read


def _oneof_reader(field: FieldDescriptor, reader: _FieldFromJson) -> _FieldFromJson:
    """Wraps `reader` to reject a second field of the same oneof."""
    oneof = field.containing_oneof.name if field.containing_oneof is not None else ""
    name = field.name

    def read(value: Any, message: Any, depth: int) -> None:
        other = message.WhichOneof(oneof)
        if other is not None and other != name:
            raise JsonError(f"{other} and {name} are both set: only one of them may be")
        reader(value, message, depth)

    return read


def _value_reader(field: FieldDescriptor) -> _FromJson:
    """Returns the function that converts a JSON value to a scalar."""
    name = field.name
    if field.enum_type is not None:
        return _enum_reader(name, field.enum_type)
    if field.cpp_type in _INTEGERS:
        return _integer_reader(name, *_INTEGERS[field.cpp_type])
    if field.type == FieldDescriptor.TYPE_BYTES:
        return _bytes_reader(name)
    expected = {FieldDescriptor.TYPE_STRING: str, FieldDescriptor.TYPE_BOOL: bool}.get(field.type)
    if expected is None:
        raise NotImplementedError(f"{field.full_name}: no JSON codec for fields of type {field.type}")
    described = "a string" if expected is str else "true or false"

    def read(value: Any) -> Any:
        if type(value) is not expected:
            raise JsonError(f"{name} must be {described}, not {_kind(value)}")
        return value

    return read


def _integer_reader(name: str, lowest: int, highest: int) -> _FromJson:
    def read(value: Any) -> int:
        if type(value) is not int:
            value = _parse_integer(name, value)
        if not lowest <= value <= highest:
            raise JsonError(f"{name} is {value}, which is not in {lowest} to {highest}")
        return value  # type: ignore[no-any-return]  # an int by now

    return read


def _parse_integer(name: str, value: Any) -> int:
    """Converts a string or float such as "12", 12.0 or 1e3 to an integer. Raises JsonError."""
    if type(value) is str and value.isascii():
        digits = value.removeprefix("-")
        if digits.isdigit() and len(digits) <= 20:
            return int(value)
    if type(value) is float and value.is_integer() and abs(value) <= _EXACT_FLOAT:
        return int(value)
    raise JsonError(f"{name} must be an integer, as a number or a string, not {_shown(value)}")


def _enum_reader(name: str, enum: EnumDescriptor) -> _FromJson:
    numbers = {value.name.upper(): value.number for value in enum.values}
    lowest, highest = _INTEGERS[FieldDescriptor.CPPTYPE_INT32]

    def read(value: Any) -> int:
        # Crystal's client writes the names in lower case.
        number = numbers.get(value.upper()) if type(value) is str else value
        if type(number) is float and number.is_integer():
            number = int(number)
        if type(number) is not int or not lowest <= number <= highest:
            raise JsonError(f"{name} must be one of {', '.join(numbers)} or a number, not {_shown(value)}")
        return number

    return read


def _bytes_reader(name: str) -> _FromJson:
    def read(value: Any) -> bytes:
        if type(value) is not str:
            raise JsonError(f"{name} must be a base64 string, not {_kind(value)}")
        try:
            return a2b_base64(value, strict_mode=True)
        except (Base64Error, ValueError):
            return _lenient_base64(name, value)

    return read


_URL_ALPHABET = str.maketrans("-_", "+/", "\r\n")


def _lenient_base64(name: str, value: str) -> bytes:
    """Decodes base64 that may be URL-safe, unpadded or broken into lines. Raises JsonError."""
    text = value.translate(_URL_ALPHABET)
    try:
        return a2b_base64(text + "=" * (-len(text) % 4), strict_mode=True)
    except (Base64Error, ValueError):
        raise JsonError(f"{name} must be base64, not {_shown(value)}: encode keys and values") from None


# Writing ------------------------------------------------------------------------------------


def _field_writer(field: FieldDescriptor) -> _ToJson:
    """Returns the function that converts a field, repeated or not, for orjson."""
    convert = _value_writer(field)
    return (lambda values: [convert(value) for value in values]) if field.is_repeated else convert


def _value_writer(field: FieldDescriptor) -> _ToJson:
    """Returns the function that converts a single value of a field for orjson."""
    if field.message_type is not None:
        return _plan_for(field.message_type).to_json
    if field.enum_type is not None:
        names = {value.number: value.name for value in field.enum_type.values}
        return lambda number: names.get(number, number)
    if field.cpp_type in _WIDE_INTEGERS:
        return str
    if field.type == FieldDescriptor.TYPE_BYTES:
        return _base64
    return _unchanged


def _base64(value: bytes) -> str:
    return b2a_base64(value, newline=False).decode()


def _unchanged(value: Any) -> Any:
    return value


# Error texts --------------------------------------------------------------------------------


def _kind(value: Any) -> str:
    names = {dict: "an object", list: "an array", str: "a string", bool: "true or false", type(None): "null"}
    return names.get(type(value), "a number")


def _shown(value: Any) -> str:
    """Returns a value for an error text, truncated if it is long."""
    text = repr(value) if not isinstance(value, dict | list) else _kind(value)
    return text if len(text) <= 60 else f"{text[:60]}..."


# Streams ------------------------------------------------------------------------------------
_STRUCTURE: Final = re.compile(rb'[{}"]')
_IN_STRING: Final = re.compile(rb'["\\]')
_WHITESPACE: Final = re.compile(rb"[ \t\r\n]+")
_OPENING: Final = ord("{")
_QUOTE: Final = ord('"')


class JsonSplitter:
    """Splits a stream into JSON objects by finding the end of each. Their contents are checked by the codec.

    Each byte is scanned once, however the stream is divided into chunks.
    Invariant: `_buffer` starts with the next object, or white space before it; `_depth` and `_in_string` are
    the scanner's state at `_position`.
    """

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._position = 0
        self._depth = 0
        self._in_string = False

    def feed(self, piece: bytes) -> None:
        """Adds bytes to the stream."""
        self._buffer += piece

    @property
    def buffered_bytes(self) -> int:
        """The number of bytes that do not form a complete object yet."""
        return len(self._buffer)

    def next(self) -> bytes | None:
        """Returns the next object, or None if it is not complete yet.

        Raises JsonError if the stream contains anything but objects.
        """
        if not self._depth and not self._begin():
            return None
        buffer = self._buffer
        while True:
            found = (_IN_STRING if self._in_string else _STRUCTURE).search(buffer, self._position)
            if found is None:
                self._position = len(buffer)
                return None
            byte = buffer[found.start()]
            if self._in_string and byte != _QUOTE:  # a backslash: skip the escaped byte
                if found.end() == len(buffer):
                    self._position = found.start()
                    return None
                self._position = found.end() + 1
                continue
            self._position = found.end()
            if byte == _QUOTE:
                self._in_string = not self._in_string
                continue
            self._depth += 1 if byte == _OPENING else -1
            if not self._depth:
                return self._take()

    def end(self) -> None:
        """Checks, at the end of the stream, that no object is incomplete. Raises JsonError."""
        if self._depth or self._begin():
            raise JsonError("invalid JSON: the request ends inside an object")

    def _begin(self) -> bool:
        """Skips white space; returns whether an object starts."""
        buffer = self._buffer
        if space := _WHITESPACE.match(buffer):
            del buffer[: space.end()]
        if not buffer:
            return False
        if buffer[0] != _OPENING:
            shown = bytes(buffer[:20]).decode("utf-8", "replace")
            raise JsonError(f"invalid JSON: each request of a stream must be an object, not {shown!r}")
        self._position = 0
        return True

    def _take(self) -> bytes:
        value = bytes(self._buffer[: self._position])
        del self._buffer[: self._position]
        self._position = 0
        return value
