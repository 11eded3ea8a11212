"""Shows stored values to a person: in a few words, and as the difference between two. Does no I/O.

Whatever a key or value contains, the results are printable lines. Values of Secrets are hidden by default.

`--diff` shows field names for metadata and for custom resources, in JSON or CBOR. It shows other fields by
their protobuf numbers: `2.3.2.2.nginx.2: "nginx:1.26"` is a container's image. `managedFields` is left out.
"""

from __future__ import annotations

import json
from difflib import SequenceMatcher
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from miniraft.cli.keys import kubernetes
from miniraft.common.gotext import humanize_bytes, quote

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

HIDDEN: Final = "(hidden)"
_SECRETS: Final = tuple(root + b"secrets/" for root in (kubernetes.ROOT, *kubernetes.OPENSHIFT_ROOTS))
_SUMMARY_CHARACTERS: Final = 60
_MAX_PATH_CHARACTERS: Final = 300
_MAX_DEPTH: Final = 100
_MAX_COMPARISONS: Final = 1_000_000  # difflib's time grows with the product of the two lengths
_CONTEXT_LINES: Final = 2
_BINARY_LINE_BYTES: Final = 32


def word(text: bytes) -> str:
    """Returns a key or a name as it is if it is one printable word, and else in quotes, with Go's escapes."""
    quoted = quote(text)
    return quoted if not text or " " in quoted or "\\" in quoted else quoted[1:-1]


def is_secret(key: bytes, value: bytes) -> bool:
    """Returns whether a value is, or by its key should be, a Secret of Kubernetes that is not encrypted."""
    if kubernetes.read_encrypted(value):
        return False
    found = kubernetes.read_object(value)
    return key.startswith(_SECRETS) or (found is not None and found.is_secret)


def summary(key: bytes, value: bytes, *, show_secrets: bool = False) -> str:
    """Says in a few words what a value is. A Kubernetes Secret stays hidden unless `show_secrets`."""
    if encrypted := kubernetes.read_encrypted(value):
        return f"encrypted by {word(encrypted.provider)} with key {word(encrypted.key_name)}"
    if found := kubernetes.read_object(value):
        name = b"/".join(filter(None, (found.namespace, found.name)))
        labels = ",".join(f"{word(label)}={word(text)}" for label, text in found.labels.items())
        state = "Terminating" if found.is_terminating else ""
        parts = (word(found.kind), word(name), labels and f"[{labels}]", state)
        return " ".join(filter(None, parts))
    if not show_secrets and is_secret(key, value):
        return HIDDEN
    text = value[: 4 * _SUMMARY_CHARACTERS].decode("utf-8", "surrogateescape")[:_SUMMARY_CHARACTERS]
    beginning = text.encode("utf-8", "surrogateescape")
    shown = text if text[:1] in ("{", "[") and text.isprintable() else quote(beginning)
    return shown if beginning == value else f"{shown}... ({humanize_bytes(len(value))})"


def difference(key: bytes, old: bytes | None, new: bytes | None, *, show_secrets: bool = False) -> list[str]:
    """Returns what changed, as lines that begin with `-`, `+` or a space. None: the key does not exist.

    Text is compared by lines, JSON and the objects of Kubernetes by fields.
    """
    if old == new:
        return []
    hides = not show_secrets and any(value is not None and is_secret(key, value) for value in (old, new))
    before, after = ([] if value is None else _lines(value, hides=hides) for value in (old, new))
    if before == after:
        return ["  (only spacing, encoding or managedFields)"]
    if (old is None or new is None) and (old or new or b"").startswith(kubernetes.MAGIC):
        # Most numbers that are not set are stored as 0.
        before, after = ([line for line in lines if line.text != "0"] for lines in (before, after))
    return list(_compare(before, after))


class _Line(NamedTuple):
    """One line of a diff: a field with its path, or a line of text with an empty path.

    `hidden` is a secret value, which is compared but not shown.
    """

    path: str
    text: str
    hidden: bytes = b""

    def __str__(self) -> str:
        return f"{self.path}: {self.text}" if self.path else self.text


