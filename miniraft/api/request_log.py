"""Describes a request for the log, with etcd's field names: who sent it and for which keys, never a value."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError, Message

from miniraft.api.callers import user_of
from miniraft.common.gotext import format_duration, quote
from miniraft.errors import Code

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.api.call import Call

# Other bytes and texts are left out, so that a new field cannot leak a secret.
_SHOWN: Final = frozenset(("key", "range_end", "name", "user", "role", "peerURLs"))
_MAX_TEXT_BYTES: Final = 256  # of one key or name
_MAX_CONTENT_CHARACTERS: Final = 1500


def request_fields(call: Call, seconds: float, code: Code, response_bytes: int) -> dict[str, Any]:
    """Returns the fields of the line about a call that has ended. A stream has no sizes and no content."""
    endpoint, client = call.route.endpoint, call.client
    host = f"[{client.host}]" if ":" in client.host else client.host
    fields: dict[str, Any] = {
        "time spent": format_duration(round(seconds * 1e6) * 1000),
        "remote": f"{host}:{client.port}" if host else "local",
    }
    if user := user_of(call):
        fields["user"] = user[:_MAX_TEXT_BYTES]
    fields["response type"] = endpoint.operation.path
    if code is not Code.OK:
        fields["error"] = code.name
    if endpoint.is_unary:
        fields["request size"] = len(call.raw)
        fields["response size"] = response_bytes
        fields["request content"] = content(endpoint.operation.request, call.raw)
    return fields


def content(kind: type[Message], raw: bytes) -> str:
    """Returns a serialized request as one line of bounded length."""
    try:
        request = kind.FromString(raw)
    except DecodeError:
        return "(malformed)"
    text = ""
    for word in _words(request):
        text += f" {word}"
        if len(text) > _MAX_CONTENT_CHARACTERS:
            return f"{text[1:_MAX_CONTENT_CHARACTERS]}..."
    return text[1:]


def _words(message: Message) -> Iterator[str]:
    for field, found in message.ListFields():
        name = field.name
        for value in (found,) if isinstance(found, Message | bytes | str | int) else found:
            if isinstance(value, Message):
                yield f"{name}:<"
                yield from _words(value)
                yield ">"
            elif isinstance(value, int):
                known = field.enum_type and field.enum_type.values_by_number.get(value)
                yield f"{name}:{known.name if known else str(value).lower()}"
            elif name in _SHOWN:
                text = value.encode() if isinstance(value, str) else value
                more = "..." if len(text) > _MAX_TEXT_BYTES else ""
                yield f"{name}:{quote(text[:_MAX_TEXT_BYTES])}{more}"
            elif name == "value":
                yield f"value_size:{len(value)}"
