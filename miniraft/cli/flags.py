"""Parses flags like etcdctl's flag library, Go's pflag.

`--name value`, `--name=value`, `-w value`, `-wvalue`, `-w=value`; flags and arguments in any order; `--` ends
the flags; a boolean flag takes a value only with `=`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.common.gotext import (
    format_duration,
    parse_bool,
    parse_duration,
    parse_int,
    parse_uint,
    quote_text,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


class FlagError(Exception):
    """A flag with an invalid value, or an unknown flag, named in `unknown` as `name` or `-n`.

    The message is etcdctl's.
    """

    def __init__(self, message: str, unknown: str = "", *, is_malformed: bool = False) -> None:
        super().__init__(message)
        self.unknown = unknown
        self.may_be_argument = is_malformed or bool(unknown)  # such as -5, or -----BEGIN


class FlagType(NamedTuple):
    """The type of a flag: how its value is parsed, and how a default is shown in the help."""

    parse: Callable[[str], Any]
    show: Callable[[Any], str]


def _parse_list(text: str) -> list[str]:
    if '"' not in text:
        return text.split(",") if text else []
    import csv

    try:
        # Of a value with several lines, etcdctl too reads only the first one that is not empty.
        return next(filter(None, csv.reader(text.splitlines(keepends=True))), [])
    except csv.Error as error:
        raise ValueError(str(error)) from None


TEXT = FlagType(str, quote_text)
LIST = FlagType(_parse_list, lambda value: f"[{','.join(value)}]")
SWITCH = FlagType(parse_bool, lambda value: "true" if value else "false")
NUMBER = FlagType(lambda text: parse_int(text, 0), str)
UNSIGNED = FlagType(lambda text: parse_uint(text, 0), str)
DURATION = FlagType(parse_duration, lambda seconds: format_duration(round(seconds * 1e9)))


class Flag(NamedTuple):
    """The declaration of a command-line flag: its names, type, default value and help text."""

    long: str
    kind: FlagType
    initial: Any
    help: str
    shorthand: str = ""

    @property
    def takes_value(self) -> bool:
        """Whether the next word is its value if there is no `=`."""
        return self.kind is not SWITCH

    def read(self, text: str) -> Any:
        """Parses a value. Raises FlagError."""
        try:
            return self.kind.parse(text)
        except ValueError as error:
            name = f"-{self.shorthand}, --{self.long}" if self.shorthand else f"--{self.long}"
            raise FlagError(
                f"invalid argument {quote_text(text)} for {quote_text(name)} flag: {error}"
            ) from None


def switch(name: str, text: str, shorthand: str = "", default: bool = False) -> Flag:
    """Returns a boolean flag. `text` is its help, and `shorthand` its one-letter name."""
    return Flag(name, SWITCH, default, text, shorthand)


def string(name: str, text: str, default: str = "") -> Flag:
    """Returns a flag whose value is a string. `text` is its help."""
    return Flag(name, TEXT, default, text)


def number(name: str, text: str, default: int = 0) -> Flag:
    """Returns a flag for an integer. `text` is its help."""
    return Flag(name, NUMBER, default, text)


def unsigned(name: str, text: str, default: int = 0) -> Flag:
    """Returns a flag for an unsigned integer. `text` is its help."""
    return Flag(name, UNSIGNED, default, text)


HELP = switch("help", "show this help", shorthand="h")
PREFIX = switch("prefix", "all keys that start with the given one")
FROM_KEY = switch("from-key", "all keys from the given one onwards")


class FlagSet:
    """The flags that a command line may use, by long and by short name."""

    def __init__(self, flags: Iterable[Flag]) -> None:
        self.by_name: dict[str, Flag] = {}
        self.by_shorthand: dict[str, Flag] = {}
        for flag in flags:
            self.by_name.setdefault(flag.long, flag)
            if flag.shorthand:
                self.by_shorthand.setdefault(flag.shorthand, flag)

    def defaults(self) -> dict[str, Any]:
        """Returns the default value of each flag."""
        return {name: flag.initial for name, flag in self.by_name.items()}

    def parse(self, words: list[str]) -> tuple[dict[str, Any], list[str], int | None]:
        """Returns the given flags, the other arguments, and how many of those came before `--`.

        The number is None without `--`. Raises FlagError.
        """
        before_dash = None
        given: dict[str, Any] = {}
        arguments: list[str] = []
        rest = list(reversed(words))
        while rest:
            word = rest.pop()
            if word == "--":
                before_dash = len(arguments)
                arguments.extend(reversed(rest))
                break
            if word.startswith("--"):
                self._parse_long(word, rest, given)
            elif word.startswith("-") and word != "-":
                self._parse_short(word, rest, given)
            else:
                arguments.append(word)
        return given, arguments, before_dash

    def _parse_long(self, word: str, rest: list[str], given: dict[str, Any]) -> None:
        name, equals, value = word[2:].partition("=")
        if not name or name.startswith("-"):
            raise FlagError(f"bad flag syntax: {word}", is_malformed=True)
        flag = self.by_name.get(name)
        if flag is None:
            raise FlagError(f"unknown flag: --{name}", name)
        if not equals:
            if not flag.takes_value:
                value = "true"
            elif rest:
                value = rest.pop()
            else:
                raise FlagError(f"flag needs an argument: {word}")
        _set(given, flag, value)

    def _parse_short(self, word: str, rest: list[str], given: dict[str, Any]) -> None:
        letters = word[1:]
        while letters:
            letter, letters = letters[0], letters[1:]
            flag = self.by_shorthand.get(letter)
            if flag is None:
                raise FlagError(
                    f"unknown shorthand flag: {_quote_rune(letter)} in -{letter}{letters}", f"-{letter}"
                )
            if letters.startswith("=") and len(letters) > 1:
                value, letters = letters[1:], ""
            elif not flag.takes_value:
                value = "true"
            elif letters:
                value, letters = letters, ""
            elif rest:
                value = rest.pop()
            else:
                raise FlagError(f"flag needs an argument: {_quote_rune(letter)} in -{letter}")
            _set(given, flag, value)

    def first_argument(self, words: list[str]) -> int | None:
        """Returns the index of the first word that is neither a flag nor a flag's value.

        An unknown flag is assumed to take a value, as in etcdctl.
        """
        index = 0
        while index < len(words):
            word = words[index]
            if word == "--":
                return None
            if not word or not word.startswith("-") or word == "-":
                return index
            index += 2 if self._value_follows(word) else 1
        return None

    def _value_follows(self, word: str) -> bool:
        if "=" in word:
            return False
        if word.startswith("--"):
            flag = self.by_name.get(word[2:])
            return flag is None or flag.takes_value
        flag = self.by_shorthand.get(word[1:2])
        return len(word) == 2 and (flag is None or flag.takes_value)


def _set(given: dict[str, Any], flag: Flag, text: str) -> None:
    value = flag.read(text)
    if flag.kind is LIST and flag.long in given:
        value = given[flag.long] + value
    given[flag.long] = value


def _quote_rune(letter: str) -> str:
    return "'\\''" if letter == "'" else f"'{quote_text(letter)[1:-1]}'"
