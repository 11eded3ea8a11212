"""Any running cluster as a source: `miniraft view` reaches its members as a client does."""

from __future__ import annotations

import asyncio
import shlex
import time
from typing import TYPE_CHECKING

from miniraft.local.state import ClusterError
from miniraft.view.sources.live import LiveSource
from miniraft.view.sources.source import Offer
from miniraft.view.sources.tracker import explained

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.view.sources.caller import Access

LOOK_SECONDS = 30.0  # for each member to answer or fail, even on a busy machine
ELECTION_SECONDS = 5.0  # for a leader to be elected, without which no login succeeds
_COMPOSE_WORDS = {
    "kill": "kill",
    "stop": "stop",
    "pause": "pause",
    "resume": "unpause",
    "restart": "start",
}


class Remote(LiveSource):
    """The source for a cluster that something else runs, given its client URLs.

    `compose` is the beginning of a Docker Compose command line if Compose runs the members, else empty.
    """

    def __init__(self, urls: Sequence[str], access: Access, compose: Sequence[str] = ()) -> None:
        self._remedy = _remedy(access)
        super().__init__(access, Offer(), f"start the view again, and {self._remedy}")
        self._urls = urls
        self._compose = shlex.join(compose)
        view = "miniraft view"
        if compose:
            self.container = f"{self._compose} exec view"
            self.offer.kind = "compose"
            view = f"{self.container} miniraft view"
            self.offer.commands = {
                name: f"{self._compose} {word} {{name}}" for name, word in _COMPOSE_WORDS.items()
            }
            self.offer.commands["doctor"] = f"{self.container} miniraft doctor"
            self.offer.facts = {"etcdctl": f"{self.container} etcdctl-py"}
        self._process_commands = self.offer.commands
        self._network_commands = {"partition": f"{view} partition {{groups}}", "heal": f"{view} heal"}

    async def start(self) -> None:
        for url in self._urls:
            self.tracker.follow(url)
        await super().start()

    def advance(self) -> None:
        states = [state for member in self.model.members if (state := self.model.state_of(member.name))]
        if states:
            allowed = any(state.allows_partitions for state in states)
            self.offer.can = ("partition", "key", "writer") if allowed else ("key", "writer")
            self.offer.commands = self._process_commands | (self._network_commands if allowed else {})
        super().advance()

    async def look(self, *, may_wait: bool) -> None:
        """Waits until every member that can be found has answered or failed.

        Raises ClusterError if none has answered, unless `may_wait` is set and the failure may be temporary.
        """
        began, targets = time.monotonic(), self.tracker.targets
        while (waited_seconds := time.monotonic() - began) < LOOK_SECONDS:
            self.advance()
            self.tracker.discover()
            may_elect = waited_seconds < ELECTION_SECONDS and any(
                target.is_delayed for target in targets.values()
            )
            if not may_elect and all(target.is_settled for target in targets.values()):
                break
            await asyncio.sleep(0.02)
        given = [targets[url] for url in self._urls]
        if any(target.name for target in given) or (
            may_wait and not all(target.is_refused for target in given)
        ):
            return
        why = (
            f"\n  {target.url}: {explained(target.failure, self._remedy) if target.failure else 'no answer'}"
            for target in given
        )
        raise ClusterError(
            f"no member can be viewed; check --endpoints, the certificates and the user{''.join(why)}"
        )


def _remedy(access: Access) -> str:
    if access.token:  # it would be sent instead of a user
        return "give a valid --auth-jwt-token of root, or --user root instead"
    if access.user:
        return "give --user root with its current password"
    return "give --user root, or root's certificate"
