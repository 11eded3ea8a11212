"""Parsing the output of the load generators."""

from collections import Counter

import pytest

from benchmarks.__main__ import choose
from benchmarks.clusters import calls_by_status
from benchmarks.loads import PUT, H2load, LoadError, Outcome, Run, Wrk, all_loads, percentile
from benchmarks.reconnect import seconds_in

H2LOAD = """\
Main benchmark duration is over for thread #0. Stopping all clients.
Stopped all clients for thread #0

finished in 1.34s, 2194.00 req/s, 198.82KB/s
requests: 2194 total, 2194 started, 2194 done, 2190 succeeded, 4 failed, 4 errored, 0 timeout
status codes: 2190 2xx, 0 3xx, 0 4xx, 0 5xx
"""
WRK = """\
Running 1s test @ http://127.0.0.1:13781/v3/kv/put
  1 threads and 2 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     1.58ms    2.36ms  15.27ms   85.92%
    Req/Sec     2.97k     1.23k    4.93k    80.00%
  Latency Distribution
     50%  385.00us
     75%    1.86ms
     90%    5.03ms
     99%   10.99ms
  3000 requests in 1.01s, 0.95MB read
Requests/sec:   2945.00
Transfer/sec:      0.94MB
"""
PUTS = H2load(name="put", path=PUT, message=b"", connections=16)
JSON = Wrk(name="JSON put", path="/v3/kv/put", body={})


def h2load(tmp_path, calls):
    elapsed_us = range(100, 0, -1)
    (tmp_path / "log").write_text("".join(f"1797497403376821\t200\t{us}000\n" for us in elapsed_us))
    return PUTS.outcome(Run(H2LOAD, tmp_path, Counter(calls)))


def test_output_of_h2load(tmp_path):
    # 500 calls were answered during the warm-up, and 16 were cancelled at the end.
    assert h2load(tmp_path, {"OK": 2690, "Unknown": 16}) == Outcome(2194.0, 2190, 4, 51.0, 100.0)


@pytest.mark.parametrize("status", ["Unknown", "Canceled", "ResourceExhausted"])
def test_grpc_errors_that_h2load_counts_as_successes(tmp_path, status):
    outcome = h2load(tmp_path, {"OK": 2500, status: 219 + (16 if status != "ResourceExhausted" else 0)})
    assert (outcome.succeeded, outcome.errors) == (2190 - 219, 4 + 219)
    assert outcome.per_second == pytest.approx(2194 * 0.9)


def test_calls_that_the_server_did_not_count_are_errors(tmp_path):
    assert h2load(tmp_path, {})[:3] == (0.0, 0, 2194)


def test_output_of_wrk(tmp_path):
    assert JSON.outcome(Run(WRK, tmp_path, Counter())) == Outcome(2945.0, 3000, 0, 0.385, 10.99)


def test_http_errors_and_broken_connections_are_errors(tmp_path):
    trouble = "  Socket errors: connect 0, read 3, write 0, timeout 4\n  Non-2xx or 3xx responses: 1500\n"
    outcome = JSON.outcome(Run(WRK.replace("Requests/sec", f"{trouble}Requests/sec"), tmp_path, Counter()))
    assert outcome[:3] == (1472.5, 1500, 1507)


def test_unexpected_output_is_shown(tmp_path):
    with pytest.raises(LoadError, match="unable to connect"):
        JSON.outcome(Run("unable to connect to 127.0.0.1:1\n", tmp_path, Counter()))


def test_a_percentile_is_a_value_that_occurred():
    assert [percentile([1, 2, 3, 4], fraction) for fraction in (0, 0.5, 0.99, 1)] == [1, 3, 4, 4]
    assert percentile([], 0.5) == 0


def test_calls_are_summed_by_status():
    metrics = """\
# TYPE grpc_server_handled_total counter
grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_type="unary"} 2e+06
grpc_server_handled_total{grpc_method="Range",grpc_code="OK"} 5
grpc_server_handled_total{grpc_code="Unavailable",grpc_method="Put"} 1
grpc_server_started_total{grpc_method="Put"} 7
"""
    assert calls_by_status(metrics) == {"OK": 2_000_005, "Unavailable": 1}


def test_rows_are_selected_by_parts_of_their_names():
    names = [load.name for load in all_loads()]
    assert len(set(names)) == len(names)
    assert choose(names, None) == names
    assert choose(names, ["tls PUT, 100x10", "JSON"]) == ["JSON put 64", "JSON range 64", "TLS put, 100×10"]
    assert choose(names, ["defragment"]) == []


def test_clients_that_reconnect_count_only_if_all_have_got_the_value():
    output = """\
finished in 950.50ms, 1052.08 req/s, 225.01KB/s
requests: 1000 total, 1000 started, 1000 done, 1000 succeeded, 0 failed, 0 errored, 0 timeout
traffic: 213.87KB (219000) total, 25.39KB (26000) headers (space savings 48.00%), 120.12KB (123000) data
"""
    assert seconds_in(output) == 0.9505
    for failed in (output.replace("(123000)", "(0)"), output.replace("1000 succeeded", "999 succeeded")):
        with pytest.raises(LoadError):
            seconds_in(failed)
