"""Renders a `ClusterView` as text for a terminal. Has no state and no side effects."""

from __future__ import annotations

import textwrap
from datetime import datetime
from math import inf
from typing import TYPE_CHECKING

import wcwidth

from miniraft.common.terminal import printable
from miniraft.view.model.state import ANSWERS_AGAIN, FELL_SILENT, partition_words, quorum_words, refusal_words

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.view.model.state import ClusterView, MemberView, ViewEvent

HELP = (  # at most 79 characters each
    "k kill -9  s stop  p pause  c continue  r restart, then a number: k2 kills n2",
    "q quit, data is kept    with Enter: add, remove n3, partition n1,n2 n3, heal",
)
VIEWER_HELP = ("q quit; the cluster keeps running    or type: partition n1,n2 n3    or: heal",)
_COLUMNS = (  # with their least widths; all but the last fit into 80 characters
    ("#", 1),
    ("member", 6),
    ("process", 8),
    ("role", 9),
    ("term", 4),
    ("leader", 6),
    ("revision", 8),
    ("applied", 7),
    ("client URL", 22),
    ("pid", 7),
)
_MAX_WRITES = 5  # lines, so that steady writes do not push out an election
_EVENT_INDENT = " " * len("07:01:02.123 n1   ")
_RESET = "\x1b[0m"
_BOLD = "\x1b[1m"
_DIM = "\x1b[2m"
_RED = "\x1b[31m"
_GREEN = "\x1b[32m"
_YELLOW = "\x1b[33m"
_CYAN = "\x1b[36m"
_KIND_COLOURS = {"election": _CYAN, "action": _YELLOW, "problem": _RED, "partition": _YELLOW}


class _Continued(str):
    """A row that is full, and that the terminal itself wraps. It then copies and opens the rows as one."""

    __slots__ = ()


def frame(lines: Sequence[str]) -> str:
    """Returns the text that replaces a terminal's screen with the lines from `render`."""
    *rows, last = lines or [""]
    ended = (row if isinstance(row, _Continued) else f"{row}\x1b[K\r\n" for row in rows)
    return f"\x1b[H{''.join(ended)}{last}\x1b[K\x1b[J"


def render(
    view: ClusterView,
    width: int,
    height: int,
    *,
    typed: str = "",
    message: str = "",
    colour: bool = True,
    more: Sequence[str] = (),
    help_: Sequence[str] = HELP,
) -> list[str]:
    """Renders the view as `height` lines of at most `width` columns.

    The lines of `more` follow the members, and those of `help_` the events. The last lines have what the user
    has `typed` so far, and `message`, the result of the last command.
    """
    paint = _paint if colour else _plain
    titles, *rows = _table(view, width)
    revision = f"; revision {view.revision}" if view.revision else ""
    quorum_colour = _GREEN if view.can_lose >= 0 and view.leader and not view.alarms else _RED
    head = [
        *(paint(part, _BOLD + _RED) for part in _wrapped(view.mismatch, width) if part),
        paint(_fit(_title(view), width), _BOLD),
        *_link_lines(view.page_url, width),
        paint(_fit(_headline(view) + revision, width), _YELLOW if view.refusing else quorum_colour),
        *(paint(part, _YELLOW) for part in _wrapped(refusal_words(view), width) if part),
        *(paint(part, _YELLOW) for part in _wrapped(partition_words(view), width) if part),
        "",
        paint(titles, _DIM),
        *(_member_line(member, row, paint) for member, row in zip(view.members, rows, strict=True)),
        *(_fit(line, width) for line in more),
        "",
    ]
    prompt, *rest = _wrapped(f"> {typed}{'  ' + message if message else ''}", width)
    foot = ["", *(paint(part, _DIM) for line in help_ for part in _wrapped(line, width)), prompt, *rest]
    free_rows = max(0, height - len(head) - len(foot))
    earlier_writes = set([event for event in view.events if event.kind == "write"][:-_MAX_WRITES])
    events: list[str] = []
    for event in reversed(_merge_silences(view.events)):
        parts = [] if event in earlier_writes else _event_lines(event, width, paint)
        if len(events) + len(parts) > free_rows:
            events = events or parts[:free_rows]
            break
        events[:0] = parts
    events.extend([""] * (free_rows - len(events)))
    lines = [*head, *events, *foot]
    return lines if len(lines) <= height else [*lines[: max(0, height - 1)], prompt][:height]


def _title(view: ClusterView) -> str:
    count = sum(member.is_listed for member in view.members)
    members = "1 member" if count == 1 else f"{count} members"
    if view.directory:
        return f"miniraft cluster: {members} (in {view.directory})"
    return f"miniraft view: {members}"


def _link_lines(link: str, width: int) -> list[str]:
    """Returns the lines with the web UI's link. It is never cut off, because it ends with the secret."""
    if not link:
        return []
    line = f"web UI: {link}"
    if len(line) < width:
        return [line]
    # The space is for a link that fills its last row: erasing the rest of a full row erases its last column.
    *full, last = textwrap.wrap(f"{link} ", max(width, 1), drop_whitespace=False, break_on_hyphens=False)
    return [*map(_Continued, full), last]


def _headline(view: ClusterView) -> str:
    if not view.members:
        return "no member has answered yet"
    if view.is_out_of_reach:
        return "the viewer reaches no member"
    return f"{_leader_words(view)}; {quorum_words(view)}"


