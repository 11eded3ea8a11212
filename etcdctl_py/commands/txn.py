"""`txn`: a transaction, and the parser of its input lines."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, TypeVar

from etcdctl_py.commands.keys import (
    delete,
    delete_request,
    get,
    put,
    put_request,
    range_request,
    show_delete_fields,
    show_deleted,
    show_done,
    show_pairs,
    show_put_fields,
    show_range_fields,
)
from miniraft.cli.command import command
from miniraft.cli.console import to_bytes, to_text
from miniraft.cli.failure import CommandError, ExitCode
from miniraft.cli.flags import HELP, FlagError, FlagSet, switch
from miniraft.client import messages as pb
from miniraft.client import rpcs
from miniraft.common.gotext import NumberError, parse_int, quote_text, unquote

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.cli.command import Command
    from miniraft.cli.invocation import Invocation
    from miniraft.cli.output import Output, Show

Parsed = TypeVar("Parsed")


@command("txn [options]", switch("interactive", "prompt for each part", "i"))
def txn(call: Invocation) -> None:
    """Carry out several operations atomically, depending on comparisons.

    Reads three parts from standard input, each ended by an empty line: comparisons, the operations if all
    of them hold, and the operations if one does not. For example:

      mod("lock") = "0"

      put lock "it is mine"

      get lock

    Comparisons have the targets version, create, mod, value and lease (hexadecimal) and the operators
    = != < and >. Put key and value in double quotes. Operations are get, put and del, with their flags.
    """
    call.take(0, "txn command does not accept argument")
    show = call.output.formatter(_show, _show_fields)
    cluster = call.cluster
    request = pb.TxnRequest(
        compare=_read_paragraph(call, "compares:", parse_compare),
        success=_read_paragraph(call, "success requests (get, put, del):", parse_operation),
        failure=_read_paragraph(call, "failure requests (get, put, del):", parse_operation),
    )
    show(cluster.send(rpcs.TXN, request, limited=False))


def _show(output: Output, answer: pb.TxnResponse) -> None:
    """Writes the branch taken, then each response after an empty line."""
    output.line("SUCCESS" if answer.succeeded else "FAILURE")
    for operation in answer.responses:
        output.line("")
        _show_one(output, operation, (show_pairs, show_done, show_deleted, _show))


def _show_fields(output: Output, answer: pb.TxnResponse) -> None:
    """Writes a transaction's response for `-w fields`: its header, `Succeeded`, and each inner response."""
    output.header_fields(answer)
    output.field("Succeeded", answer.succeeded)
    for operation in answer.responses:
        _show_one(output, operation, (show_range_fields, show_put_fields, show_delete_fields, _show_fields))


def _show_one(output: Output, operation: pb.ResponseOp, views: tuple[Show, Show, Show, Show]) -> None:
    kinds = ("response_range", "response_put", "response_delete_range", "response_txn")
    for kind, show in zip(kinds, views, strict=True):
        if operation.WhichOneof("response") == kind:
            show(output, getattr(operation, kind))


def _read_paragraph(call: Invocation, prompt: str, parse: Callable[[str], Parsed]) -> list[Parsed]:
    if call.flags["interactive"]:
        call.console.line(prompt)
    parsed: list[Parsed] = []
    while True:
        line = call.console.read_line()
        if not line.endswith(b"\n"):
            raise CommandError(
                "EOF",
                ExitCode.INVALID_INPUT,
                ("The input ended too early: each of the three parts must end with an empty line.",),
            )
        text = strip(to_text(line))
        if not text:
            return parsed
        parsed.append(parse(text))


# Input lines -------------------------------------------------------------------------------
_BLANKS = "\t\n\v\f\r \x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(map(chr, range(0x2000, 0x200B)))
# The repetitions are possessive. Otherwise the engine would keep about 130 bytes for each character, in case
# it has to go back.
_WORD = re.compile(
    r"""(?P<double>"(?:[^"\\]++|\\.)*+")|'(?P<single>[^']*)'"""
    r"""|(?P<bare>[^'"\t\n\f\r ][^\t\n\f\r ]*)"""
)
_LITERAL = re.compile(r'"(?:[^"\\]++|\\.)*+"|`[^`]*`')
_BARE = re.compile(r"[^\t\n\v\f\r \x85\xa0]+")
_GAP = re.compile(r"[ \t\r\v\f]*")

_RESULTS = {"=": "EQUAL", "!=": "NOT_EQUAL", ">": "GREATER", "<": "LESS"}
_TARGETS = {
    "ver": ("VERSION", "version"),
    "version": ("VERSION", "version"),
    "c": ("CREATE", "create_revision"),
    "create": ("CREATE", "create_revision"),
    "m": ("MOD", "mod_revision"),
    "mod": ("MOD", "mod_revision"),
    "val": ("VALUE", "value"),
    "value": ("VALUE", "value"),
    "lease": ("LEASE", "lease"),
}


def _invalid(message: str, *notes: str) -> CommandError:
    return CommandError(message, ExitCode.INVALID_INPUT, notes)


def strip(line: str) -> str:
    """Removes whitespace from both ends of a line."""
    return line.strip(_BLANKS)


def split_words(line: str) -> list[str]:
    """Splits a line into words: bare, 'single quoted' or "double quoted" with Go's escapes.

    Quotes have a meaning only at the start of a word. An unclosed one is ignored.
    Raises CommandError (exit 3) for an unknown escape.
    """
    words = []
    for match in _WORD.finditer(line):
        if match["double"] is not None:
            try:
                words.append(unquote(match["double"]))
            except ValueError as error:
                raise _invalid(
                    str(error), f"{match['double']} has a backslash that does not begin a valid escape."
                ) from None
        else:
            words.append(match["single"] if match["single"] is not None else match["bare"])
    return words


