import pytest

from miniraft.member.monitoring.counters import ApplyMetrics
from miniraft.server.reporting.delays import Delays

REQUEST = "/v3/kv/txn of 10.0.0.9:40"


@pytest.fixture
def delays():
    return Delays(ApplyMetrics(lambda: 0.0, slow_seconds=0.1))


@pytest.mark.parametrize(
    ("computed_ms", "request_seconds", "why"),
    [
        (20, 0.0, "the member itself was mostly idle; the machine may be overloaded or suspended"),
        (780, 0.75, f"{REQUEST} blocked it for 750 ms"),
        (780, 0.12, "the member was busy for 780 ms"),
    ],
)
def test_a_stall_is_logged_with_its_cause(delays, caplog, computed_ms, request_seconds, why):
    delays.request_blocked(9.0, "before the last tick")
    delays.ticked()
    delays.request_blocked(request_seconds, REQUEST)
    delays.request_blocked(0.01, "a short one")
    delays.tick_was_late(800, computed_ms)
    (line,) = caplog.records
    assert line.msg.message == f"event loop stalled 800 ms, heartbeats were late: {why}"


def test_a_slow_disk_is_logged_at_most_once_a_second(delays, caplog):
    for seconds in (0.9, 1.2, 1.4):
        delays.sync_took(seconds)
    (line,) = caplog.records
    assert line.msg.message == "slow fdatasync: the disk is too slow or too busy, and delays writes"
    assert line.msg.fields == {"cause": "slow-disk", "took_seconds": 1.2}
