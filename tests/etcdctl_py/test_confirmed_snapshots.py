"""A snapshot is confirmed to be current. A member without quorum is copied only where that does no harm."""

import contextlib
from functools import partial

import pytest

from miniraft.client import Client, UnavailableError
from miniraft.pb import rpc_pb2 as pb
from miniraft.testing import EtcdCluster
from tests.etcdctl_py.members import without_quorum
from tests.support.etcdctl import run_ours, run_real, running
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.waiting import until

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
    return lambda name, consistency="s": run_ours(
        *flags, "snapshot", "save", str(name), f"--consistency={consistency}"
    )


def test_a_survivor_is_not_saved_unasked(save, tmp_path):
    done = save(tmp_path / "new.db", "l")
    assert (done.code, "add --consistency=s" in done.error_text, list(tmp_path.iterdir())) == (5, True, [])


@pytest.mark.programs
def test_etcds_etcdctl_gets_no_snapshot_of_a_survivor_but_the_command_that_does(tmp_path):
    with without_quorum() as cluster:
        done = run_real("--endpoints", cluster.endpoint("n1"), "snapshot", "save", str(tmp_path / "new.db"))
    assert done.code != 0
    assert "etcdctl-py snapshot save --consistency=s FILE" in done.error_text
    assert not (tmp_path / "new.db").exists()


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


@contextlib.contextmanager
def voter_and_learner(directory, etcd=None, flags=()):
    with Processes(directory) as processes:
        voter, learner = processes.new("voter"), processes.new("learner")
        if etcd:
            voter.launcher = learner.launcher = (etcd,)
            voter.program = learner.program = ()
        voter.start(initial_cluster(voter), "new", *flags)
        addition = pb.MemberAddRequest(peerURLs=[learner.peer_url], isLearner=True)
        voter.call("Cluster/MemberAdd", addition, pb.MemberAddResponse)
        learner.start(initial_cluster(voter, learner), "existing", *flags)
        learner.status()
        yield voter, learner


def test_a_learner_is_saved_like_any_member_while_it_has_a_leader(tmp_path, monkeypatch):
    file, backups = tmp_path / "latest.db", tmp_path / "backups"
    with voter_and_learner(tmp_path) as (voter, learner):
        ours = partial(run_ours, "--endpoints", learner.client)
        for value in (b"the first value", b"the latest value"):
            voter.call("KV/Put", pb.PutRequest(key=b"key", value=value), pb.PutResponse)
            done = ours("snapshot", "save", str(file))
            assert (done.code, done.error_text, value in file.read_bytes()) == (0, "", True)
            done = ours("backup", str(backups), "--keep=1")
            assert (done.code, "Warning" in done.error_text) == (0, False), done.error_text
        assert [b"the latest value" in backup.read_bytes() for backup in backups.iterdir()] == [True]
        assert b"the latest value" in ours("snapshot", "save", "-").out
        with Client(learner.client, timeout=PATIENCE_SECONDS) as client:
            assert b"the latest value" in b"".join(client.maintenance.snapshot())
        assert "not supported for learner" in ours("get", "key", "--command-timeout=1s").error_text

        voter.process.kill()
        voter.process.wait()
        monkeypatch.setattr("miniraft.cli.snapshots._MAX_CONFIRMATION_SECONDS", 0.3)
        assert ours("snapshot", "save", str(file)).code == 5


@pytest.mark.programs
def test_a_backup_does_not_wait_for_a_learner_of_etcd(tmp_path):
    with voter_and_learner(tmp_path, real_binary("etcd")) as (voter, learner):
        flags = (f"--endpoints={voter.client},{learner.client}", "--command-timeout=1h")
        done = run_ours(*flags, "backup", str(tmp_path / "backups"))
    assert (done.code, "Warning" in done.error_text) == (0, False), done.error_text


def test_a_backup_logs_in_at_the_voter_wherever_the_learner_is_listed(tmp_path):
    with voter_and_learner(tmp_path) as (voter, learner):
        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            assert run_ours("--endpoints", voter.client, *words.split()).code == 0
        for endpoints in (f"{voter.client},{learner.client}", f"{learner.client},{voter.client}"):
            done = run_ours(
                "--endpoints", endpoints, "--user=root:secret", "backup", str(tmp_path / "backups")
            )
            assert (done.code, voter.client.encode() in done.out) == (0, True), done.error_text


def test_a_repeated_backup_renews_its_token_beside_a_learner(tmp_path):
    with voter_and_learner(tmp_path, flags=("--auth-token-ttl=2",)) as (voter, learner):
        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            assert run_ours("--endpoints", voter.client, *words.split()).code == 0
        flags = (f"--endpoints={learner.client},{voter.client}", "--user=root:secret")
        with running(tmp_path, *flags, "backup", str(tmp_path / "backups"), "--every=5s") as run:
            for count in (1, 2, 3, 4):
                run.wait_for(b"Saved", count)
                assert b"no backup" not in run.err


def test_the_advice_for_a_learner_changes_no_address(tmp_path):
    with voter_and_learner(tmp_path) as (voter, learner):
        ours = partial(run_ours, "--endpoints", voter.client, "--command-timeout=2s")
        until(lambda: learner.client.encode() in ours("member", "list").out, "the learner's client URL")
        for words in (("endpoint", "health"), ("defrag",)):
            said = ours(*words, "--cluster").error_text
            assert ("until it is promoted" in said, "--" in said) == (True, False), said
