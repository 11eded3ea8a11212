"""Reads YAML as the Go libraries of etcd and Kubernetes do.

libyaml parses it, because Go's parser is a port of libyaml: both accept tabs where PyYAML's own parser does
not. The types of plain values follow Go's rules, in which `1e3` is a number and a date is text.
"""

from __future__ import annotations

import contextlib
import re
from typing import TYPE_CHECKING, Any, NamedTuple

import yaml

from miniraft.common.gotext import parse_int, parse_uint
from miniraft.server.config.checks import ConfigError, read_file

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    from miniraft.server.config.checks import Warnings

_TAG = "tag:yaml.org,2002:"
_FLOAT = re.compile(r"[-+]?(\.\d+|\d+(\.\d*)?)([eE][-+]?\d+)?", re.ASCII)
_MISTAKES = (
    (r" *\t\s*[\w-]", "indent with spaces instead of a tab"),
    (r"[^#]*\xa0", "replace the no-break space with a space"),
    (r"\s*//", "start the comment with #"),
    (r"\s*```", "remove the ```"),
)
_BOOLEANS = {
    spelling: value
    for value, words in ((True, "y yes true on"), (False, "n no false off"))
    for word in words.split()
    for spelling in (word, word.title(), word.upper())
}


class YamlError(Exception):
    """A text cannot be read as YAML. `line` is 0 if the problem is in no single line."""

    def __init__(self, problem: str, advice: str, line: int = 0) -> None:
        super().__init__(problem)
        self.problem = problem
        self.advice = advice
        self.line = line


class Setting(NamedTuple):
    """A key that has a value."""

    keys: tuple[str, ...]  # outermost first, in lower case: Go ignores the case
    line: int
    value: Any  # bool, int, float, str, a list of str, or a dict
    as_written: Any  # the same, but a number or boolean as text
    is_quoted: bool
    unread_because: str = ""  # why etcd does not read it, if that is so


class _Composer(yaml.composer.Composer, yaml.resolver.BaseResolver):
    """Builds nodes from the events of a parser; in Python, because deep nesting would crash the one in C."""

    def __init__(self, content: bytes) -> None:
        yaml.composer.Composer.__init__(self)
        yaml.resolver.BaseResolver.__init__(self)
        parser: Any = yaml.CBaseLoader(content)
        self.check_event = parser.check_event
        self.peek_event = parser.peek_event
        self.get_event = parser.get_event

    def compose_node(self, parent: Any, index: Any) -> Any:
        if not self.check_event(yaml.AliasEvent):
            self.anchors.pop(self.peek_event().anchor, None)  # Go lets an anchor be defined again
        return super().compose_node(parent, index)

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        if kind is not yaml.ScalarNode or not implicit[0]:
            return super().resolve(kind, value, implicit)  # type: ignore[no-untyped-call, unused-ignore]
        if value in ("", "~", "null", "Null", "NULL"):
            return f"{_TAG}null"
        return f"{_TAG}merge" if value == "<<" else f"{_TAG}plain"


def read_settings(path: str, groups: Collection[tuple[str, ...]], warnings: Warnings) -> list[Setting]:
    """Returns the settings of a YAML file, also those that etcd does not read. Raises ConfigError.

    `groups` are the key paths whose values hold nested settings.
    """
    content = read_file("config-file", path)
    try:
        with _explaining_errors(content):
            composer = _Composer(content)
            root = composer.get_node() if composer.check_node() else None
            if root is None or _is_null(root):
                warnings.add(
                    "the configuration file is empty, so all settings have their defaults", path=path
                )
                return []
            if not isinstance(root, yaml.MappingNode):
                raise ConfigError(f"{path} holds no settings", "write YAML, one `key: value` per line")
            later: list[Setting] = []
            with contextlib.suppress(yaml.YAMLError):  # etcd does not read beyond the first document
                while (document := composer.get_node()) is not None:
                    if not _is_null(document):
                        fix = f"remove the --- on or before line {document.start_mark.line + 1}"
                        warnings.add("only the first YAML document has an effect", path=path, fix=fix)
                        later += _unread(document, (), groups, "it is not in the first YAML document")
            return [*_settings(root, (), groups, path, warnings), *later]
    except YamlError as error:
        where = f"line {error.line}: " if error.line else ""
        raise ConfigError(
            f"error converting YAML to JSON: yaml: {where}{error.problem}", f"correct {path}: {error.advice}"
        ) from None


def read_document(content: bytes, max_characters: int) -> Any:
    """Returns the first document as JSON's types, with keys as written; None if there is none.

    Raises YamlError, also if aliases expand it to more than `max_characters`.
    """
    mappings = _Mappings()
    characters = 0

    def convert(node: yaml.Node) -> Any:
        nonlocal characters
        characters += 1 + len(node.value)
        if isinstance(node, yaml.MappingNode):
            entries = mappings.entries(node)
            characters += sum(map(len, entries))
        if characters > max_characters:
            raise YamlError("its aliases expand to too much text", "write the values out")
        if isinstance(node, yaml.MappingNode):
            return {name: convert(value) for name, (_, value) in entries.items()}
        if isinstance(node, yaml.SequenceNode):
            return [convert(item) for item in node.value]
        return None if _is_null(node) else _value(node)

    with _explaining_errors(content):
        composer = _Composer(content)
        root = composer.get_node() if composer.check_node() else None
        return None if root is None else convert(root)


