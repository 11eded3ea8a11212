"""The thread that syncs the log."""

import asyncio
import threading

import pytest

from miniraft.datadir.syncs import Worker
from tests.support.patience import PATIENCE_SECONDS


@pytest.mark.real_time
def test_the_worker_runs_jobs_in_order_and_reports_on_the_loop():
    async def scenario():
        worker = Worker(asyncio.get_running_loop())
        reports, loop_thread = [], threading.current_thread()
        ended = asyncio.Event()

        def report(result, error):
            reports.append((result, error, threading.current_thread() is loop_thread))
            if len(reports) == 3:
                ended.set()

        worker.do(lambda: 1, report)
        worker.do(lambda: int("no number"), report)
        worker.do(lambda: threading.current_thread() is loop_thread, report)
        async with asyncio.timeout(PATIENCE_SECONDS):
            await ended.wait()
        worker.stop()
        assert [result for result, _, _ in reports] == [1, None, False]
        assert isinstance(reports[1][1], ValueError)
        assert all(is_on_loop for _, _, is_on_loop in reports)

    asyncio.run(scenario())
