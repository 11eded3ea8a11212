"""Advice for command lines that were damaged by copying, or written for another version of etcdctl.

It names characters, flags and positions, but never repeats a value, which may be a password.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

# Copying -----------------------------------------------------------------------------------
_DASHES = "\u2010\u2011\u2012\u2013\u2014\u2015\u2212"
_QUOTES = "\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb"
_INVISIBLE = "[\u00a0\u00ad\u2000-\u200f\u202f\u2060\u3000\ufeff]"
_AFTER_BACKSLASH = "remove the space after the backslash at the end of the line"


def flag_with_wrong_dash(word: str) -> str:
    """Returns the name of the flag if a word looks like one with a typographic dash, otherwise ""."""
    if word.isascii():
        return ""
    match = re.match(rf"-?[{_DASHES}][-{_DASHES}]?([a-z][a-z{_DASHES}-]*)(=|$)", word)
    return re.sub(f"[{_DASHES}]", "-", match[1]) if match else ""


def dash_advice(name: str) -> str:
    """Returns the advice for a flag that begins with a typographic dash."""
    flag = f"--{name}" if len(name) > 1 else f"-{name}"
    return f"{flag} is written with a typographic dash (\u2013) instead of hyphens: retype it."


def damage_by_copying(words: list[str], flags: Collection[str]) -> list[str]:
    """Returns a line of advice for each word that a web page, a PDF or an editor seems to have changed.

    `flags` are the names of the command's flags.
    """
    words = words[: words.index("--")] if "--" in words else words
    found = (_damage(word, f"Word {number}", flags) for number, word in enumerate(words, 1))
    return list(dict.fromkeys(filter(None, found)))


def _damage(word: str, place: str, flags: Collection[str]) -> str:
    name, equals, value = word.lstrip("-").partition("=") if word.startswith("-") else ("", "", word)
    place = f"The value of --{name}" if name in flags and equals else f"{place} after the program's name"
    if dashed := flag_with_wrong_dash(word):
        return dash_advice(dashed)
    if word and (not word.strip(" ") or word.startswith(" -")):
        return f"{place} is a space or begins with one: {_AFTER_BACKSLASH}, or the backslash itself."
    if word in {"\\", "^", "`"}:
        return f"{place} is {word}, which continues a line in another shell: write the command on one line."
    if word.endswith("\r"):
        return f"{place} ends with a carriage return: save the script with Unix line endings."
    if " " not in word and (invisible := re.search(_INVISIBLE, word)):
        return f"{place} has an invisible character or space (U+{ord(invisible[0]):04X}): retype that part."
    if any(dash in name for dash in _DASHES):
        return f"{place} has a typographic dash (\u2013): retype it with hyphens."
    if value.strip(_QUOTES) != value:
        return f'{place} has typographic quotes, which the shell does not remove: retype them as ".'
    if re.fullmatch("<[^<>]+>", value):
        return f"{place} is a placeholder in angle brackets: replace it, brackets included."
    if word.startswith("ETCDCTL_") and "=" in word:
        return f"{word.partition('=')[0]} is a variable: set it before the program's name."
    if len(name) > 1 and name in flags and not word.startswith("--"):
        return f"--{name} needs two hyphens."
    if name in flags and equals and not value:
        return f"{place} is empty: is there a space after the =, or a shell variable that is not set?"
    return ""


# Other versions ----------------------------------------------------------------------------
_V2 = "is from version 2 of the API"
_NO_DIRECTORIES = "has no directories: a key such as /a/b needs no parent, so just put it"
_V2_COMMANDS = {
    "backup": "snapshot save <filename>",
    "cluster-health": "endpoint health --cluster",
    "exec-watch": "watch <key> -- <command>",
    "mk": 'txn, with the comparison create("<key>") = "0"',
    "rm": "del <key>",
    "rmdir": "del --prefix <directory>/",
    "set": "put <key> <value>",
    "update": 'txn, with the comparison create("<key>") > "0"',
}
_FORMER_COMMANDS = {
    "etcdctl-py": {
        **{old: f"{_V2}. Use: etcdctl-py {new}" for old, new in _V2_COMMANDS.items()},
        **dict.fromkeys(("mkdir", "setdir", "updatedir"), f"{_V2}. Version 3 {_NO_DIRECTORIES}."),
        "migrate": "converted v2 data until etcdctl 3.4. See: etcdutl-py migrate --help",
    },
    "etcdutl-py": {
        "backup": "was removed in 3.6. Use: etcdutl-py snapshot export <data-dir> <filename>",
        "check": "looked for v2 data until 3.5. miniraft has no v2 store.",
    },
    "etcdutl-py snapshot": {"save": "needs a running member. Use: etcdctl-py snapshot save <filename>"},
}
_COMPARISON = "txn, with a comparison of"
_V2_FLAGS = {
    "after-index": "--rev, with the next revision",
    "ca-file": "--cacert",
    "cert-file": "--cert",
    "dir": "--prefix",
    "endpoint": "--endpoints",
    "key-file": "--key",
    "output": "--write-out",
    "path": "role grant-permission <role> <type> <key>",
    "peers": "--endpoints",
    "quorum": "--consistency=l, which is the default",
    "recursive": "--prefix",
    "roles": "user grant-role <user> <role>",
    "sort": "--sort-by",
    "swap-with-index": f'{_COMPARISON} mod("<key>")',
    "swap-with-value": f'{_COMPARISON} value("<key>")',
    "timeout": "--dial-timeout",
    "total-timeout": "--command-timeout",
    "ttl": "lease grant <ttl>, then put --lease=<id>",
    "username": "--user",
    "with-index": f'{_COMPARISON} mod("<key>")',
    "with-value": f'{_COMPARISON} value("<key>")',
    "-C": "--endpoints",
    "-D": "--discovery-srv",
    "-o": "--write-out",
    "-q": "--consistency=l, which is the default",
    "-r": "--prefix",
    "-u": "--user",
}
_SERVER_FLAGS = {"trusted-ca-file": "--cacert", "listen-client-urls": "--endpoints"}
_FORMER_FLAGS = {
    **{old: f"{_V2}. Use: {new}" for old, new in _V2_FLAGS.items()},
    **dict.fromkeys(("forever", "-f"), f"{_V2}. Leave it out: a watch runs until it is interrupted."),
    "no-sync": f"{_V2}. Leave it out: only the given endpoints are used.",
    **{old: f"is a flag of the server. Use: {new}" for old, new in _SERVER_FLAGS.items()},
}


def former_commands(path: str, words: Iterable[str]) -> list[str]:
    """Returns advice for the first word that an earlier etcdctl had as a sub-command of `path`, if any."""
    former = _FORMER_COMMANDS.get(path, {})
    return [f"'{word}' {former[word]}" for word in words if word in former][:1]


def missing_group(path: str, word: str) -> list[str]:
    """Returns advice if `word` is a command of `etcdctl-py endpoint` that was typed without that group."""
    if path == "etcdctl-py" and word in ("hashkv", "health", "status"):
        return [f"Did you mean 'etcdctl-py endpoint {word}'?"]
    return []


def replacement_of(name: str) -> str:
    """Returns what to write instead of a v2 or server flag, given without dashes; "" if nothing."""
    return _SERVER_FLAGS.get(name) or _V2_FLAGS.get(name, "")


def former_flag(name: str) -> str:
    """Returns what replaces a flag of etcdctl, given as `ca-file` or `-C`; "" if it never had that flag."""
    return _FORMER_FLAGS.get(name, "")
