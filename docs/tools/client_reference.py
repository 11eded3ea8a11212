"""Generates the reference of `miniraft.client` from its signatures, docstrings and comments on attributes."""

from __future__ import annotations

import inspect
import re
from typing import TYPE_CHECKING, Any, get_args

from docs.tools.reference import Undescribed, code, table
from miniraft import client
from miniraft.client.runtime.sync_or_async import Feed

if TYPE_CHECKING:
    from collections.abc import Iterator

# The last part of a module's name, and the section for what it defines
_SECTIONS = {
    "client": "Clients",
    "sync_or_async": "Clients",
    "keyspace": "Keys and transactions",
    "watch": "Watches and mirrors",
    "mirror": "Watches and mirrors",
    "lease": "Leases, locks and elections",
    "lock": "Leases, locks and elections",
    "listing": "Large ranges",
    "changes": "History and revert",
    "revert": "History and revert",
    "administration": "For operators",
    "connection": "For operators",
    "errors": "Errors",
}
_FIRST = ("Client", "EtcdError")  # in their sections
_LINE_LENGTH = 76  # fits the page without scrolling
_FIELD = re.compile(r"^    ([a-z]\w*): ([^=#\n]+?)(?: = .*?)?(?:  # (.*))?$", re.MULTILINE)
_ASSIGNED = re.compile(r"^        self\.([a-z]\w*): (.+?) = .*?(?:  # (.*))?$", re.MULTILINE)


def page() -> Iterator[str]:
    """All names of `miniraft.client`. Raises Undescribed."""
    yield "# Reference of the client\n"
    yield "All of these are imported from `miniraft.client`."
    yield "[The Python client](../programming/client.md) has recipes.\n"
    yield "With an `AsyncClient`, methods marked *waits* are awaited, and `with` and `for` take `async`."
    yield "`Mode` is `Sync` or `Async`, and `Text` is `bytes | str`.\n"
    sections: dict[str, list[str]] = {title: [] for title in _SECTIONS.values()}
    for name in sorted(client.__all__, key=lambda name: (name not in _FIRST, name)):
        sections[_SECTIONS[getattr(client, name).__module__.rpartition(".")[2]]].append(name)
    for title, names in sections.items():
        yield f"## {title}\n"
        for name in names:
            value = getattr(client, name)
            yield f"### {name} {{#{name}}}\n"
            if inspect.isclass(value):
                yield from _class(value)
            elif inspect.isfunction(value):
                yield from _function(name, value, inspect.get_annotations(value)["return"])
            else:
                yield _text(name, value)


def _class(kind: type) -> Iterator[str]:
    yield _text(kind.__name__, kind)
    if issubclass(kind, Exception):
        yield _with_links(f"A subclass of `{kind.__bases__[0].__name__}`.\n")
    if kind is client.AsyncClient:
        yield _with_links("It has the arguments and methods of `Client`.\n")
        return
    if kind is client.Client:
        yield from _function("Client", client.Client.__init__)
    bases = [base for base in kind.__mro__ if base.__module__.startswith("miniraft")]
    members: dict[str, Any] = {}
    for base in bases:
        members |= {
            name: attribute
            for name, attribute in vars(base).items()
            if name[0] != "_" and name not in members
        }
    rows = [row for base in ([kind] if issubclass(kind, Exception) else bases) for row in _attributes(base)]
    for name, member in members.items():
        if isinstance(member, property):
            result = inspect.get_annotations(member.fget)["return"] if member.fget else ""
            summary = (inspect.getdoc(member) or "").partition("\n")[0]
            rows.append((name, result, summary))
    if rows:
        cells = [(code(name), _type(result), _with_links(meaning)) for name, result, meaning in rows]
        yield from table(("Attribute", "Type", "Meaning"), cells)
    for name, member in members.items():
        is_long_property = isinstance(member, property) and "\n" in (inspect.getdoc(member) or "")
        if is_long_property or inspect.isroutine(member):
            yield from _member(kind, name, member)


def _attributes(kind: type) -> Iterator[tuple[str, str, str]]:
    """Yields the name, type and comment of each field, and of each that the constructor annotates."""
    source = inspect.getsource(kind).replace(kind.__doc__ or "\0", "")
    yield from _FIELD.findall(source)
    if inspect.isfunction(create := vars(kind).get("__init__")):
        fields = inspect.get_annotations(kind)
        yield from (row for row in _ASSIGNED.findall(inspect.getsource(create)) if row[0] not in fields)


def _member(kind: type, name: str, member: Any) -> Iterator[str]:
    path = f"{kind.__name__}.{name}"
    if isinstance(member, property):
        yield f"#### {path} {{#{path}}}\n"
        yield _text(path, member)
        return
    function = inspect.unwrap(getattr(kind, name))
    is_operation = not inspect.isfunction(member) and not isinstance(member, classmethod)
    waits = is_operation or inspect.iscoroutinefunction(function)
    yield f"#### {path}{' *waits*' if waits else ''} {{#{path}}}\n"
    result = inspect.get_annotations(function)["return"].replace("_Self", "Self")
    if is_operation:  # as a method, it is carried out
        result = result.removeprefix("Operation[").removesuffix("]")
    if issubclass(kind, Feed):
        item = get_args(vars(kind)["__orig_bases__"][0])[-1]
        result = result.replace("Item", item.__name__ if isinstance(item, type) else "Message")
    yield from _function(name, function, result)


def _function(name: str, function: Any, result: str = "") -> Iterator[str]:
    """Its signature and docstring."""
    signature = inspect.signature(function)
    parameters = [
        parameter.replace(annotation=_Source(parameter.annotation))
        for parameter in signature.parameters.values()
        if parameter.name != "self"
    ]
    arrow = f" -> {result}" if result else ""
    listed = str(inspect.Signature(parameters))
    if len(name + listed + arrow) > _LINE_LENGTH:
        lines = re.split(r", (?=\*|\w+: )", listed[1:-1])
        listed = "(\n" + "".join(f"    {line},\n" for line in lines) + ")"
    yield f"```python\n{name}{listed}{arrow}\n```\n"
    yield _text(name, function)


class _Source(str):
    """An annotation that a signature shows without quotes."""

    def __repr__(self) -> str:
        return str(self)


def _type(annotation: str) -> str:
    """Formats a type for a table cell, as a link if it is one of the client's."""
    name = annotation.partition("[")[0]
    if name in client.__all__:
        return f"[{code(annotation)}](#{name})"
    return f"<code>{annotation.replace('|', '&#124;')}</code>"


def _text(name: str, value: object) -> str:
    """Returns a docstring as Markdown; its indented blocks are Python."""
    if not (text := inspect.getdoc(value)):
        raise Undescribed(f"{name} is not described: give it a docstring")
    parts = [
        f"```python\n{inspect.cleandoc(chr(10) + part)}\n```"
        if part.startswith("    ")
        else _with_links(part)
        for part in text.split("\n\n")
    ]
    return "\n\n".join(parts) + "\n"


def _with_links(text: str) -> str:
    """Links the names of the client's classes, with or without backticks if they are errors."""

    def link(found: re.Match[str]) -> str:
        name = found[1] or found[2]
        return f"[`{name}`](#{name})" if name in client.__all__ else found[0]

    return re.sub(r"`([A-Z]\w+)`|`[^`]*`|\b(\w+Error)\b", link, text)
