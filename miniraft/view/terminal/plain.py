"""Prints the state of the cluster as lines, for scripts and pipes. Their format is stable.

    member name=n1 pid=4242 client=https://127.0.0.1:2379 peer=https://127.0.0.1:2380
    web url=http://127.0.0.1:2378/?secret=6f1c09d2b7a84e35c0d1f2a3b4c5d6e7
    status alive=3/3 quorum=2 can-lose=1 leader=n1 term=2 members=n1:leader,n2:follower,n3:follower
    ready leader=n1 term=2
    event 07:01:02.123 n2   elected leader of term 3
    stopped

`member` lines are for the members that `miniraft cluster` starts with. The `web` line has the link to the web
UI, and is missing if that is turned off. A `status` line is printed
whenever one of its values changes, and `ready` once, when all voters answer and agree on a leader. If all
of them refuse the viewer, it is `ready leader=- term=0`. An event of the whole cluster has `-` as its member.

The link has a secret, so only a terminal or a private file gets all of it. A file is first made private. A
pipe may lead anywhere, such as to a service's log. There the secret is left out, and the next line names a
private file that has the link:

    web url=http://127.0.0.1:2378/
    link file=/home/ann/cluster-data/link
"""

from __future__ import annotations

import io
import os
import stat
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, TextIO

from miniraft.common.terminal import printable
from miniraft.view.terminal.render import event_text

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.view.model.state import ClusterView, ViewEvent
    from miniraft.view.sources.source import Source


def status_line(view: ClusterView) -> str:
    """Returns the state of the cluster as one line of key=value."""
    leader = view.leader
    return (
        f"status alive={view.alive}/{view.voters} quorum={view.quorum} "
        f"can-lose={max(view.can_lose, 0)} leader={_word(leader.name) if leader else '-'} "
        f"term={view.term} members="
        + ",".join(
            f"{_word(member.name)}:{_word(member.state if member.role == '-' else member.role)}"
            for member in view.members
        )
    )


def _word(text: str) -> str:
    return text.replace(" ", "-")


def agrees(view: ClusterView) -> bool:
    """Returns whether all voters are alive, and all that answer report the same leader."""
    leaders = {member.leader for member in view.members if member.is_listed and member.answer}
    have_started = all(member.has_started for member in view.members if member.is_voter)
    return have_started and view.alive == view.voters and len(leaders) == 1 and view.leader is not None


def make_private(stream: TextIO) -> bool:
    """Takes away other users' access to a stream that is a file. Returns whether it may get a secret."""
    try:
        descriptor = stream.fileno()
    except io.UnsupportedOperation:
        return True  # it is in memory
    mode = os.fstat(descriptor).st_mode
    if not stat.S_ISREG(mode):
        return stream.isatty()
    if mode & 0o077:
        try:
            os.fchmod(descriptor, mode & 0o700)
        except OSError:
            return False
    return True


class PlainOutput:
    """Writes a line for each change."""

    def __init__(self, source: Source, stream: TextIO | None = None) -> None:
        self._source = source
        self._stream = stream or sys.stdout
        self._status = ""
        self._ready = False

    @contextmanager
    def shown(self) -> Iterator[None]:
        """Writes the members before the body runs, and `stopped` after it."""
        self._write_members()
        yield
        self.line("stopped")

    def _write_members(self) -> None:
        for line in self._source.offer.opening_lines():
            self.line(line)
        link = self._source.page_url
        if link and make_private(self._stream):
            self.line(f"web url={link}")
        elif link:
            self.line(f"web url={link.partition('?')[0]}")
            self.line(f"link file={self._source.link_path}")

    def changed(self, events: list[ViewEvent]) -> None:
        """Writes new events, and the status if it has changed."""
        for event in events:
            self.line(f"event {event_text(event)}")
        view = self._source.view()
        status = status_line(view)
        if status != self._status and view.members:
            self._status = status
            self.line(status)
        if not self._ready and (
            agrees(view) or 0 < view.voters == sum(member.is_voter for member in view.refusing)
        ):
            self._ready = True
            self.line(f"ready leader={_word(view.leader.name) if view.leader else '-'} term={view.term}")

    def line(self, text: str) -> None:
        """Writes a line."""
        try:
            self._stream.write(printable(text) + "\n")
            self._stream.flush()
        except (BrokenPipeError, ValueError):
            pass  # the reader has closed the pipe; the cluster keeps running
