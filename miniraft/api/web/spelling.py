"""Finds misspelt fields in a JSON request that writes, or that reads or watches keys.

etcd ignores unknown fields, and real clients send some. But an ignored `compares` turns a conditional write
into an unconditional one, and an ignored `lease_id` makes a key permanent. So a field is refused if its name
closely resembles a known one, and if ignoring it would make a difference. So is a transaction's field of any
name that holds comparisons, because people take names such as `if` and `cmp` from client libraries, and a
put's `ttl` without a lease, which people know from etcd's v2 API.

A request that is checked may have up to 100 different unknown fields.

A misspelt field is still ignored if its value is empty, or if the request has the same value under the right
name. The field `prev_key`, which Perl's client sends in a watch, is ignored too.
"""

from __future__ import annotations

from difflib import get_close_matches
from functools import cache
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from google.protobuf.descriptor import Descriptor, FieldDescriptor

# By difflib's measure, `val` and `value` are this similar.
_MIN_SIMILARITY: Final = 0.75
# Comparing names is slow, so these two bound the time that one request can take.
_MAX_UNKNOWN_NAMES: Final = 100
_MAX_NAME_LENGTH: Final = 64  # a longer name resembles no known one


def find_misspelling(request: dict[str, Any], descriptor: Descriptor) -> str | None:
    """Returns the error text for a misspelt field, or None. `request` must be valid for the message type."""
    lookalikes: dict[tuple[Descriptor, str], FieldDescriptor | None] = {}
    objects = [(request, descriptor)]
    while objects:
        given, kind = objects.pop()
        known = _fields_of(kind)
        for name, value in given.items():
            if not value:  # it means the same as a missing field
                continue
            if name in known:
                if (inner := known[name]) is not None:
                    objects += [(item, inner) for item in value] if type(value) is list else [(value, inner)]
                continue
            if kind.name == "PutRequest" and name.lower() == "ttl" and _would_never_expire(given, value):
                return f'PutRequest has no field "{name}": grant a lease, and give its ID in "lease"'
            if (kind, name) not in lookalikes:
                if len(lookalikes) == _MAX_UNKNOWN_NAMES:
                    return f"the request has more than {_MAX_UNKNOWN_NAMES} unknown fields: leave them out"
                lookalikes[kind, name] = _lookalike(name, kind)
            meant = lookalikes[kind, name]
            if meant is None and kind.name == "TxnRequest" and _holds_comparisons(value):
                meant = kind.fields_by_name["compare"]
            if meant is not None and not _is_given(meant, value, given):
                return f'{kind.name} has no field "{name}": write "{meant.name}", or leave it out'
    return None


def _would_never_expire(put: dict[str, Any], ttl: Any) -> bool:
    """Whether a put asks for a TTL, but names no lease. JSON often has its 64-bit numbers as text."""
    return ttl != "0" and (put.get("lease") or "0") == "0"


def _lookalike(name: str, descriptor: Descriptor) -> FieldDescriptor | None:
    """Returns the known field that an unknown name resembles, or None."""
    # A client may send the response of a campaign back to resign, and its `header` resembles `leader`.
    # Perl's Net::Etcd offers `prev_key` for a watch, so its users cannot write `prev_kv` instead.
    is_perls_option = name == "prev_key" and descriptor.name == "WatchCreateRequest"
    if name == "header" or is_perls_option or len(name) > _MAX_NAME_LENGTH:
        return None
    fields = {_letters(field.name): field for field in descriptor.fields}
    matches = get_close_matches(_letters(name), fields, n=1, cutoff=_MIN_SIMILARITY)
    return fields[matches[0]] if matches else None


def _holds_comparisons(value: Any) -> bool:
    """Whether a value is a comparison, or a list with one. A transaction's operations have no field `key`."""
    items = value if type(value) is list else [value]
    return any(type(item) is dict and "key" in item for item in items)


def _is_given(field: FieldDescriptor, value: Any, given: dict[str, Any]) -> bool:
    """Whether the object has this value under the field's right name too, so that nothing is lost."""
    return value in (given.get(field.name), given.get(field.json_name))


def _letters(name: str) -> str:
    return name.lower().replace("_", "").replace("-", "")


@cache
def _fields_of(descriptor: Descriptor) -> dict[str, Descriptor | None]:
    """Returns both spellings of each field's name, with the field's message type if it has one."""
    return {name: field.message_type for field in descriptor.fields for name in (field.name, field.json_name)}
