"""The benchmark of recovery runs on real members."""

import pytest

from benchmarks import recovery
from benchmarks.clusters import make_certificate
from benchmarks.environment import systems


@pytest.mark.slow
def test_every_watch_and_lease_recovers(tmp_path, monkeypatch):
    monkeypatch.setattr(recovery, "_TTL_SECONDS", 600)
    with systems(None, make_certificate(tmp_path))["miniraft"]() as cluster:
        cluster.start()
        recovery.write_history(cluster, 3000)
        revision, process_ids = cluster.revision(), cluster.process_ids()
        assert recovery.recover(cluster, watch_count=300, lease_count=20).lost_leases == 0
        assert cluster.revision() == revision + 3 > 3000
        assert len({*process_ids, *cluster.process_ids()}) == 4
        recovery.enable_authentication(cluster)
        assert recovery.recover(cluster, watch_count=30, lease_count=2).lost_leases == 0
