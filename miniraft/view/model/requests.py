"""Parses and validates the web UI's JSON requests, and builds the results of its puts and gets."""

from __future__ import annotations

import base64
import json
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.cli.keys import values
from miniraft.view.model.state import MemberView

if TYPE_CHECKING:
    from miniraft.client.keyspace import KeyValue
    from miniraft.view.model.state import ClusterView

MAX_SEQUENCE = 16  # requests
ANY = "any"  # any member that accepts the connection, like a client with all endpoints
MAX_NAME_BYTES = 512
MAX_KEY_BYTES = 1024
MAX_VALUE_BYTES = 64 << 10
MAX_TEXT = 2000  # characters of an answer


class BadRequest(Exception):
    """An invalid request. The message says what is wrong and what to send."""


class MemberAction(NamedTuple):
    """A command for a member."""

    command: str
    member: str


class KeyRequest(NamedTuple):
    """A put or get. `member` is the name of the member to send it to, or ANY."""

    operation: str
    key: str
    value: str
    member: str
    serializable: bool
    needs_leader: bool = False  # a member without a leader refuses it at once, instead of waiting for one


class KeyAnswer(NamedTuple):
    """The result of a put or get. `text` is the value, the confirmation, or the reason for a failure."""

    ok: bool
    text: str
    member: str  # the member that it was sent to in the end
    took_ms: int  # 0 until set by the sender
    detail: str = ""
    mod_revision: int = 0  # of the key that a get has found, or a put has written
    revision: int = 0  # at which a get has read
    is_unknown: bool = False  # a put has no OK, but may have been applied, or may still be


class WriterSwitch(NamedTuple):
    """A request to turn the writer (one put a second) on or off, and the member that it writes to."""

    on: bool
    member: str


class LinkChange(NamedTuple):
    """A request to cut or restore the link between two members."""

    link: tuple[str, str]
    cut: bool


def read_partition(body: bytes) -> list[list[str]] | LinkChange:
    """Parses {"groups": [[names]]} into those lists, or {"link": [a, b], "cut"}. Raises BadRequest."""
    document = read_object(body)
    if "link" in document:
        names = _names(document["link"], '"link"')
        if len(names) != 2:
            raise BadRequest('"link" is not a pair; send the names of two members')
        return LinkChange((names[0], names[1]), read_flag(document, "cut"))
    groups = document.get("groups")
    if not isinstance(groups, list):
        raise BadRequest('"groups" is missing or not a list; send lists of names, or "link" and "cut"')
    return [_names(group, 'one of "groups"') for group in groups]


def _names(value: object, what: str) -> list[str]:
    if not isinstance(value, list):
        raise BadRequest(f"{what} is not a list; send a list of names")
    return [_text({"name": name}, "name", MAX_NAME_BYTES) for name in value]


def read_action(body: bytes) -> MemberAction:
    """Parses {"command", "member"}. Raises BadRequest."""
    document = read_object(body)
    return MemberAction(_text(document, "command", 20), _text(document, "member", MAX_NAME_BYTES))


def read_key_request(body: bytes) -> KeyRequest:
    """Parses {"operation", "key", "value", "member", "serializable", "needsLeader"}. Raises BadRequest."""
    document = read_object(body)
    operation = _text(document, "operation", 20)
    if operation not in ("put", "get"):
        raise BadRequest(f"unknown operation {operation!r}; send put or get")
    key = _text(document, "key", MAX_KEY_BYTES)
    if not key:
        raise BadRequest("the key is empty; enter one")
    value = _text(document, "value", MAX_VALUE_BYTES) if operation == "put" else ""
    serializable = read_flag(document, "serializable") if operation == "get" else False
    needs_leader = "needsLeader" in document and read_flag(document, "needsLeader")
    member = _text(document, "member", MAX_NAME_BYTES)
    return KeyRequest(operation, key, value, member, serializable, needs_leader)


def read_copy_request(body: bytes) -> KeyRequest:
    """Parses {"key", "member"} as a get that the member answers from its own data. Raises BadRequest."""
    document = read_object(body)
    key, member = _text(document, "key", MAX_KEY_BYTES), _text(document, "member", MAX_NAME_BYTES)
    return KeyRequest("get", key, "", member, serializable=True)


def read_writer_switch(body: bytes) -> WriterSwitch:
    """Parses {"on", "member"}. Raises BadRequest."""
    document = read_object(body)
    return WriterSwitch(read_flag(document, "on"), _text(document, "member", MAX_NAME_BYTES))


