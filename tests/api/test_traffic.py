"""Observer.Sample on simulated members: what it counts, and its bounds."""

import pytest

from miniraft.api.direct import DirectUnaryCall
from miniraft.api.metrics.traffic import MAX_ROWS, MAX_TEXT_BYTES, prefix_of
from miniraft.api.services.observer import MAX_SAMPLES
from miniraft.errors import Code
from miniraft.pb import observer_pb2 as pb
from miniraft.pb import rpc_pb2 as rpc
from tests.api.observed_cluster import ObservedCluster

SAMPLE = "/miniraft.observer.Observer/Sample"


def begin(cluster, depth=2):
    """Begins a sample of five seconds; returns the call, and the list that gets its answer."""
    answers, request = [], pb.SampleRequest(duration_ms=5000, depth=depth).SerializeToString()

    def answered(response, error):
        answers.append(error or pb.SampleResponse.FromString(response))

    return DirectUnaryCall(cluster.leader.process.api, SAMPLE, request, answered), answers


@pytest.mark.parametrize(
    ("key", "depth", "expected"),
    [
        (b"/registry/pods/default/a", 2, b"/registry/pods/"),
        (b"app/a", 2, b"app/"),
        (b"/a", 2, b"/"),
        (b"a", 1, b""),
        (b"", 1, b"\0"),
        (b"/a/b", 0, b"/a/b"),
        (b"k" * 1000, 0, b"k" * MAX_TEXT_BYTES),
    ],
)
def test_prefixes(key, depth, expected):
    assert prefix_of(key, depth) == expected


def test_only_the_requests_during_a_sample_count_and_a_transaction_by_what_it_writes():
    cluster = ObservedCluster()
    cluster.put(b"/before/a")
    _, answers = begin(cluster)
    nested = {"request_txn": {"failure": [{"request_put": {"key": b"/written/a"}}]}}
    cluster.ask("KV/Txn", rpc.TxnRequest(compare=[{"key": b"/compared/a"}], success=[nested]))
    cluster.ask("KV/Txn", rpc.TxnRequest(success=[{"request_range": {"key": b"/read/a"}}]))
    cluster.ask("KV/Range", rpc.RangeRequest(key=b"/read/a", serializable=True))
    cluster.ask("KV/Range", rpc.RangeRequest(key=b"/read/a", revision=99))
    cluster.run(5)
    found = {
        row.prefix: (row.counts.requests, row.counts.writes, row.counts.errors) for row in answers[0].prefixes
    }
    assert found == {b"/written/": (1, 1, 0), b"/read/": (3, 0, 1)}


def test_tables_are_bounded_and_lose_no_request():
    cluster = ObservedCluster()
    _, answers = begin(cluster, depth=0)
    for number in range(MAX_ROWS + 50):
        name = str(number).encode()
        cluster.ask("KV/Range", rpc.RangeRequest(key=name), seconds=0, metadata={b"user-agent": name})
    cluster.run(6)
    for table in (answers[0].clients, answers[0].prefixes):
        assert len(table) == MAX_ROWS + 1
        assert [row.counts.requests for row in table if row.is_rest] == [50]


def test_samples_are_bounded_and_counting_ends_with_the_last():
    cluster = ObservedCluster()
    api = cluster.leader.process.api
    assert cluster.ask(SAMPLE, pb.SampleRequest(duration_ms=60_001)).code == Code.INVALID_ARGUMENT
    calls = [begin(cluster)[0] for _ in range(MAX_SAMPLES)]
    assert begin(cluster)[1][0].code == Code.RESOURCE_EXHAUSTED
    for call in calls:
        call.cancel()
    assert not api.tallies
    assert not any(endpoint.is_observed for endpoint in api.endpoints.values())
