"""One run of a simulated cluster. It depends only on its script, not on how time is split into frames."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from miniraft.common.tasks import InlineTask
from miniraft.learn.playground.cluster import TabCluster
from miniraft.learn.playground.network import MAX_DELAY_MS
from miniraft.learn.playground.prompt import Prompt
from miniraft.learn.playground.script import Action, Script, is_between
from miniraft.local.state import ClusterError
from miniraft.sim.world import Scheduler, must_not_fail, to_us
from miniraft.view.model.requests import BadRequest
from miniraft.view.sources.counted_writes import PERIOD_SECONDS
from miniraft.view.web.session import Session

if TYPE_CHECKING:
    from collections.abc import Callable

Answer = dict[str, Any]
MAX_LINE_CHARACTERS = 20_000
_MAX_ID = 1 << 53


class Run:
    """A cluster and the actions on it, of which `done` have been carried out."""

    def __init__(self, script: Script, start_ms: float) -> None:
        self.scheduler = Scheduler()
        self.cluster = TabCluster(self.scheduler, script.seed, script.members, start_ms)
        self.cluster.source.offer.posts |= {"/drop": self._drop, "/delay": self._delay, "/hold": self._hold}
        self.cluster.source.offer.posts |= {"/etcdctl": self._etcdctl, "/interrupt": self._interrupt}
        self.session = Session(self.cluster.source)
        self.prompt = Prompt(self.cluster)
        self.actions = list(script.actions)
        self.done = 0
        self._script = script
        self._answered: dict[int, Callable[[Answer], None]] = {}  # by the index of the action
        self._write()

    def script(self, *, with_future: bool = False) -> Script:
        """Returns the `Script` that replays the run up to now; `with_future` keeps the later actions too."""
        return self._script._replace(
            actions=tuple(self.actions if with_future else self.actions[: self.done]),
            end_us=self.scheduler.now_us,
            fingerprint=self.cluster.network.fingerprint,
        )

    def act(self, path: str, body: str, answered: Callable[[Answer], None]) -> None:
        """Schedules a user's action for now, discarding any later actions. The next `step` carries it out.

        `path` and `body` are the web UI's request. `answered` is called with its answer.
        """
        self.actions[self.done :] = [Action(self.scheduler.now_us, path, body)]
        self._answered[self.done] = answered

    def step(self, limit_us: int, held: int | None = None) -> bool:
        """Runs the next scheduled event or user action that is due by `limit_us`, and returns True.

        If there is none, it advances the clock and returns False. It stops before the action of index `held`.
        """
        action = self.actions[self.done] if self.done < len(self.actions) else None
        until_us = limit_us if action is None else min(limit_us, action.time_us)
        next_us = self.scheduler.next_us
        if next_us is not None and next_us <= until_us:
            self.scheduler.run_until(next_us)
            return True
        self.scheduler.run_until(until_us)
        if action is None or action.time_us > limit_us or self.done == held:
            return False
        answered = self._answered.pop(self.done, None)
        self.done += 1

        def ended(answer: Answer, error: BaseException | None) -> None:
            if isinstance(error, BadRequest | ClusterError):
                answer = {"ok": False, "message": str(error)}
            elif error is not None:
                raise error
            if answered is not None:
                answered(answer)

        InlineTask(self.session.post(action.path, action.body.encode(errors="replace")), ended)
        return True

    def _write(self) -> None:
        self.scheduler.after(to_us(PERIOD_SECONDS), self._write)
        InlineTask(self.session.write(), must_not_fail)

    # The playground's own actions --------------------------------------------------------------
    async def _drop(self, body: bytes) -> Answer:
        self.cluster.network.drop(read_number(body, "id", 1, _MAX_ID))
        return {"ok": True, "message": "dropped"}

    async def _delay(self, body: bytes) -> Answer:
        delay_ms = read_number(body, "ms", 1, MAX_DELAY_MS)
        self.cluster.network.delay(read_number(body, "id", 1, _MAX_ID), delay_ms)
        return {"ok": True, "message": f"delayed by {delay_ms} ms"}

    async def _hold(self, body: bytes) -> Answer:
        on = read_field(body, "on")
        if not isinstance(on, bool):
            raise BadRequest('"on" is missing or not a boolean; send true or false')
        self.cluster.network.hold_votes(on=on)
        text = "the network holds all requests for votes" if on else "the requests for votes travel on"
        self.cluster.source.say("", text, "partition")
        self.cluster.source.advance()
        return {"ok": True, "message": text}

    async def _etcdctl(self, body: bytes) -> Answer:
        line = read_field(body, "line")
        if not isinstance(line, str) or len(line) > MAX_LINE_CHARACTERS:
            raise BadRequest(f"a command is a text of at most {MAX_LINE_CHARACTERS} characters; shorten it")
        if self.prompt.is_running:
            raise BadRequest("another command is running; stop it first")
        return {"ok": True, "code": await self.prompt.run(line.encode(errors="replace").decode())}

    async def _interrupt(self, _body: bytes) -> Answer:
        self.prompt.interrupt()
        return {"ok": True, "message": ""}


def read_field(body: bytes | str, name: str) -> Any:
    """Returns a field of a JSON object, or None. Raises BadRequest."""
    try:
        return json.loads(body).get(name)
    except (ValueError, AttributeError, RecursionError):
        raise BadRequest("the body is not a JSON object; send one") from None


def read_number(body: bytes | str, name: str, least: int, most: int) -> int:
    """Returns a field of a JSON object that is a whole number. Raises BadRequest."""
    value = read_field(body, name)
    if not is_between(value, least, most):
        raise BadRequest(f'"{name}" must be a whole number from {least} to {most}')
    return int(value)
