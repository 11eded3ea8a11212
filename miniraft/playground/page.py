"""Exchanges the messages of `cluster/web/server.py` with the page, without a server."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from miniraft.cluster.layout import ClusterError
from miniraft.cluster.web.counted_writes import PERIOD_SECONDS, CountedWrites
from miniraft.cluster.web.members import Members
from miniraft.cluster.web.observer import Observer
from miniraft.cluster.web.records import request_record
from miniraft.cluster.web.requests import ANY, BadRequest, read_action, read_key_request, read_writer_switch
from miniraft.playground.cluster import TabCluster
from miniraft.playground.pace import Pace
from miniraft.playground.prompt import Prompt
from miniraft.sim.world import Scheduler, must_not_fail, to_us
from miniraft.tasks import Task

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.cluster.web.records import Record
    from miniraft.cluster.web.requests import KeyAnswer, KeyRequest


class Page:
    """A cluster, and the single page that shows it.

    `send` is called with each message for the page, as JSON. `wait` is passed to `Prompt`. Times are those of
    the browser, in milliseconds since the epoch.
    """

    def __init__(
        self, send: Callable[[str], None], clock_ms: float, seed: int, wait: Callable[[], bool]
    ) -> None:
        self.scheduler = Scheduler()
        self._pace = Pace(self.scheduler, clock_ms)
        self._cluster = TabCluster(self.scheduler, self._pace, seed)
        self._send = send
        self._observer = Observer()
        self._writes = CountedWrites()
        layout = self._cluster.layout
        self._members = Members(
            self._cluster.view, self._cluster.exchange, lambda: self.scheduler.now_us / 1e6
        )
        self._prompt = Prompt(self._cluster.world, self._pace, wait, self._print)
        self._send_message(
            {
                "type": "hello",
                "folder": "in this tab",
                "etcdctl": "etcdctl",
                "members": [{"name": member.name, "url": member.name} for member in layout.members],
                "writer": self._writes.state,
                "sinceMs": 0,
                "records": [],
            }
        )
        self._write()

    def advance(self, clock_ms: float) -> None:
        """Advances the cluster to the current time, and sends all changes."""
        self._pace.advance(clock_ms)
        events, self._cluster.events = self._cluster.events, []
        records = self._observer.observe(self._cluster.view(), events, self._pace.shown_ms)
        if records:
            self._send_news(records)

    def receive(self, number: int, path: str, body: str) -> None:
        """Handles a request of the page. Its answer, which may be sent later, has the same number."""

        def done(answer: dict[str, Any], error: BaseException | None) -> None:
            if isinstance(error, BadRequest | ClusterError):
                answer = {"ok": False, "message": str(error)}
            elif error is not None:
                raise error
            self._send_message({"type": "answer", "number": number, "answer": answer})

        Task(self._answer(path, body.encode()), done)

    async def _answer(self, path: str, body: bytes) -> dict[str, Any]:
        if path == "/member":
            action = read_action(body)
            return _done(await self._cluster.execute(action.command, action.member))
        if path == "/key":
            return (await self._ask(read_key_request(body), writer=False))._asdict()
        if path == "/writer":
            switch = read_writer_switch(body)
            if switch.member != ANY:
                self._cluster.layout.member(switch.member)
            message = self._writes.switch(switch)
            self._send_news([])
            return _done(message)
        if path == "/pace":
            self._pace.slow_down(int(json.loads(body)["slowness"]))
            return _done("")
        if path == "/interrupt":
            self._prompt.interrupt()
            return _done("")
        return {"code": self._prompt.run(json.loads(body)["line"])}

    async def _ask(self, request: KeyRequest, *, writer: bool) -> KeyAnswer:
        asked_ms = self._pace.shown_ms
        answer = await self._members.ask(request)
        if writer:
            self._writes.answered(answer)
        self._send_news([request_record(request, answer, asked_ms, writer=writer)])
        return answer

    def _write(self) -> None:
        """Sends the writer's next write if it is on, and schedules the next call."""
        self.scheduler.after(to_us(PERIOD_SECONDS), self._write)
        request = self._writes.next() if self._writes.is_on else None
        if request is not None:
            Task(self._ask(request, writer=True), must_not_fail)

    def _send_news(self, records: list[Record]) -> None:
        self._send_message({"type": "news", "writer": self._writes.state, "records": records})

    def _print(self, text: str) -> None:
        self._send_message({"type": "printed", "text": text})

    def _send_message(self, message: dict[str, Any]) -> None:
        self._send(json.dumps(message))


def _done(message: str) -> dict[str, Any]:
    return {"ok": True, "message": message}
