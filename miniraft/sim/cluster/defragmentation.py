"""--auto-defragment in a simulated member, and the check that only one member defragments at a time."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING

from miniraft.member.maintenance.defragmentation import Defragmenter
from miniraft.member.monitoring.counters import StorageMetrics
from miniraft.sim.world import Violation

if TYPE_CHECKING:
    from miniraft.member.service import Service
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.world import World

_DUE_AFTER_MS = (0, 500, 5_000, 10_000)  # one of these
_DURATION_MS = (500, 4_000)
_SLOW_SHARE, _SLOW_ANSWER_MS = 0.7, (1_500, 3_000)


class SimDefragmenter(Defragmenter):
    """The real `Defragmenter`, except that defragmentation becomes due at random times.

    A run is too short for the database file to become fragmented.
    """

    def __init__(self, service: Service, server: SimServer, world: World) -> None:
        super().__init__(service, StorageMetrics())
        self.is_working = False
        self._host = service.host
        self._server = server
        self._world = world
        self._random = Random(f"{server.name} {world.scheduler.now_us}")
        self._due_ms = self._next_due_ms()

    async def answer(self) -> bytes:
        """Answers a peer that asks whether this member needs to defragment, sometimes provoking a race.

        In the race, the member becomes due just after it has said that it is not, and its answer is slow.
        """
        answer = await super().answer()
        is_slow = not self._world.network.is_healed and self._random.random() < _SLOW_SHARE
        if is_slow and not self._is_due():
            self._due_ms = self._host.now_ms()
            await self._host.sleep(self._random.randint(*_SLOW_ANSWER_MS))
        return answer

    def _next_due_ms(self) -> int:
        return self._host.now_ms() + self._random.choice(_DUE_AFTER_MS)

    def _is_due(self) -> bool:
        return self._host.now_ms() >= self._due_ms

    async def _defragment(self) -> None:
        self._check_alone()
        self._server.trace("defragments")
        self.is_working = True
        await self._host.sleep(self._random.randint(*_DURATION_MS))
        await super()._defragment()
        self.is_working = False
        self._due_ms = self._next_due_ms()

    def _check_alone(self) -> None:
        if self._server.is_stand_in:
            return  # it may belong to another cluster
        for other in self._world.servers:
            if other.process is not None and other.process.defragmenter.is_working:
                raise Violation(f"{self._server.name} and {other.name} defragment at the same time")
