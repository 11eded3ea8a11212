"""Backpressure with other HTTP/2 implementations: each workload of `whole_table.py` on one path."""

import pytest

from tests.foreign.backpressure import workloads
from tests.foreign.backpressure.rig import connected

pytestmark = pytest.mark.programs


@pytest.mark.parametrize(
    ("workload", "path", "has_deadlines"),
    [
        (workloads.small_values, "grpc-proxy", True),
        (workloads.large_values, "haproxy", False),
        (workloads.more_than_fits, "haproxy", True),
        (workloads.long_and_short_lists, "nginx", True),
        (workloads.watches_and_renewals, "grpc-proxy", False),
        (workloads.sigterm_with_requests_pending, "grpcio", False),
    ],
)
def test_a_workload_succeeds(tmp_path, workload, path, has_deadlines):
    with connected(tmp_path, "miniraft", path, has_deadlines=has_deadlines) as connection:
        workload(connection)