def _lines(value: bytes, *, hides: bool) -> list[_Line]:
    if kubernetes.read_encrypted(value):
        return [_Line("", f"({summary(b'', value)})", value)]
    document = kubernetes.read_document(value, is_shallow=hides)
    found = kubernetes.read_object(value)
    if hides and not found:
        return [_Line("", HIDDEN, value)]
    if found and document:
        document["metadata"].pop("managedFields", None)  # repeats the names of all fields, at every change
    if document:
        return list(_flatten(document, "", hides=hides))
    try:
        value.decode()
    except UnicodeDecodeError:
        starts = range(0, len(value), _BINARY_LINE_BYTES)
        return [_Line("", quote(value[start : start + _BINARY_LINE_BYTES])) for start in starts]
    return [_Line("", text) for text in _text_lines(value)]


def _text_lines(value: bytes) -> Iterator[str]:
    for line in value.removesuffix(b"\n").split(b"\n"):
        text = line.decode("utf-8", "surrogateescape")
        yield text if text.isprintable() and not text.startswith('"') else quote(line)


def _flatten(item: Any, path: str, *, hides: bool, depth: int = 0) -> Iterator[_Line]:
    if item and isinstance(item, dict | list) and depth < _MAX_DEPTH:
        for step, inner in _steps(item):
            inner_path = (path + step).removeprefix(".")[:_MAX_PATH_CHARACTERS]
            yield from _flatten(inner, inner_path, hides=hides, depth=depth + 1)
    elif item and isinstance(item, dict | list):
        yield _Line(path, "(nested too deeply to show)")
    # `kubectl apply` copies a Secret's values into an annotation.
    elif hides and (not path.startswith(("metadata.", "kind", "apiVersion")) or ".annotations" in path):
        yield _Line(path, HIDDEN, kubernetes.encode(item))
    elif isinstance(item, bytes | str):
        text = item if isinstance(item, bytes) else kubernetes.encode(item)
        if b"\n" in text.rstrip(b"\n") and kubernetes.is_text(text):
            yield from (_Line(path, f"| {line}") for line in _text_lines(text))
        else:
            yield _Line(path, quote(text))
    else:
        yield _Line(path, json.dumps(item))


def _steps(item: dict[str, Any] | list[Any]) -> Iterator[tuple[str, Any]]:
    """Yields the path segment and value of each item in a dict or list.

    List items are labelled by their `name` if all have one, so that an insertion is one difference.
    """
    if isinstance(item, dict):
        for name, inner in item.items():
            shown = word(kubernetes.encode(name))
            yield (f"[{shown}]" if "." in shown else f".{shown}"), inner
        return
    names = [inner.get("name") if isinstance(inner, dict) else None for inner in item]
    is_named = all(isinstance(name, str) for name in names) and len(set(names)) == len(names)
    for index, inner in enumerate(item):
        yield f"[{word(kubernetes.encode(names[index])) if is_named else index}]", inner


def _compare(before: Sequence[_Line], after: Sequence[_Line]) -> Iterator[str]:
    """Yields the diff of two lists of lines.

    Text gets context lines; a field needs none, as it has its path.
    """
    same = next((n for n, (a, b) in enumerate(zip(before, after, strict=False)) if a != b), None)
    skipped = max((min(len(before), len(after)) if same is None else same) - _CONTEXT_LINES, 0)
    before, after = before[skipped:], after[skipped:]
    if len(before) * len(after) > _MAX_COMPARISONS:
        in_before, in_after = set(before), set(after)
        removed = [f"- {line}" for line in before if line not in in_after]
        added = [f"+ {line}" for line in after if line not in in_before]
        yield from removed + added or ["  (only the order or the number of equal lines)"]
        return
    groups = SequenceMatcher(None, before, after).get_grouped_opcodes(_CONTEXT_LINES)
    for number, group in enumerate(groups):
        if number and not before[group[0][1]].path:
            yield "  ..."
        for action, old_start, old_end, new_start, new_end in group:
            if action == "equal":
                yield from (f"  {line}" for line in before[old_start:old_end] if not line.path)
            else:
                yield from (f"- {line}" for line in before[old_start:old_end])
                yield from (f"+ {line}" for line in after[new_start:new_end])
