"""A run as data: its seed and the user's actions. A link holds that, and is not trusted."""

from __future__ import annotations

import base64
import json
import zlib
from typing import Any, NamedTuple

from miniraft.common.terminal import printable
from miniraft.local.state import MAX_NODES
from miniraft.view.model.requests import BadRequest

MAX_MEMBERS = MAX_NODES
MAX_SEED = (1 << 32) - 1
# Of a link
MAX_ACTIONS = 2000
MAX_TIME_US = 3600 * 1_000_000
MAX_LINK_CHARACTERS = 32_000
MAX_UNPACKED_BYTES = 1 << 20
_FORMAT = 1
_MAX_WORDS_CHARACTERS = 80
_DAMAGED = "this link is damaged or incomplete; copy all of it"


class Action(NamedTuple):
    """A request of the web UI that changes the run. It runs after all simulated events of the same time."""

    time_us: int
    path: str
    body: str  # JSON, which is checked when the action is carried out

    def words(self) -> str:
        """Returns a one-line description of the action, such as "kill n1"."""
        try:
            text = _words(self.path, json.loads(self.body))
        except (ValueError, TypeError, KeyError, RecursionError):
            text = f"{self.path} {self.body}"
        more = "…" if len(text) > _MAX_WORDS_CHARACTERS else ""
        return printable(text[:_MAX_WORDS_CHARACTERS]) + more


def _words(path: str, body: Any) -> str:
    if path == "/sequence":
        return "; ".join(_words(request["path"], request["body"]) for request in body["requests"])
    if path == "/partition" and "groups" in body:
        return "partition " + " | ".join(",".join(group) for group in body["groups"])
    if path == "/partition":
        return f"{'cut' if body['cut'] else 'restore'} the link {'-'.join(body['link'])}"
    if path in ("/writer", "/hold"):
        what = "writing once a second" if path == "/writer" else "holding requests for votes"
        return f"{'start' if body['on'] else 'stop'} {what}"
    if path == "/key":
        return f"{body['operation']} {body['key']} {body['value'] if body['operation'] == 'put' else ''}"
    patterns = {
        "/member": "{command} {member}",
        "/heal": "heal",
        "/drop": "drop message {id}",
        "/delay": "delay message {id} by {ms} ms",
        "/etcdctl": "{line}",
        "/interrupt": "Ctrl-C",
    }
    return patterns[path].format_map(body)


class Script(NamedTuple):
    """All that is needed to replay a run up to `end_us`. `fingerprint` shows whether a replay was exact."""

    seed: int
    members: int
    actions: tuple[Action, ...] = ()
    end_us: int = 0
    fingerprint: int = 0

    def to_link(self) -> str:
        """Returns a text for the fragment of a URL. Raises BadRequest if the run is too long for that."""
        packed = json.dumps([_FORMAT, *self], separators=(",", ":")).encode()
        link = base64.urlsafe_b64encode(zlib.compress(packed, 9)).decode().rstrip("=")
        if self.end_us > MAX_TIME_US or len(self.actions) > MAX_ACTIONS:
            raise BadRequest(f"a link holds at most an hour and {MAX_ACTIONS} actions; go back first")
        if len(packed) > MAX_UNPACKED_BYTES or len(link) > MAX_LINK_CHARACTERS:
            raise BadRequest(f"this run's link would exceed {MAX_LINK_CHARACTERS} characters; go back first")
        return link


def from_link(link: str) -> Script:
    """Decodes and validates a link made by `Script.to_link`. Raises BadRequest."""
    try:
        if len(link) > MAX_LINK_CHARACTERS:
            raise BadRequest(_DAMAGED)
        unpacker = zlib.decompressobj()
        packed = unpacker.decompress(base64.urlsafe_b64decode(link + "=="), MAX_UNPACKED_BYTES)
        if not unpacker.eof:
            raise BadRequest(_DAMAGED)
        form, *rest = json.loads(packed)
        if form != _FORMAT:
            raise BadRequest("this link is from another version of miniraft; open it in that version")
        seed, members, listed, end_us, fingerprint = rest
        script = Script(seed, members, tuple(Action(*fields) for fields in listed), end_us, fingerprint)
    except (ValueError, TypeError, RecursionError, zlib.error):
        raise BadRequest(_DAMAGED) from None
    if not _is_valid(script):
        raise BadRequest(_DAMAGED)
    return script


def _is_valid(script: Script) -> bool:
    times_us = [*(action.time_us for action in script.actions), script.end_us]
    return (
        is_between(script.seed, 0, MAX_SEED)
        and is_between(script.members, 1, MAX_MEMBERS)
        and is_between(script.fingerprint, 0, MAX_SEED)
        and len(script.actions) <= MAX_ACTIONS
        and all(is_between(time_us, 0, MAX_TIME_US) for time_us in times_us)
        and times_us == sorted(times_us)
        and all(type(text) is str for action in script.actions for text in action[1:])
    )


def is_between(value: object, least: int, most: int) -> bool:
    """Returns whether a value from JSON is a whole number in this range."""
    return type(value) is int and least <= value <= most
