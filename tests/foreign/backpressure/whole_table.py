"""Every workload on every path, with and without deadlines. The real etcd is the control.

The stage `seeds` runs it: pytest tests/foreign/backpressure/whole_table.py
"""

import pytest

from tests.foreign.backpressure.rig import PATHS, connected
from tests.foreign.backpressure.workloads import WORKLOADS

pytestmark = [pytest.mark.programs, pytest.mark.slow]


@pytest.mark.parametrize("system", ["miniraft", "etcd"])
@pytest.mark.parametrize("has_deadlines", [False, True], ids=["unlimited", "deadlines"])
@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_workload_succeeds(tmp_path, workload, path, has_deadlines, system):
    with connected(tmp_path, system, path, has_deadlines=has_deadlines) as connection:
        workload(connection)