@contextlib.contextmanager
def _explaining_errors(content: bytes) -> Iterator[None]:
    """Turns the errors of reading `content` into a YamlError."""
    try:
        yield
    except yaml.reader.ReaderError as error:
        line = content.count(b"\n", 0, error.position) + 1
        raise YamlError(error.reason, "save it as UTF-8 text", line) from None
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise YamlError(str(error.problem), _likely_mistake(content, line), line) from None
    except RecursionError:
        raise YamlError("nested too deeply", "write `key: value`") from None


def _likely_mistake(content: bytes, error_line: int) -> str:
    """Returns advice for a syntax error, by searching the lines up to it for tabs and pasting mistakes.

    The parser may report such a mistake only some lines later.
    """
    lines = content.decode(errors="replace").split("\n")[:error_line]
    for number, line in reversed(list(enumerate(lines, 1))):
        for pattern, fix in _MISTAKES:
            if re.match(pattern, line):
                return f"in line {number}, {fix}"
    return "write `key: value`, and indent the keys of a group alike"


def _settings(
    group: yaml.MappingNode,
    outer: tuple[str, ...],
    groups: Collection[tuple[str, ...]],
    path: str,
    warnings: Warnings,
) -> Iterator[Setting]:
    replaced: list[Setting] = []

    def on_repeat(name: str, line: int, earlier: yaml.Node) -> None:
        warnings.add("repeated key: only the last has an effect", path=path, key=name, line=line)
        replaced.extend(_unread(earlier, (*outer, name), groups, f"line {line} repeats {name}"))

    for name, (line, node) in _Mappings(str.lower, on_repeat).entries(group).items():
        keys = (*outer, name)
        if _is_null(node):
            continue
        if keys not in groups:
            yield Setting(keys, line, _value(node), _as_written(node), node.tag == f"{_TAG}str")
        elif isinstance(node, yaml.MappingNode):
            yield from _settings(node, keys, groups, path, warnings)
        else:
            raise ConfigError(
                f"{path}, line {line}: {'.'.join(keys)} is a group of keys, not a value",
                f"indent the keys below {name}:",
            )
    yield from replaced


def _unread(
    node: yaml.Node, keys: tuple[str, ...], groups: Collection[tuple[str, ...]], reason: str
) -> Iterator[Setting]:
    """Yields the settings in a part of the file that etcd does not read, where no mistake is an error."""
    if keys and keys not in groups:
        if not _is_null(node):
            yield Setting(keys, node.start_mark.line + 1, _value(node), _as_written(node), False, reason)
        return
    with contextlib.suppress(yaml.YAMLError):
        for name, (_, inner) in _Mappings(str.lower).entries(node).items():
            yield from _unread(inner, (*keys, name), groups, reason)


_Entries = dict[str, tuple[int, yaml.Node]]  # key -> its line and value


class _Mappings:
    """Reads each mapping only once, however many aliases it has.

    `name_of` normalises a key. `on_repeat` gets the name and line of a repeated key, and its earlier value.
    """

    def __init__(
        self,
        name_of: Callable[[str], str] = str,
        on_repeat: Callable[[str, int, yaml.Node], None] | None = None,
    ) -> None:
        self._name_of = name_of
        self._on_repeat = on_repeat
        self._known: dict[int, _Entries] = {}

    def entries(self, group: yaml.Node) -> _Entries:
        """Returns the line and value of each key of a mapping, including the keys merged by `<<`."""
        if id(group) in self._known:
            return self._known[id(group)]
        if not isinstance(group, yaml.MappingNode):
            raise yaml.MarkedYAMLError(problem="<< needs a group of keys", problem_mark=group.start_mark)
        own: _Entries = {}
        merged: _Entries = {}
        for key, node in group.value:
            if key.tag == f"{_TAG}merge":
                for source in node.value if isinstance(node, yaml.SequenceNode) else [node]:
                    merged = self.entries(source) | merged
                continue
            if not isinstance(key, yaml.ScalarNode):
                raise yaml.MarkedYAMLError(problem="a key must be text", problem_mark=key.start_mark)
            name = self._name_of(key.value)
            line = key.start_mark.line + 1
            if name in own and self._on_repeat:
                self._on_repeat(name, line, own[name][1])
            own[name] = line, node
        self._known[id(group)] = merged | own
        return self._known[id(group)]


def _is_null(node: yaml.Node) -> bool:
    return node.tag == f"{_TAG}null"


def _as_written(node: yaml.Node) -> Any:
    if isinstance(node, yaml.SequenceNode):
        items = (item for item in node.value if not _is_null(item))
        return [item.value if isinstance(item, yaml.ScalarNode) else {} for item in items]
    return node.value if isinstance(node, yaml.ScalarNode) else {}


def _value(node: yaml.Node) -> Any:
    written = _as_written(node)
    if not isinstance(written, str) or node.tag == f"{_TAG}str":
        return written
    if written in _BOOLEANS:
        return _BOOLEANS[written]
    digits = written.replace("_", "")
    for parse in (parse_int, parse_uint):
        with contextlib.suppress(ValueError):
            return parse(digits, 0)
    if not _FLOAT.fullmatch(digits):
        return written
    number = float(digits)
    return int(number) if number.is_integer() else number
