"""The network between the members, on which the user can see, drop, delay and hold each message."""

from __future__ import annotations

import re
import zlib
from dataclasses import dataclass, fields
from functools import partial
from typing import TYPE_CHECKING, Any

from miniraft.local.state import ClusterError
from miniraft.raft import message as raft
from miniraft.sim.cluster.network import Network

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from miniraft.sim.cluster.network import Connections, Urls
    from miniraft.sim.options import Options
    from miniraft.sim.world import Scheduler
    from miniraft.view.model.records import Record

MAX_DELAY_MS = 60_000
_MAX_SHOWN_ENTRIES = 8
_TYPES = {
    "AppendEntries": "append",
    "AppendEntriesReply": "append reply",
    "AppendEntriesRejection": "append rejection",
    "RequestVote": "vote",
    "RequestVoteReply": "vote reply",
}
_ENVELOPE = {field.name for field in fields(raft.Message)}


@dataclass(slots=True)
class Flight:
    """A message on its way. `fate` is sent, delayed, held or dropped; `why` says what dropped it."""

    number: int
    sender: Connections
    message: raft.Message
    urls: Urls
    lost: Callable[[], None]
    sent_us: int
    arrives_us: int = 0
    fate: str = "sent"
    why: str = ""


class TabNetwork(Network):
    """A simulated network whose messages in flight can be listed, dropped, delayed and held.

    Each link keeps the order of its messages, as TCP does, except for those that the user delays.
    """

    def __init__(self, scheduler: Scheduler, random: Random, options: Options) -> None:
        super().__init__(scheduler, random, options)
        self.changed: Callable[[Flight], None] = lambda _: None
        self.flights: dict[int, Flight] = {}  # by number
        self.holds_votes = False
        self.fingerprint = 0  # of all messages so far
        self._count = 0
        self._busy_until_us: dict[tuple[int, int], int] = {}

    def send(self, sender: Connections, message: raft.Message, urls: Urls, lost: Callable[[], None]) -> None:
        self._count += 1
        now_us = self._scheduler.now_us
        self.fingerprint = zlib.crc32(
            b"%d %d %d" % (now_us, message.receiver, message.term), self.fingerprint
        )
        flight = self.flights[self._count] = Flight(self._count, sender, message, urls, lost, now_us)
        if not (self.holds_votes and isinstance(message, raft.RequestVote)):
            self._launch(flight)
            return
        for earlier in self._held():
            if _link(earlier) == _link(flight):
                self._lose(earlier, "a newer request replaced it")
        flight.fate = "held"
        self.changed(flight)

    def close(self, member_id: int, to: int | None = None) -> None:
        """Closes a member's connections, which its peers notice after the messages that it has sent.

        With `to`, only the connection to that member is closed.
        """
        shortest_us, longest_us = self._options.delay_us
        self._scheduler.after(longest_us - shortest_us, partial(super().close, member_id, to))

    def set_cut(self, links: set[tuple[int, int]]) -> None:
        """Cuts these (sender, receiver) links and restores all others."""
        self._cut = links
        for flight in list(self.flights.values()):
            if _link(flight) in links:
                self._lose(flight, "the link is cut")

    def hold_votes(self, *, on: bool) -> None:
        """With `on`, holds back all further vote requests. Otherwise releases the held ones all at once."""
        self.holds_votes = on
        for flight in () if on else self._held():
            flight.fate = "delayed"
            self._launch(flight)

    def drop(self, number: int) -> None:
        """Drops the message in flight that has this number. Raises ClusterError if there is none."""
        self._lose(self._flight(number), "you dropped it")

    def delay(self, number: int, delay_ms: int) -> None:
        """Delays the message in flight that has this number. Raises ClusterError if it is gone or held."""
        flight = self._flight(number)
        if flight.fate == "held":
            raise ClusterError(f"message {number} is held; let the requests for votes go first")
        flight.fate = "delayed"
        self._arrive_at(flight, flight.arrives_us + delay_ms * 1000)

    def _flight(self, number: int) -> Flight:
        if number not in self.flights:
            raise ClusterError(f"message {number} is not on its way; go back to when it was")
        return self.flights[number]

    def _held(self) -> list[Flight]:
        return [flight for flight in self.flights.values() if flight.fate == "held"]

    def _launch(self, flight: Flight) -> None:
        link = _link(flight)
        arrives_us = max(self._scheduler.now_us + self._delay(), self._busy_until_us.get(link, 0))
        self._busy_until_us[link] = flight.arrives_us = arrives_us
        if link in self._cut:
            self._lose(flight, "the link is cut")
        else:
            self._arrive_at(flight, arrives_us)

    def _arrive_at(self, flight: Flight, time_us: int) -> None:
        flight.arrives_us = time_us
        self._scheduler.after(time_us - self._scheduler.now_us, partial(self._arrive, flight))
        self.changed(flight)

    def _arrive(self, flight: Flight) -> None:
        if flight.number not in self.flights or flight.arrives_us != self._scheduler.now_us:
            return  # dropped or delayed meanwhile
        process = self._receiver(flight.sender, flight.message, flight.urls)
        if process is None:
            self._lose(flight, "its receiver does not run")
        else:
            del self.flights[flight.number]
            process.handle(partial(process.receive, flight.message))

    def _lose(self, flight: Flight, why: str) -> None:
        del self.flights[flight.number]
        flight.arrives_us = flight.arrives_us or self._scheduler.now_us
        flight.fate = "dropped"
        flight.why = why
        self._notice(flight.lost)
        self.changed(flight)


def _link(flight: Flight) -> tuple[int, int]:
    return flight.message.sender, flight.message.receiver


def message_record(flight: Flight, names: dict[int, str], start_ms: float) -> Record:
    """Returns the record of a message, see view/model/records.py. The run began at `start_ms`."""
    message = flight.message
    return {
        "kind": "message",
        "time": start_ms + flight.sent_us / 1000,
        "id": flight.number,
        "from": names[message.sender],
        "to": names.get(message.receiver, f"{message.receiver:x}"),
        "type": _type(message),
        "term": message.term,
        "arrives": None if flight.fate == "held" else start_ms + flight.arrives_us / 1000,
        "fate": flight.fate,
        "why": flight.why,
        "fields": _fields(message, names),
    }


def _type(message: raft.Message) -> str:
    name = type(message).__name__
    words = _TYPES.get(name) or re.sub(r"(?<=.)([A-Z])", r" \1", name).lower()
    return f"pre-{words}" if getattr(message, "pre_vote", False) else words


def _fields(message: raft.Message, names: dict[int, str]) -> dict[str, Any]:
    found = {
        field.name: getattr(message, field.name) for field in fields(message) if field.name not in _ENVELOPE
    }
    if isinstance(message, raft.RequestVoteReply):
        found = {"granted": message.granted} | found
        found["result"] = raft.VoteResult(message.result).name.lower().replace("_", " ")
    if "reason" in found:
        found["reason"] = raft.RejectReason(found["reason"]).name.lower().replace("_", " ")
    if "target" in found:
        found["target"] = names.get(found["target"], "")
    if "context" in found:
        found["context"] = str(found["context"])  # JavaScript would round it
    if "entries" in found:
        entries = found["entries"]
        shown = [
            f"{f'{entry.index} (term {entry.term})' if entry.index else 'new'}: {len(entry.data)} bytes"
            for entry in entries[:_MAX_SHOWN_ENTRIES]
        ]
        more = len(entries) - len(shown)
        found["entries"] = [*shown, f"and {more} more"] if more else shown
    return found
