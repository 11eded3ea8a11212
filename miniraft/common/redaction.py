"""Removes passwords from the URLs and command lines that a message quotes, since a log may keep it."""

from __future__ import annotations

import re
from itertools import pairwise
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

_REDACTED = "<redacted>"
# A URL's password runs from the colon after the user to the last @ before the next URL or word. It may
# contain slashes, as a user would type it, but the digits are a port in `host:2379/@name`, and in
# `a=http://a:2380,etcd@b=…`, where the next member's name has an @.
_URL_LOGIN = r'(://[^\s"/:@\[]*:)(?!\d+[/,])(?:(?!://)[^\s"])+@'
# The URLs of v2 discovery, which are accepted without effect, may contain a token or a password.
_SECRET_FLAGS = ("discovery-password", "discovery-token", "discovery", "discovery-proxy")


def without_url_passwords(text: str) -> str:
    """Returns `text` with `http://ann:<redacted>@host` in the place of each URL that has a password."""
    return re.sub(_URL_LOGIN, rf"\1{_REDACTED}@", text) if "@" in text else text


def without_secrets(words: Iterable[str]) -> list[str]:
    """Returns a member's command line without its secrets, in both `-flag value` and `--flag=value`."""
    shown = []
    for previous, word in pairwise(["", *words]):
        value = _shown_value(previous, word)
        if value == word and "=" in word:
            flag, _, given = word.partition("=")
            value = f"{flag}={_shown_value(flag, given)}"
        shown.append(without_url_passwords(value))
    return shown


def _shown_value(flag: str, value: str) -> str:
    name = flag.lstrip("-") if flag.startswith("-") else ""
    if name == "discovery-user" and ":" in value:  # name:password, as in etcdctl's --user
        return f"{value.partition(':')[0]}:{_REDACTED}"
    return _REDACTED if name in _SECRET_FLAGS else value
