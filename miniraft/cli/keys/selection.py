"""What `history` and `revert` share: the keys that a command line chooses, and how they are shown."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.cli.console import to_bytes, to_text
from miniraft.cli.failure import CommandError, ExitCode, bad_arguments
from miniraft.cli.flags import PREFIX, TEXT, Flag, switch
from miniraft.cli.keys import kubernetes, values
from miniraft.cli.keys.roots import find_roots
from miniraft.client import Keys, key, prefix
from miniraft.common.progress import AtIntervals

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from miniraft.cli.invocation import Invocation
    from miniraft.client import Client
    from miniraft.common.progress import OnProgress

SELECTING = (
    PREFIX,
    Flag("namespace", TEXT, "", "a namespace of Kubernetes and all that is in it, instead of <key>", "n"),
)
SHOWING = (
    switch("diff", "show what changes in the values: text by lines, JSON and Kubernetes objects by fields"),
    switch("show-secrets", "show the values of Kubernetes's Secrets too"),
)
_QUIET_SECONDS = 1.0  # work that takes no longer shows no progress


class Selection(NamedTuple):
    """The chosen keys. With a namespace, `name` is the root of Kubernetes's keys."""

    name: bytes
    is_prefix: bool
    namespace: bytes = b""
    further_roots: tuple[bytes, ...] = ()  # where other API servers keep objects of that namespace
    is_root_given: bool = False

    @property
    def keys(self) -> Keys:
        """The key range that covers all chosen keys."""
        if self.further_roots:
            roots = (self.name, *self.further_roots)
            return Keys(min(roots), max(prefix(root).end for root in roots))
        return prefix(self.name) if self.is_prefix else key(self.name)

    @property
    def where(self) -> Callable[[bytes], bool] | None:
        """A filter for the chosen keys within `keys`; None if all are chosen."""
        if not self.namespace:
            return None
        roots = (self.name, *self.further_roots)
        return lambda name: any(kubernetes.namespace_of(name, root) == self.namespace for root in roots)

    @property
    def namespace_key(self) -> bytes | None:
        """The key of the Namespace object."""
        return kubernetes.namespace_key(self.namespace, self.name) if self.namespace else None

    def words(self, command: str, *flags: str) -> list[str]:
        """Returns the words of a command line that runs `command` on the same keys."""
        name = [] if self.namespace and not self.is_root_given else [to_text(self.name)]
        choice = []
        if self.namespace:
            choice = ["--namespace", to_text(self.namespace)]
        elif self.is_prefix:
            choice = ["--prefix"]
        if self.name.startswith(b"-"):
            return [command, *choice, *flags, "--", *name]
        return [command, *name, *choice, *flags]

    def __str__(self) -> str:
        if self.namespace:
            return f"the namespace {values.word(self.namespace)}"
        if self.is_prefix:
            return f"the keys that begin with {values.word(self.name)}" if self.name else "all keys"
        return f"the key {values.word(self.name)}"