def _join_words(words: list[str]) -> str:
    """Returns a line that `split_words` splits into these words."""
    return " ".join(word if re.fullmatch(r"[\w/.:=-]+", word) else quote_text(word) for word in words)


class _Scanner:
    """Parses a comparison after its opening parenthesis: `"key") OP "value"`."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.at = 0

    def literal(self) -> str | None:
        """Parses a quoted string; None if there is none or if it has an invalid escape."""
        self._gap()
        match = _LITERAL.match(self.text, self.at)
        if match is None:
            return None
        self.at = match.end()
        if match[0].startswith("`"):
            return match[0][1:-1]
        try:
            return unquote(match[0])
        except ValueError:
            return None

    def bare(self) -> str | None:
        """Parses a word up to the next whitespace, and returns it; None if there is none."""
        self._gap()
        match = _BARE.match(self.text, self.at)
        if match is None:
            return None
        self.at = match.end()
        return match[0]

    def parenthesis(self) -> bool:
        """Skips `)` and the whitespace after it. Returns whether both were there."""
        if not self.text.startswith(")", self.at):
            return False
        self.at += 1
        start = self.at
        self._gap()
        return self.at > start

    def _gap(self) -> None:
        match = _GAP.match(self.text, self.at)
        if match is not None:
            self.at = match.end()


def parse_compare(line: str) -> pb.Compare:
    """Parses a comparison such as `mod("key") > "0"`. Raises CommandError (exit 3)."""
    target, parenthesis, rest = line.partition("(")
    if not parenthesis:
        raise _invalid(f"malformed comparison: {line}", _COMPARE_HELP)
    scanner = _Scanner(rest)
    key = scanner.literal()
    operator = scanner.bare() if key is not None and scanner.parenthesis() else None
    value = scanner.literal() if operator is not None else None
    if key is None or operator is None or value is None:
        shown = f"{target}({quote_text(key or '')}) {operator or ''} {quote_text(value or '')}"
        raise _invalid(f"malformed comparison: {line}; got {shown}", _COMPARE_HELP)
    if strip(rest[scanner.at :]):
        raise _invalid(
            f"malformed comparison: {line} (text after the value)",
            "Write each comparison on a line of its own. The transaction succeeds if all of them hold.",
        )
    if target not in _TARGETS:
        raise _invalid(
            f"malformed comparison: {line} (unknown target {target})",
            "Targets are: version (ver), create (c), mod (m), value (val) and lease.",
        )
    if operator not in _RESULTS:
        raise _invalid(
            f"malformed comparison: {line} (unknown operator {operator})", "Operators are: = != > <"
        )
    name, field = _TARGETS[target]
    operand = _operand(line, name, value)
    condition: dict[str, Any] = {"target": name, "result": _RESULTS[operator], field: operand}
    return pb.Compare(key=to_bytes(key), **condition)


_COMPARE_HELP = 'Write comparisons like this: mod("key") > "0", with spaces around the operator.'


def _operand(line: str, target: str, value: str) -> bytes | int:
    """Returns the value to compare with: bytes for VALUE, otherwise an integer (hexadecimal for LEASE)."""
    if target == "VALUE":
        return to_bytes(value)
    try:
        return parse_int(value, 16 if target == "LEASE" else 10)
    except NumberError:
        expected = (
            "a lease id, which is hexadecimal, as `lease list` shows it"
            if target == "LEASE"
            else "an integer"
        )
        raise _invalid(
            f"invalid txn compare request: {line}", f"{quote_text(value)} is not {expected}."
        ) from None


def parse_operation(line: str) -> pb.RequestOp:
    """Parses a `get`, `put` or `del` line. Raises CommandError (exit 3, or 128 like the command itself)."""
    words = split_words(line)
    if len(words) < 2:
        raise _invalid(
            f"invalid txn compare request: {line}",
            "Write an operation as get, put or del, followed by a key.",
        )
    # Names may be shortened, as on the command line. The first letter is enough to tell these apart.
    name = next((name for name in ("get", "put", "del") if words[0] and name.startswith(words[0])), "")
    if name == "get":
        return pb.RequestOp(request_range=range_request(*_read_flags(line, get, words[1:])))
    if name == "put":
        arguments, flags = _read_flags(line, put, words[1:])
        if flags["ttl"]:
            advice = "--ttl cannot be part of a transaction. Use: lease grant <ttl>, then put --lease=<id>"
            raise _invalid(f"invalid txn request: {line}", advice)
        return pb.RequestOp(request_put=put_request(arguments, flags, read_value=bytes))
    if name == "del":
        arguments, flags = _read_flags(line, delete, words[1:])
        return pb.RequestOp(request_delete_range=delete_request(arguments, flags, _join_words))
    raise _invalid(f"invalid txn request: {line}", "Operations are: get, put and del.")


def _read_flags(line: str, command: Command, words: list[str]) -> tuple[list[str], dict[str, Any]]:
    flags = FlagSet((*command.flags, HELP))
    try:
        given, arguments, _ = flags.parse(words)
    except FlagError as error:
        raise _invalid(f"invalid txn request: {line}", f"{error}.") from None
    return arguments, flags.defaults() | given
