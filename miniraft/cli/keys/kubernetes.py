"""Reads what Kubernetes stores in etcd, without its schemas. Does no I/O.

A built-in object is `k8s\\0` and a protobuf envelope, a custom resource is JSON or CBOR. All have the same
metadata, so its fields are known by name; the others are known by their numbers. Texts stay bytes, and are
not trusted.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from miniraft.cli.keys import cbor
from miniraft.common.wire import read_fields

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

ROOT: Final = b"/registry/"  # the API server's --etcd-prefix, by default
OPENSHIFT_ROOTS: Final = (b"/kubernetes.io/", b"/openshift.io/")
MAGIC: Final = b"k8s\0"
_RESOURCE: Final = re.compile(rb"(?:(?:services|[^/.]*\.[^/]*)/)?[^/]+/")
_ENCRYPTED: Final = re.compile(rb"k8s:enc:([\w-]{1,20}):v\d:([^:]{1,100}):")
_METADATA: Final = {
    1: "name",
    2: "generateName",
    3: "namespace",
    4: "selfLink",
    5: "uid",
    6: "resourceVersion",
    7: "generation",
    8: "creationTimestamp",
    9: "deletionTimestamp",
    10: "deletionGracePeriodSeconds",
    11: "labels",
    12: "annotations",
    13: "ownerReferences",
    14: "finalizers",
    17: "managedFields",
}
_MAX_DEPTH: Final = 24
_LAST_SECOND: Final = 253_402_300_799  # of the year 9999


class Object(NamedTuple):
    """A stored object."""

    api_version: bytes
    kind: bytes
    namespace: bytes  # empty if its kind has none
    name: bytes
    labels: dict[bytes, bytes]
    is_terminating: bool  # its deletion has begun, and Kubernetes will complete it

    @property
    def is_secret(self) -> bool:
        """Whether it is a Secret."""
        return self.kind == b"Secret"


class Encrypted(NamedTuple):
    """A value that only an API server can read."""

    provider: bytes  # such as aescbc or kms
    key_name: bytes


# Keys ---------------------------------------------------------------------------------------
def namespace_of(key: bytes, root: bytes = ROOT) -> bytes:
    """Returns the namespace that a key belongs to, or is; empty if there is none.

    Keys are `RESOURCE/NAMESPACE/NAME` below the root. RESOURCE has two parts for Services, and for what
    belongs to an API group with a dot in its name. The value would not do: it may be encrypted.
    """
    if not key.startswith(root):
        return b""
    first, *rest = key[len(root) :].split(b"/")
    if first == b"namespaces" and len(rest) == 1:
        return rest[0]
    if first == b"services" or b"." in first:
        rest = rest[1:]
    return rest[0] if len(rest) == 2 else b""


def resource_of(key: bytes, roots: Iterable[bytes] = (ROOT,)) -> bytes:
    """Returns the prefix that a key shares with all keys of its resource, such as `/registry/pods/`.

    Empty for a key outside `roots`.
    """
    for root in roots:
        if key.startswith(root) and (match := _RESOURCE.match(key, len(root))):
            return key[: match.end()]
    return b""


def namespace_key(name: bytes, root: bytes = ROOT) -> bytes:
    """Returns the key of a Namespace object."""
    return root + b"namespaces/" + name


# Values -------------------------------------------------------------------------------------
def read_encrypted(value: bytes) -> Encrypted | None:
    """Returns how a value was encrypted at rest, or None."""
    match = _ENCRYPTED.match(value)
    return Encrypted(*match.groups()) if match else None


def read_object(value: bytes) -> Object | None:
    """Returns the object in a value, or None if it has none."""
    if value.startswith(MAGIC):
        envelope = _embedded(value[len(MAGIC) :])
        kind, metadata = _embedded(envelope.get(1, b"")), _embedded(envelope.get(2, b"")).get(1, b"")
        if not kind.get(2):
            return None
        known = _embedded(metadata)
        entries = (_embedded(entry) for number, entry in _fields(metadata) if number == 11)
        labels = {entry.get(1, b""): entry.get(2, b"") for entry in entries}
        return Object(kind.get(1, b""), kind[2], known.get(3, b""), known.get(1, b""), labels, 9 in known)
    document = read_json(value) if b"apiVersion" in value else None
    if not (isinstance(document, dict) and isinstance(found := document.get("metadata"), dict)):
        return None
    texts = (document.get("apiVersion"), document.get("kind"), found.get("namespace", ""), found.get("name"))
    if not all(isinstance(text, str) for text in texts):
        return None
    api_version, kind_name, namespace, name = map(encode, texts)
    given = found["labels"] if isinstance(found.get("labels"), dict) else {}
    labels = {encode(label): encode(text) for label, text in given.items()}
    return Object(api_version, kind_name, namespace, name, labels, bool(found.get("deletionTimestamp")))


def read_json(value: bytes) -> dict[str, Any] | list[Any] | None:
    """Parses a value as JSON text or as CBOR. Returns None unless it is an object or an array."""
    is_cbor = value.startswith(cbor.MAGIC)
    if not is_cbor and value.lstrip()[:1] not in (b"{", b"["):
        return None
    try:
        document = cbor.read(value) if is_cbor else json.loads(value.decode())
    except (ValueError, RecursionError):
        return None
    return document if isinstance(document, dict | list) else None


def encode(text: object) -> bytes:
    """Encodes a text of a JSON document, which may have lone surrogates."""
    return str(text).encode("utf-8", "surrogatepass")


def read_document(value: bytes, *, is_shallow: bool = False) -> Any:
    """Returns the fields of a protobuf object or of JSON as nested dicts and lists, or None.

    `is_shallow` reads only the names in maps, such as a Secret's data, and leaves their values as they are.
    """
    if not value.startswith(MAGIC):
        return read_json(value)
    fields = read_fields(_embedded(value[len(MAGIC) :]).get(2, b""))
    if not fields:
        return None
    rest = [(str(number), field) for number, field in fields if number != 1]
    metadata = next((field for number, field in fields if number == 1 and isinstance(field, bytes)), b"")
    return {"metadata": _metadata(metadata)} | _message(rest, 1 if is_shallow else _MAX_DEPTH, is_object=True)


def _metadata(encoded: bytes) -> dict[str, Any]:
    document: dict[str, Any] = {}
    for number, field in read_fields(encoded) or ():
        name = _METADATA.get(number, str(number))
        if isinstance(field, int):
            document[name] = field
        elif name in ("labels", "annotations"):
            entry = _embedded(field)
            document.setdefault(name, {})[entry.get(1, b"").decode(errors="replace")] = entry.get(2, b"")
        elif name.endswith("Timestamp"):
            document[name] = _time(field)
        elif name in ("ownerReferences", "finalizers"):
            document.setdefault(name, []).append(_guess(field, 1))
        elif field:
            document[name] = field
    return document


def _time(encoded: bytes) -> Any:
    from datetime import UTC, datetime

    seconds = dict(read_fields(encoded) or ()).get(1)
    if not isinstance(seconds, int) or seconds > _LAST_SECOND:
        return encoded
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _message(fields: list[tuple[str, int | bytes]], depth: int, *, is_object: bool = False) -> dict[str, Any]:
    """Returns the fields of a protobuf message as a dict by field number, decoding nested messages.

    Empty texts and messages are left out, because Kubernetes writes them for every field that is not set. It
    decodes `depth` levels. `is_object`: the message is a whole Kubernetes object.
    """
    repeated: dict[str, list[Any]] = {}
    for number, field in fields:
        guessed = field if isinstance(field, int) else _guess(field, depth)
        if guessed not in (b"", {}):
            repeated.setdefault(number, []).append(guessed)
    return {number: _collection(items, only_maps=is_object) for number, items in repeated.items()}


def _collection(items: list[Any], *, only_maps: bool) -> Any:
    """Returns the items of a repeated field as a dict, keyed by the text in each item's first field.

    That suits map entries and, unless `only_maps`, messages such as containers. Otherwise it returns the
    list, or its only item.
    """
    unnamed = items[0] if len(items) == 1 else items
    named: dict[str, Any] = {}
    for item in items:
        name = item.get("1") if isinstance(item, dict) else None
        if not (isinstance(name, bytes) and is_text(name)) or name.decode() in named:
            return unnamed
        rest = {number: field for number, field in item.items() if number != "1"}
        named[name.decode()] = rest.get("2", b"") if rest.keys() <= {"2"} else rest
    is_map = all(isinstance(value, bytes) for value in named.values())
    return named if any(named.values()) and (is_map or not only_maps) else unnamed


def _guess(encoded: bytes, depth: int) -> Any:
    """Decodes a field of unknown type: as a dict if it looks like a nested message, else unchanged."""
    if depth <= 0 or (not encoded.startswith(b"\n") and is_text(encoded)):  # \n is also the tag of field 1
        return encoded
    fields = read_fields(encoded)
    return _message([(str(number), field) for number, field in fields], depth - 1) if fields else encoded


def is_text(value: bytes) -> bool:
    """Returns whether a value is UTF-8 without control characters, other than tabs and line ends."""
    try:
        return not re.search(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]", value.decode())
    except UnicodeDecodeError:
        return False


def _fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    return ((number, field) for number, field in read_fields(message) or () if isinstance(field, bytes))


def _embedded(message: bytes) -> dict[int, bytes]:
    return dict(_fields(message))