def select(call: Invocation) -> Selection:
    """Returns the keys that the command line's arguments and flags choose. Raises CommandError (exit 128)."""
    command = call.context.command.name
    if "namespace" in call.given:
        namespace = call.flags["namespace"]
        if not re.fullmatch(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?", namespace):
            raise bad_arguments(
                f"{values.word(to_bytes(namespace))} is not the name of a namespace",
                "A name has up to 63 small letters, digits and hyphens.",
            )
        if call.flags["prefix"] or len(call.arguments) > 1:
            raise bad_arguments(
                "--namespace chooses the keys itself",
                "Leave out --prefix. The only argument is the API server's --etcd-prefix.",
            )
        root = to_bytes(call.arguments[0]).rstrip(b"/") + b"/" if call.arguments else kubernetes.ROOT
        return Selection(root, True, to_bytes(namespace), is_root_given=bool(call.arguments))
    advice = f'For all keys: {command} "" --prefix. For Kubernetes: {command} --namespace <name>'
    (name,) = call.take(1, f"{command} needs one key, or one prefix with --prefix", advice)
    if not name and not call.flags["prefix"]:
        raise bad_arguments("the key is empty", advice)
    return Selection(to_bytes(name), call.flags["prefix"])


def with_roots(call: Invocation, selection: Selection, client: Client) -> Selection:
    """Returns a namespace's selection with the Kubernetes key prefixes that the cluster really uses.

    Any other selection is returned unchanged. Raises CommandError.
    """
    if not selection.namespace:
        return selection
    main, further = find_roots(client)
    if main[1:] and not selection.is_root_given:
        raise bad_arguments(
            f"this etcd holds {len(main)} Kubernetes clusters: {', '.join(map(values.word, main))}",
            "Give the prefix of the one that you mean, as the argument.",
        )
    root = main[0] if main and not selection.is_root_given else selection.name
    others = further if main == [root] else []  # with several clusters, it is unknown whose they are
    if root == kubernetes.OPENSHIFT_ROOTS[0]:  # even if the accident has left no key there
        others = sorted({*others, kubernetes.OPENSHIFT_ROOTS[1]})
    if others or root != selection.name:
        call.console.error_line(
            f"Kubernetes's keys are under {', '.join(map(values.word, (root, *others)))}."
        )
    if left_out := [values.word(prefix) for prefix in further if prefix not in (root, *others)]:
        call.console.error_line(f"Warning: the objects under {', '.join(left_out)} are left out.")
    return selection._replace(name=root, further_roots=tuple(others))


def wants_json(call: Invocation) -> bool:
    """Returns whether the output is JSON. Raises CommandError (exit 4) for a format other than simple."""
    if call.output.form not in ("simple", "json"):
        raise CommandError(
            f"{call.output.form} not supported as output format",
            ExitCode.BAD_FEATURE,
            ("Use simple or json.",),
        )
    return call.output.form == "json"


@contextmanager
def progress_if_long(call: Invocation, label: str) -> Iterator[OnProgress]:
    """Yields a function that shows progress, once the work has taken a second.

    It takes the work that is done, and the total.
    """
    with call.console.progress(label) as progress:
        yield AtIntervals(0, progress, _QUIET_SECONDS)


def counted(count: int, noun: str) -> str:
    """Returns "1 key" or "2 keys"."""
    return f"1 {noun}" if count == 1 else f"{count} {noun}s"


# JSON ---------------------------------------------------------------------------------------
def to_json(item: Any) -> str:
    """Encodes bytes as base64, as etcdctl does. The result is ASCII, so it is safe on a terminal."""
    return json.dumps(item, separators=(",", ":"), default=lambda value: b64encode(value).decode())


def write_json_list(call: Invocation, head: dict[str, Any], name: str, items: Iterable[Any]) -> None:
    """Writes an object whose last field is a list, an item on each line. The caller writes the `}`.

    `head` has the other fields, and `name` is the name of the list.
    """
    call.console.write(f'{to_json(head)[:-1]},"{name}":['.encode())
    for number, item in enumerate(items):
        separator = "," if number else ""
        call.console.write(f"{separator}\n{to_json(item)}".encode())
    call.console.write(b"\n]")


def key_fields(name: bytes) -> dict[str, Any]:
    """Returns the JSON fields for a key: its exact bytes, and a readable text."""
    return {"key": name, "key_text": _text(name)}


def value_fields(name: bytes, value: bytes, *, show_secrets: bool) -> dict[str, Any]:
    """Returns the JSON fields for a value: the value unless it is hidden, and its Kubernetes metadata."""
    is_hidden = not show_secrets and values.is_secret(name, value)
    fields: dict[str, Any] = {"hidden": True} if is_hidden else {"value": value}
    if encrypted := kubernetes.read_encrypted(value):
        fields["encrypted"] = {"provider": _text(encrypted.provider), "key_name": _text(encrypted.key_name)}
    if found := kubernetes.read_object(value):
        texts = {field: _text(text) for field, text in found._asdict().items() if isinstance(text, bytes)}
        labels = {_text(label): _text(text) for label, text in found.labels.items()}
        fields["object"] = texts | {"labels": labels, "terminating": found.is_terminating}
    return fields


def _text(value: bytes) -> str:
    return value.decode(errors="replace")
