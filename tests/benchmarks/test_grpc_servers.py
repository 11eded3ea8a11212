"""The comparison with grpcio's server runs; `compare` checks each response."""

import pytest

from benchmarks.grpc_servers import compare


@pytest.mark.slow
def test_both_servers_echo_and_report_their_cpu_time():
    assert min(compare(at_once=50, calls=200, rounds=1)) > 0
