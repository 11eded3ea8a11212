"""Exchanges the messages of `view/web/session.py` with the web UI, without a server. The UI controls time.

Further messages to the web UI:

time      the clock, its pace, and the messages on their way while it is stopped
actions   all actions of the run, when they have changed
printed   output of the prompt; `hello` begins it anew
notice    a text about the run
answer    to a request, with its number

Requests that are actions of the run (see `Run`): those of `view/web/session.py`, and

/drop {id}, /delay {id, ms}    a message
/hold {on}                     all requests for votes
/etcdctl {line}, /interrupt    the prompt

Other requests:

/copy {key, member}            looks into the member's data, so that the run stays as it is
/pace {slowness}, /stop {on}, /step
/seek {timeUs} or {before}     goes to a time, or to just before the action with that index, which may share
                               its time with others; later actions stay until the user makes another
/new {members, seed}           starts a run
/link, /open {link}            the run so far as text, and its replay
"""

from __future__ import annotations

import json
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any

from miniraft.learn.playground.pace import MAX_SLOWNESS, STEP_US, Pace
from miniraft.learn.playground.run import Answer, Run, read_field, read_number
from miniraft.learn.playground.script import MAX_MEMBERS, MAX_SEED, Action, Script, from_link
from miniraft.view.model.requests import BadRequest, read_copy_request

if TYPE_CHECKING:
    from collections.abc import Callable

_FIRST_MEMBERS = 3
_LEAD_IN_US = 1_000_000  # a link is played from this long before its first action
_DETAILED_US = 3_000_000  # before the goal of a seek, in which messages and pulses are recorded
_MAX_BODY_CHARACTERS = 1 << 19


