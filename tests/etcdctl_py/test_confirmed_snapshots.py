"""A snapshot is confirmed to be current. A member without quorum is copied only where that does no harm."""

import pytest

from miniraft.client import Client, UnavailableError
from miniraft.testing import EtcdCluster
from tests.etcdctl_py.members import without_quorum
from tests.support.etcdctl import run_ours
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary

pytestmark = pytest.mark.slow

WARNING = "Warning: this snapshot may lack recent writes"


@pytest.fixture(scope="module", params=["miniraft", pytest.param("etcd", marks=pytest.mark.programs)])
def survivor(request):
    with without_quorum(real_binary("etcd") if request.param == "etcd" else None) as cluster:
        yield cluster.endpoint("n1")


@pytest.fixture
def save(survivor, monkeypatch):
    monkeypatch.setattr("miniraft.cli.snapshots._MAX_CONFIRMATION_SECONDS", 0.3)
    flags = ("--endpoints", survivor, "--command-timeout=1h")
    return lambda name: run_ours(*flags, "snapshot", "save", str(name))


def test_a_survivor_is_saved_with_a_warning(save, tmp_path):
    done = save(tmp_path / "new.db")
    assert (done.code, len((tmp_path / "new.db").read_bytes()) % 512) == (0, 32)
    assert done.error_text.startswith(WARNING)


def test_an_unconfirmed_snapshot_does_not_go_to_standard_output(save):
    done = save("-")
    assert (done.code, done.out, "give the name of a new file" in done.error_text) == (5, b"", True)


def test_a_survivor_replaces_no_file(save, tmp_path):
    (tmp_path / "backup.db").write_bytes(b"newer")
    done = save(tmp_path / "backup.db")
    assert (done.code, "give the name of a new file" in done.error_text) == (5, True)
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == {"backup.db": b"newer"}


def test_a_program_has_to_ask_for_the_snapshot_of_a_survivor(survivor):
    with Client(survivor, timeout=PATIENCE_SECONDS) as client:
        with pytest.raises(UnavailableError):
            client.within(0.3).maintenance.snapshot().next()
        assert len(b"".join(client.maintenance.snapshot(serializable=True))) % 512 == 32


def test_the_client_leaves_a_member_that_is_cut_off():
    with EtcdCluster(3, "--election-timeout=500") as cluster:
        leader = cluster.wait_for_leader()
        behind = next(name for name in cluster.names if name != leader)
        cluster.partition([behind])
        cluster.client.at(cluster.endpoint(leader)).put("key", "the latest value")
        with Client([cluster.url(behind), cluster.url(leader)], timeout=PATIENCE_SECONDS) as client:
            client._connection.endpoints.prefer(cluster.url(behind))
            assert b"the latest value" in b"".join(client.maintenance.snapshot())
