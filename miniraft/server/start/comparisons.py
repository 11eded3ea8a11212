"""Runs the corruption checks that the flags and the peers ask for, and stops a member whose data differs.

`member/maintenance/corruption_checks.py` makes the decisions. If the majority is proven, the member then
starts again with a copy of its keyspace, as after any other damage (`replacement.py`). Otherwise it exits,
and its keyspace is *disputed*: no snapshot replaces it until an operator has decided, or until the other
members have confirmed it after all.

A start goes on as soon as a majority agrees. If too few members answer, it serves about three seconds later,
and keeps asking. A new cluster and a cluster of one member skip the check.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Any

from miniraft.common.background import keep_running
from miniraft.member.maintenance.comparison import POLL_MS
from miniraft.member.maintenance.corruption_checks import DataCheck, check_periodically
from miniraft.member.maintenance.findings import DataDiffers, DataDisputed
from miniraft.server.bridge import run
from miniraft.server.reporting import log
from miniraft.server.reporting.slow_start import start_step

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from miniraft.datadir.directory import DataDirectory
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.node import Node

_EMPTY_REVISION = 1


class Comparisons:
    """The background tasks in which one member compares its data with that of the others."""

    def __init__(
        self,
        node: Node,
        config: ServerConfig,
        directory: DataDirectory,
        own: Callable[[asyncio.Task[None]], None],
        *,
        is_new: bool,
    ) -> None:
        """`own` lets a task run until the member stops. `is_new`: this start has created the directory."""
        self._node = node
        self._config = config
        self._directory = directory
        self._own = own
        self._is_new = is_new
        self._check = DataCheck(node.service)

    def start_periodic(self) -> None:
        """Starts the work with the peers, the check of compactions, and that of --corrupt-check-time."""
        config, check = self._config, self._check
        is_disputed = self._directory.is_keyspace_disputed()
        seeks_confirmation = is_disputed or config.feature("InitialCorruptCheck")
        when_due = partial(check.check_when_due, seeks_confirmation=seeks_confirmation)
        self._start("the wait for a verdict on the data", check.wait_for_defeat)
        self._start("sending the results of corruption checks", check.send_notices)
        self._start("the check of the data after a copy or a request", when_due)
        if is_disputed:
            self._start("the wait for the end of a dispute", self._end_dispute_once_confirmed)
        if config.corrupt_check_time_seconds:
            self._repeat("the check for corruption", config.corrupt_check_time_seconds, check.compare_data)
        if config.feature("CompactHashCheck"):
            period_seconds = config.compact_hash_check_time_seconds
            self._repeat("the check of compactions", period_seconds, check.compare_compaction)

    async def wait_before_serving(self) -> bool:
        """Compares the data of a member that has caught up; returns False if the member stops instead.

        If no majority has answered in time, it returns True, and the comparison goes on in the background.
        """
        node = self._node
        has_nothing_to_compare = self._is_new and node.service.revision == _EMPTY_REVISION
        if self._config.feature("InitialCorruptCheck") and not has_nothing_to_compare:
            self._start("the check of the data at the start", self._check.compare_data)
            either: list[asyncio.Future[Any]] = [run(self._check.may_serve), node.stopped]
            with start_step("comparing its data with that of the other members"):
                await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        return not node.stopped.done()

    def _repeat(self, name: str, period_seconds: float, check: Callable[[], Awaitable[object]]) -> None:
        self._start(name, partial(check_periodically, self._node.service, int(period_seconds * 1000), check))

    def _start(self, name: str, check: Callable[[], Awaitable[object]]) -> None:
        async def work() -> None:
            try:
                await run(check())
            except DataDiffers as difference:
                self._node.give_up_keyspace(difference)
            except DataDisputed as dispute:
                self._stop_in_dispute(dispute)

        self._own(keep_running(name, work))

    def _stop_in_dispute(self, dispute: DataDisputed) -> None:
        """Stops the member, and marks its keyspace for the later starts."""
        try:
            self._directory.begin_dispute()
        except OSError as error:
            message = "cannot protect the keyspace from the snapshots of the leader"
            fix = "copy member/snap/db before you start this member again"
            log.event("warn", message, cause="data-differs", error=str(error), fix=fix)
        self._node.fail(dispute.advice)

    async def _end_dispute_once_confirmed(self) -> None:
        service = self._node.service
        while not service.member.provenance.is_witness:
            await service.host.sleep(POLL_MS)
        self._directory.end_dispute()