class Page:
    """The back end of the web UI in one browser tab: holds the current run, and handles the UI's requests.

    `send` is called with each message for the web UI, as JSON. `start_ms` is the displayed time at which each
    run starts. Times are in milliseconds since the epoch. The first run is that of `link`, else a new one
    with `seed`.
    """

    run: Run

    def __init__(
        self,
        send: Callable[[str], None],
        clock_ms: float,
        start_ms: float,
        seed: int,
        link: str = "",
    ) -> None:
        self._send = send
        self._start_ms = start_ms
        self._pace = Pace(clock_ms)
        self._inbox: deque[tuple[int, str, str]] = deque()
        self._unanswered: set[int] = set()
        self._controls: dict[str, Callable[[str], Answer | None]] = {
            "/copy": self._copy,
            "/pace": self._set_pace,
            "/stop": self._stop,
            "/step": lambda _: self._pace.step(),
            "/seek": self._seek,
            "/new": self._new,
            "/link": lambda _: {"link": self.run.script().to_link()},
            "/open": self._open,
        }
        self._next_script: Script | None = None  # replaces the run in the next frame
        self._replayed: Script | None = None  # from a link, until its end is reached
        self._reached_us = 0  # how far this run has ever come
        self._has_failed = False
        self._told: dict[str, Any] = {}  # the last message of each type
        self._told_actions: list[Action] | None = None
        self._next_record: int | None = None  # None: the web UI needs a `hello`
        script = Script(seed, _FIRST_MEMBERS)
        try:
            script = self._replay(link) if link else script
        except BadRequest as error:
            self._notice(f"This is a new run, because {error}.")
        self._replace_run(script)

    def receive(self, number: int, path: str, body: str) -> None:
        """Queues a request of the web UI for the next frame. Its answer will have the same number."""
        self._inbox.append((number, path, body))

    def advance(self, clock_ms: float) -> None:
        """Runs a frame: carries out queued requests, advances simulated time, and sends the UI all changes.

        `clock_ms` is the browser's clock.
        """
        try:
            self._take_controls()
            if self._next_script is not None:
                self._replace_run(self._next_script)
            self._begin_frame(clock_ms)
            while self._step():
                pass
            self._end_frame()
        except Exception as error:  # noqa: BLE001 (the user can still go back, and report it with a link)
            self._has_failed = True
            self._pace.goal_us = None
            self._pace.limit_us = self.run.scheduler.now_us
            self._end_frame()
            self._notice(f"The run has failed, which is a bug: {error!r}. Go back, or start a new run.")

    # A frame -----------------------------------------------------------------------------------
    def _take_controls(self) -> None:
        """Carries out queued control requests (pace, seek and the like), up to the next action of the run.

        Requests that follow a change of time wait until a frame has reached that time.
        """
        pace = self._pace
        while self._inbox and self._inbox[0][1] in self._controls and self._next_script is None:
            if pace.limit_us > self.run.scheduler.now_us:
                return
            if pace.goal_us is not None and self._inbox[0][1] == "/link":
                return
            number, path, body = self._inbox.popleft()
            self._unanswered.add(number)
            try:
                self._answer(number, {"ok": True} | (self._controls[path](body) or {}))
            except BadRequest as error:
                self._answer(number, {"ok": False, "message": str(error)})

    def _begin_frame(self, clock_ms: float) -> None:
        if self._inbox and self._inbox[0][1] not in self._controls and self._pace.goal_us is None:
            self._act(*self._inbox.popleft())
        if not self._has_failed:
            self._pace.begin_frame(clock_ms)

    def _act(self, number: int, path: str, body: str) -> None:
        self._unanswered.add(number)
        if self._has_failed:
            self._answer(number, {"ok": False, "message": "this run has failed; go back, or start a new run"})
        elif len(body) > _MAX_BODY_CHARACTERS:
            self._answer(number, {"ok": False, "message": "this request is too long; shorten it"})
        else:
            self.run.act(path, body, partial(self._answer, number))
            self._reached_us = self.run.scheduler.now_us
            self._replayed = self._pace.stop_us = self._pace.held = None

    def _step(self) -> bool:
        while not self._has_failed:
            if self.run.step(self._pace.limit_us, self._pace.held):
                return True
            if not self._pace.extend_step(is_quiet=self._is_quiet()):
                break
        return False

    def _is_quiet(self) -> bool:
        """Whether the web UI has nothing new to show, and no message is about to arrive."""
        cluster, soon_us = self.run.cluster, self.run.scheduler.now_us + 3 * STEP_US
        return cluster.model.history.end == self._next_record and not any(
            flight.fate != "held" and flight.arrives_us <= soon_us
            for flight in cluster.network.flights.values()
        )

    def _end_frame(self) -> None:
        pace, run = self._pace, self.run
        now_us = run.scheduler.now_us
        self._reached_us = max(self._reached_us, now_us)
        if now_us == pace.goal_us:
            pace.goal_us = None
        if pace.goal_us is None:
            self._send_records()
        if self._replayed is not None and now_us == self._replayed.end_us and pace.held is None:
            is_same = run.cluster.network.fingerprint == self._replayed.fingerprint
            self._notice(
                "The link ends here, and the replay was exact. Go on, or go back and decide otherwise."
                if is_same
                else "The link ends here. It was made with other code, so this replay differs from its run."
            )
            self._replayed = None
            pace.stop_us = None
            pace.is_stopped = True
        if run.actions != self._told_actions:
            self._told_actions = list(run.actions)
            actions = [{"timeUs": action.time_us, "words": action.words()} for action in run.actions]
            self._send_message({"type": "actions", "actions": actions})
        self._send_changed(self._time_message())

    # Messages to the web UI --------------------------------------------------------------------
    def _send_records(self) -> None:
        cluster = self.run.cluster
        session = self.run.session
        prompt = self.run.prompt
        history, passing, cluster.passing = cluster.model.history, cluster.passing, []
        records = None if self._next_record is None else history.after(self._next_record)
        self._next_record = history.end
        if records is None:
            message = session.hello()
            slow = [cluster.record_of(flight) for flight in cluster.network.flights.values()]
            message["records"] = [*message["records"], *passing, *slow]
            self._send_message(message)
            prompt.printed = prompt.output
        else:
            self._send_changed(session.news([*records, *passing]))
        if prompt.printed:
            self._send_message({"type": "printed", "text": prompt.printed})
            prompt.printed = ""

    def _time_message(self) -> dict[str, Any]:
        pace = self._pace
        run = self.run
        script = self.run.script()
        is_still = pace.is_stopped and pace.goal_us is None
        return {
            "type": "time",
            "startMs": self._start_ms,
            "nowUs": run.scheduler.now_us,
            "reachedUs": self._reached_us,
            "goalUs": pace.goal_us,
            "stopped": pace.is_stopped or self._has_failed,
            "slowness": pace.slowness,
            "seed": script.seed,
            "members": script.members,
            "done": run.done,
            "holdsVotes": run.cluster.network.holds_votes,
            "isCommandRunning": run.prompt.is_running,
            "flights": [
                run.cluster.record_of(flight) for flight in run.cluster.network.flights.values() if is_still
            ],
        }

    def _answer(self, number: int, answer: Answer) -> None:
        if number in self._unanswered:
            self._unanswered.remove(number)
            if self._pace.goal_us is None and self._next_script is None:
                self._send_records()  # so that the web UI has the records that the answer refers to
            self._send_message({"type": "answer", "number": number, "answer": answer})

    def _notice(self, text: str) -> None:
        self._send_message({"type": "notice", "text": text})

    def _send_changed(self, message: dict[str, Any]) -> None:
        if self._told.get(message["type"]) != message:
            self._told[message["type"]] = message
            self._send_message(message)

    def _send_message(self, message: dict[str, Any]) -> None:
        self._send(json.dumps(message))

    # Controls ----------------------------------------------------------------------------------
    def _copy(self, body: str) -> Answer:
        return self.run.cluster.look_up(read_copy_request(body.encode(errors="replace")))._asdict()

    def _set_pace(self, body: str) -> None:
        self._pace.slowness = read_number(body, "slowness", 1, MAX_SLOWNESS)

    def _stop(self, body: str) -> None:
        self._pace.is_stopped = read_field(body, "on") is True

    def _seek(self, body: str) -> None:
        if read_field(body, "before") is None:
            held, goal_us = None, read_number(body, "timeUs", 0, self._reached_us)
        else:
            held = read_number(body, "before", 0, len(self.run.actions) - 1)
            goal_us = self.run.actions[held].time_us
        self._pace.is_stopped = True
        self._pace.goal_us = goal_us
        self._pace.held = held
        is_past = goal_us < self.run.scheduler.now_us or (held is not None and held < self.run.done)
        if is_past or self._has_failed:
            self._next_script = self.run.script(with_future=True)
        else:
            self.run.cluster.quiet_until_us = goal_us - _DETAILED_US
            if self._replayed is not None:
                self._pace.goal_us = min(goal_us, self._replayed.end_us)

    def _new(self, body: str) -> None:
        members, seed = read_number(body, "members", 1, MAX_MEMBERS), read_number(body, "seed", 0, MAX_SEED)
        self._start(Script(seed, members), 0)

    def _open(self, body: str) -> None:
        self._replay(str(read_field(body, "link")))

    def _replay(self, link: str) -> Script:
        script = from_link(link)
        first_us = script.actions[0].time_us if script.actions else script.end_us
        self._start(script, max(first_us - _LEAD_IN_US, 0))
        self._replayed = script
        self._pace.stop_us = script.end_us
        return script

    def _start(self, script: Script, goal_us: int) -> None:
        pace = self._pace
        self._next_script = script
        self._reached_us = script.end_us
        self._replayed = None
        pace.is_stopped = False
        pace.goal_us = goal_us
        pace.stop_us = None
        pace.held = None

    def _replace_run(self, script: Script) -> None:
        for number in sorted(self._unanswered):
            text = "no answer, because you went back or started another run"
            self._answer(number, {"ok": False, "message": text, "text": text, "member": "", "took_ms": 0})
        self.run = Run(script, self._start_ms)
        self.run.cluster.quiet_until_us = (self._pace.goal_us or 0) - _DETAILED_US
        self._next_script = None
        self._next_record = None
        self._has_failed = False
        self._pace.limit_us = 0
