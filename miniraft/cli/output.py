"""Writes responses in the formats of --write-out.

JSON and protobuf write the whole message. For the other formats, each command has its own functions, which
take an `Output` and the response.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.cli.failure import CommandError, ExitCode
from miniraft.common.advice import Advice, Setting
from miniraft.common.gotext import quote, quote_text, to_json

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from google.protobuf.message import Message

    from miniraft.cli.console import Console
    from miniraft.client import messages as pb

    Show = Callable[["Output", Any], None]

FORMATS = ("simple", "json", "fields", "table", "protobuf")


class Output:
    """Standard output in the chosen format, and the lines that several commands share."""

    def __init__(self, console: Console, form: str, *, hexadecimal: bool) -> None:
        """Sets up output in the format `form`. Raises CommandError (exit 4) if there is no such format."""
        if form not in FORMATS:
            raise CommandError(
                "unsupported output format",
                ExitCode.BAD_FEATURE,
                (
                    Advice(
                        Setting("--write-out"),
                        f" {form} is none of simple, json, fields, table and protobuf.",
                    ),
                ),
            )
        self.console = console
        self.form = form
        self.hexadecimal = hexadecimal
        self.line = console.line

    def formatter(
        self,
        simple: Show,
        fields: Show | None = None,
        table: Show | None = None,
        json: Show | None = None,
        protobuf: Show | None = None,
    ) -> Callable[[Any], None]:
        """Returns the function that writes a response in the chosen format.

        Raises CommandError (exit 4) if the command does not support that format. Commands call this before
        they send their request, so that no change is made whose result cannot be shown. Each parameter is the
        function for the format of that name; None means the whole message for JSON and protobuf, and
        otherwise no support.
        """
        messages: dict[str, Show] = {"json": Output.message_as_json, "protobuf": Output.message_as_protobuf}
        own = {"simple": simple, "fields": fields, "table": table, "json": json, "protobuf": protobuf}
        show = own[self.form] or messages.get(self.form, unsupported)
        if show is unsupported:
            raise CommandError(f"{self.form} not supported as output format", ExitCode.BAD_FEATURE)
        return lambda answer: show(self, answer)

    def done(self, text: str) -> Callable[[Any], None]:
        """Returns the formatter of a command whose only output is that it has succeeded.

        In the simple format it writes `text`.
        """
        return self.formatter(lambda output, _: output.line(text), Output.header_fields)

    def rows(self, rows: Iterable[Sequence[str]]) -> None:
        """Writes each row as a line."""
        for row in rows:
            self.line(", ".join(row))

    # JSON and protobuf ------------------------------------------------------------------------
    def json(self, value: Any) -> None:
        """Writes a value as Go's JSON encoder does, and a newline."""
        self.line(to_json(value))

    def message_as_json(self, message: Message) -> None:
        """Writes a whole message."""
        self.json(plain(message))

    def message_as_protobuf(self, message: Message) -> None:
        """Writes a whole message, without a newline."""
        self.console.write(message.SerializeToString())

    def header_as_protobuf(self, answer: Any) -> None:
        """Writes only the header, as etcdctl does for responses that its client library wraps."""
        self.message_as_protobuf(answer.header)

    # Keys and values --------------------------------------------------------------------------
    def pair(self, pair: pb.KeyValue, *, value_only: bool = False) -> None:
        """Writes key and value unchanged, each on its own line."""
        for part in (pair.value,) if value_only else (pair.key, pair.value):
            self.raw_line(part)

    def raw_line(self, part: bytes) -> None:
        """Writes a key or a value on its own line: unchanged, or with --hex as hexadecimal escapes."""
        if self.hexadecimal and part:
            part = b"\\x" + part.hex(" ").encode().replace(b" ", b"\\x")
        self.console.write(part + b"\n")

    # "Name" : value ---------------------------------------------------------------------------
    def field(self, name: str, value: Any) -> None:
        """Writes a named value: numbers and booleans as Go does, text and bytes quoted."""
        if isinstance(value, bool):
            value = go_bool(value)
        elif isinstance(value, bytes):
            value = quote(value)
        elif isinstance(value, str):
            value = quote_text(value)
        self.plain_field(name, value)

    def plain_field(self, name: str, value: Any) -> None:
        """Writes a named value without quotes."""
        self.line(f'"{name}" : {value}')

    def header_fields(self, answer: Any) -> None:
        """Writes the header: the member that answered, its revision and term."""
        header = answer.header
        self.field("ClusterID", header.cluster_id)
        self.field("MemberID", header.member_id)
        self.field("Revision", header.revision)
        self.field("RaftTerm", header.raft_term)

    def pair_fields(self, pair: pb.KeyValue, prefix: str = "") -> None:
        """Writes all fields of a key-value pair. `prefix`, such as "Prev", begins their names."""
        self.field(f"{prefix}Key", pair.key)
        self.field(f"{prefix}CreateRevision", pair.create_revision)
        self.field(f"{prefix}ModRevision", pair.mod_revision)
        self.field(f"{prefix}Version", pair.version)
        self.field(f"{prefix}Value", pair.value)
        self.field(f"{prefix}Lease", pair.lease)

    def table(self, heading: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
        """Writes a table. All rows have as many cells as the heading."""
        for line in table_lines(heading, rows):
            self.line(line)


def unsupported(_output: Output, _answer: Any) -> None:
    """Marks a format that a command does not support."""


def plain(message: Message) -> dict[str, Any]:
    """Converts a message to a dict as Go's JSON encoder would: in field order, without zero values."""
    fields = {field.name: _plain_value(value) for field, value in message.ListFields()}
    return {"Response": fields} if message.DESCRIPTOR.name == "ResponseOp" else fields


def _plain_value(value: Any) -> Any:
    if isinstance(value, bytes | str | int):
        return value
    return plain(value) if hasattr(value, "ListFields") else [_plain_value(item) for item in value]


def go_bool(value: bool) -> str:
    """Formats a boolean as Go does."""
    return "true" if value else "false"


def name_of(enum: Any, number: int) -> str:
    """Returns the name of an enum value, or the number if only newer servers know it."""
    name: str = enum.Name(number) if number in enum.values() else str(number)
    return name


# Tables ------------------------------------------------------------------------------------
def table_lines(heading: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    """Yields the lines of a table with `+---+` borders: headings centred, cells aligned to the right.

    All rows have as many cells as the heading.
    """
    body = list(rows)
    titles = [title.upper() for title in heading]
    widths = [max(map(_width, column)) for column in zip(titles, *body, strict=True)]
    border = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    yield border
    yield _row(_centre(title, width) for title, width in zip(titles, widths, strict=True))
    yield border
    for row in body:
        yield _row(" " * (width - _width(cell)) + cell for cell, width in zip(row, widths, strict=True))
    if body:
        yield border


def _row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _width(text: str) -> int:
    if text.isascii():
        return len(text)
    from wcwidth import width  # slow to import

    return width(text)


def _centre(text: str, width: int) -> str:
    missing = width - _width(text)
    left = missing // 2
    return " " * left + text + " " * (missing - left)