def _leader_words(view: ClusterView) -> str:
    if view.leader:
        return f"{view.leader.name} leads in term {view.term}"
    if view.refusing:
        return "leader unknown"
    # A quorum may still elect nobody, as when its logs or links do not allow it.
    is_followed = any(member.leader for member in view.members if member.is_voter)
    return "no leader, so no puts" if view.can_lose >= 0 and not is_followed else "no leader"


def _member_cells(member: MemberView) -> list[str]:
    """Returns the cells of a member's row, with dashes for what is unknown."""
    answer = member.answer if member.state == "running" else None
    return [
        str(member.number),
        member.name,
        member.state,
        member.role,
        str(answer.term) if answer else "-",
        (member.leader or "-") if answer else "-",
        str(answer.revision) if answer else "-",
        str(answer.applied_index) if answer else "-",
        member.client_url,
        str(member.pid) if member.pid else "-",
    ]


def status_text(view: ClusterView, width: float = inf) -> str:
    """Returns a table of the members, and a line with the leader and the number of members that may fail.

    The table ends with the last column that fits into `width`.
    """
    lines = (*_table(view, width), printable(_headline(view)), refusal_words(view), partition_words(view))
    return "\n".join(filter(None, (view.mismatch, *lines)))


def _member_line(member: MemberView, line: str, paint: _Paint) -> str:
    if member.is_heard:
        return paint(line, _DIM)
    if member.state not in ("running", "stopped"):
        return paint(line, _YELLOW if member.state == "paused" else _RED)
    if member.role == "leader":
        return paint(line, _BOLD + _GREEN)
    if member.role == "follower":
        return line
    return paint(line, _DIM if member.state == "stopped" else _YELLOW)


def _table(view: ClusterView, width: float = inf) -> list[str]:
    """Returns the titles and a row for each member, up to the last column that fits into `width`."""
    table = [
        [name for name, _ in _COLUMNS],
        *([*map(printable, _member_cells(member))] for member in view.members),
    ]
    rows = [""] * len(table)
    for column, (_, least) in enumerate(_COLUMNS if view.directory else _COLUMNS[:-1]):
        needed = max(wcwidth.width(cells[column]) for cells in table)
        if wcwidth.width(rows[0]) + needed > width:
            break
        rows = [
            row + wcwidth.ljust(cells[column], max(least, needed) + 1)
            for row, cells in zip(rows, table, strict=True)
        ]
    return [row.rstrip() for row in rows]


def _merge_silences(events: Sequence[ViewEvent]) -> list[ViewEvent]:
    """Keeps only a member's last "does not answer" or "answers again" between two events of elections.

    On a busy machine they alternate for minutes, and would push the last election off the screen.
    """
    kept: dict[int, ViewEvent] = {}  # by position
    repeats: dict[str, list[int]] = {}  # the positions of each member's, since the last event of an election
    for position, event in enumerate(events):
        kept[position] = event
        if event.kind == "election":
            repeats.clear()
        elif event.text in (FELL_SILENT, ANSWERS_AGAIN):
            positions = repeats.setdefault(event.member, [])
            positions.append(position)
            if len(positions) > 1:
                del kept[positions[-2]]
                count = len(positions) // 2 if event.text == ANSWERS_AGAIN else (len(positions) + 1) // 2
                times = "once" if count == 1 else f"{count} times"
                since = local_time(events[positions[0]].time)
                kept[position] = event._replace(text=f"{event.text} (fell silent {times} since {since})")
    return list(kept.values())


def _event_lines(event: ViewEvent, width: int, paint: _Paint) -> list[str]:
    """Wraps an event of an election or a membership change. Others are cut, to keep those on the screen."""
    text = printable(event_text(event))
    lines = [text]
    if event.kind in ("election", "membership") and width > 2 * len(_EVENT_INDENT):
        lines = wcwidth.wrap(text, width, subsequent_indent=_EVENT_INDENT, break_on_hyphens=False)
    colour = _KIND_COLOURS.get(event.kind)
    return [paint(_fit(line, width), colour) if colour else _fit(line, width) for line in lines]


def event_text(event: ViewEvent) -> str:
    """Formats an event as a line: local time, member, text."""
    return f"{local_time(event.time)} {wcwidth.ljust(event.member or '-', 4)} {event.text}"


def local_time(time: str) -> str:
    """Converts an ISO 8601 time to a local time of day in milliseconds."""
    return datetime.fromisoformat(time).astimezone().strftime("%H:%M:%S.%f")[:-3]


def _wrapped(text: str, width: int) -> list[str]:
    """Wraps a text into lines of at most `width` columns."""
    lines = map(printable, text.split("\n"))
    wrap = textwrap.wrap if text.isascii() else wcwidth.wrap  # the latter also breaks inside URLs
    widest = max(width, 2)  # a wide character must fit
    return [_fit(part, width) for line in lines for part in wrap(line, widest) or [line]]


def _fit(text: str, width: int) -> str:
    """Cuts a text to a width, and replaces control characters."""
    text = printable(text)
    return text if wcwidth.width(text) <= width else wcwidth.clip(text, 0, max(0, width - 1)) + "…"


if TYPE_CHECKING:
    from collections.abc import Callable

    _Paint = Callable[[str, str], str]


def _paint(text: str, colour: str) -> str:
    return f"{colour}{text}{_RESET}"


def _plain(text: str, _colour: str) -> str:
    return text