def read_sequence(body: bytes) -> list[tuple[str, bytes]]:
    """Validates {"requests": [{"path", "body"}]}; returns each path and its body. Raises BadRequest."""
    readers = {"/member": read_action, "/partition": read_partition, "/key": read_key_request}
    listed = read_object(body).get("requests")
    if not isinstance(listed, list) or not 0 < len(listed) <= MAX_SEQUENCE:
        raise BadRequest(f'"requests" is missing or not a list of 1 to {MAX_SEQUENCE}; send one')
    sequence = []
    for request in listed:
        path = _text(request, "path", 20) if isinstance(request, dict) else ""
        if path not in readers:
            raise BadRequest(f'a request has no valid "path"; send one of {", ".join(readers)}')
        each = json.dumps(request.get("body")).encode()
        readers[path](each)
        sequence.append((path, each))
    return sequence


def read_object(body: bytes) -> dict[str, Any]:
    """Parses a JSON object. Raises BadRequest."""
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict):
        raise BadRequest("the body is not a JSON object; send one")
    return document


def _text(document: dict[str, Any], name: str, max_bytes: int) -> str:
    value = document.get(name)
    if not isinstance(value, str):
        raise BadRequest(f'"{name}" is missing or not a string; send a string')
    try:
        size = len(value.encode())
    except UnicodeEncodeError:
        raise BadRequest(f'"{name}" has an unpaired surrogate; send valid Unicode') from None
    if size > max_bytes:
        raise BadRequest(f'"{name}" has {size} bytes; send at most {max_bytes}')
    return value


def read_flag(document: dict[str, Any], name: str) -> bool:
    """Returns a field that must be true or false. Raises BadRequest."""
    value = document.get(name)
    if not isinstance(value, bool):
        raise BadRequest(f'"{name}" is missing or not a boolean; send true or false')
    return value


def refused_answer(member: str, why: str) -> KeyAnswer:
    """Returns the result of a request that the member answered with an error."""
    return KeyAnswer(False, why[:MAX_TEXT], member, 0)


def put_answer(member: str, revision: int) -> KeyAnswer:
    """Returns the result of a successful put."""
    return KeyAnswer(True, "OK", member, 0, f"written at revision {revision}", revision)


def get_answer(member: str, revision: int, found: KeyValue | None) -> KeyAnswer:
    """Returns the result of a successful get at `revision`; `found` is None if the key does not exist."""
    if found is None:
        return KeyAnswer(True, "(no such key)", member, 0, f"read at revision {revision}", revision=revision)
    detail = f"written at revision {found.mod_revision}, read at revision {revision}"
    text = "(a Secret, hidden)" if values.is_secret(found.key, found.value) else _readable(found.value)
    return KeyAnswer(True, text, member, 0, detail, found.mod_revision, revision)


def _readable(value: bytes) -> str:
    """Returns a value as text, or as base64 if it is not UTF-8."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = f"(bytes, in base64) {base64.b64encode(value).decode()}"
    return text if len(text) <= MAX_TEXT else f"{text[:MAX_TEXT]}… ({len(text)} characters)"


def _find(view: ClusterView, name: str) -> MemberView:
    """Returns the member with this name, or a placeholder if it was removed while the request was waiting."""
    gone = MemberView(0, name, "", None, "unreachable", None, "", is_listed=False)
    return next((member for member in view.members if member.name == name), gone)


def why_refused(view: ClusterView, name: str) -> str:
    """Explains why a member does not accept connections, and what to do."""
    member = _find(view, name)
    if member.state == "unreachable":
        return (
            f"the request was not sent. {name} cannot be reached from here: it may be stopped, paused, "
            "disconnected or still starting. Use another member"
        )
    if member.state == "running":
        return f"{name} refuses connections: it is starting, or waiting for a leader"
    if member.state == "paused":
        return f"the request was not sent. {name} is paused. Resume {name}, or use another member"
    return f"{name} refuses connections: its process is {member.state}. Restart {name}, or use another member"


def why_silent(view: ClusterView, request: KeyRequest, name: str, seconds: float) -> str:
    """Explains why a member did not answer in time, as far as known."""
    member = _find(view, name)
    unsure = "; it is unknown whether the key was written" if request.operation == "put" else ""
    began = f"no answer within {seconds:g} s{unsure}"
    if member.state == "paused":
        return f"{began}. {name} is paused. Resume {name}, or use another member"
    for side in view.sides:
        if name in side.members and side.voters < side.needs:
            return f"{began}. {name} is on a side without a majority ({side})"
    if member.role == "no leader":
        return (
            f"{began}. {name} has no leader: {view.alive} of {view.voters} members answer, "
            f"and a quorum is {view.quorum}"
        )
    return f"{began}. Check the events, or use another member"
