"""Converts keys, values and sizes to JSON fields of bounded size for the web UI. Does no I/O.

A key is `{id, name}`. The id is the key in hexadecimal, which the web UI sends back; null if it is too long.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from miniraft.cli.keys import kubernetes, values
from miniraft.tools.du.totals import DIRECT, FURTHER, MAX_GROUPS, sum_of

if TYPE_CHECKING:
    from miniraft.client import KeyValue
    from miniraft.tools.du.totals import Usage

Fields = dict[str, Any]

MAX_KEY_BYTES = 8192
MAX_NAME_BYTES = 512
MAX_CHARACTERS = 64 << 10  # of a value or a difference
MAX_LINES = 2000
MAX_SHOWN_GROUPS = 40


def named(key: bytes, folder: bytes = b"") -> Fields:
    """Returns `{id, name}` for a key or prefix, with the name relative to `folder`."""
    rest = key[len(folder) :]
    name = values.word(rest[:MAX_NAME_BYTES])
    if len(rest) > MAX_NAME_BYTES:
        name += "…"
    return {"id": key.hex() if len(key) <= MAX_KEY_BYTES else None, "name": name}


def path(key: bytes) -> list[Fields]:
    """Returns the breadcrumbs of a key or prefix: `{id, name}` of each folder above it, and of itself."""
    ends = [place + 1 for place, byte in enumerate(key[:MAX_NAME_BYTES]) if byte == ord("/")]
    starts = [0, *ends]
    parts = [named(key[:end], key[:start]) for start, end in zip(starts, ends, strict=False)]
    if len(key) > starts[-1]:
        parts.append(named(key, key[: starts[-1]]))
    return parts


def version(pair: KeyValue) -> Fields:
    """Returns a key's modification revision, version and lease, without its value."""
    lease = f"{pair.lease:016x}" if pair.lease else ""
    return {"revision": pair.mod_revision, "version": pair.version, "lease": lease}


def row(pair: KeyValue, folder: bytes, *, with_value: bool) -> Fields:
    """Returns a key's row in the table of a folder: name, version, size, and `with_value` a summary."""
    fields = (
        named(pair.key, b"" if pair.key == folder else folder) | version(pair) | {"bytes": len(pair.value)}
    )
    return fields | brief(pair.key, pair.value) if with_value else fields


def brief(key: bytes, data: bytes) -> Fields:
    """Returns the field `value` with a short summary of a value. Secrets stay hidden."""
    return {"value": values.summary(key, data)[:MAX_NAME_BYTES]}


def value(pair: KeyValue, before: KeyValue | None) -> Fields:
    """Returns a value, and how it differs from the one before, if that is known. Secrets stay hidden."""
    key, data = pair.key, pair.value
    is_secret = values.is_secret(key, data)
    is_described = is_secret or kubernetes.read_encrypted(data) or kubernetes.read_object(data)
    if is_described or not kubernetes.is_text(data):
        lines = [line.removeprefix("+ ") for line in values.difference(key, None, data)]
    else:
        lines = data.decode().split("\n")
    return version(pair) | {
        "bytes": len(data),
        "summary": values.summary(key, data) if is_described else "",
        "isSecret": is_secret,
        "isProtobuf": data.startswith(kubernetes.MAGIC),
        "value": _bounded(lines),
        "difference": before and _bounded(values.difference(key, before.value, data)),
    }


def _bounded(lines: list[str]) -> Fields:
    text = "\n".join(lines[:MAX_LINES])
    return {"text": text[:MAX_CHARACTERS], "isCut": len(lines) > MAX_LINES or len(text) > MAX_CHARACTERS}


def usage_fields(usage: Usage) -> Fields:
    """Converts a `du` survey to JSON fields: sizes by group, and the largest and most rewritten keys.

    A group has an id if it is a folder that the user can open.
    """
    groups = usage.by_size()
    rows = [_group(name, usage.base) | asdict(group) for name, group in groups[:MAX_SHOWN_GROUPS]]
    if rest := [group for _, group in groups[MAX_SHOWN_GROUPS:]]:
        rows.append({"id": None, "name": f"{len(rest):,} more"} | asdict(sum_of(rest)))
    parts = usage.file_parts()
    if usage.exceeds_file:  # its size is unknown, not 0
        del parts["other"]
    return {
        "revision": usage.revision,
        "isExact": usage.is_exact,
        "total": asdict(usage.total()),
        "groups": rows,
        "largest": [named(key) | {"bytes": size_bytes} for size_bytes, key in usage.largest()],
        "rewritten": [
            named(rewritten.key) | {"revisions": rewritten.revisions} for rewritten in usage.most_rewritten()
        ],
        "file": parts,
    }


def _group(name: bytes, base: bytes) -> Fields:
    if name == FURTHER:
        return {"id": None, "name": f"all after the first {MAX_GROUPS:,}"}
    if name == base + DIRECT:
        return {"id": None, "name": "keys directly here"}
    return named(name, base) | ({"id": None} if name.endswith(DIRECT) else {})
