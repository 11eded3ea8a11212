"""A running member counts late heartbeats and slow applies."""

import time

import pytest

from tests.support.servers import TestCluster, put, single_config, start_server
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


def test_the_leader_counts_late_heartbeats(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            name = await cluster.wait_for_leader()
            leader = cluster.servers[name].node
            before = leader.member.metrics.heartbeats_late
            time.sleep(0.1)  # noqa: ASYNC251 (blocks the loop for five heartbeats)
            await eventually(lambda: leader.member.metrics.heartbeats_late >= before + 2)

    run_with_timeout(scenario())


def test_slow_applies_are_logged_at_most_once_a_second(tmp_path, logged):
    async def scenario():
        server = await start_server(single_config(tmp_path, warning_apply_duration_seconds=0.0))
        try:
            for number in range(20):
                await put(server, f"k{number}", "v")
            assert server.node.member.metrics.applies.slow_count >= 20
        finally:
            await server.stop()

    run_with_timeout(scenario())
    warnings = [fields for _, message, fields in logged if message == "apply request took too long"]
    assert 1 <= len(warnings) < 20
    assert warnings[0]["expected_seconds"] == 0.0
    assert warnings[0]["took_seconds"] >= 0
