"""`EtcdCluster.save` and `restore`, with which users' tests rehearse a restore."""

import pytest

from miniraft.client import Client, CompactedError, EtcdError, rpcs
from miniraft.pb.rpc_pb2 import StatusRequest
from miniraft.testing import EtcdCluster, ServerError
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.waiting import retry_until

pytestmark = pytest.mark.slow


def values(cluster):
    """Returns the value of the key k on each member."""
    client = cluster.client.within(PATIENCE_SECONDS)
    return [client.at(cluster.url(name)).get("k").text for name in cluster.names]


def id_of(client):
    return client.call(rpcs.STATUS, StatusRequest()).header.cluster_id


def starts(cluster):
    return [cluster.log(name).count('"starting"') for name in cluster.names]


def test_each_restore_goes_back_to_its_backup_with_a_higher_revision(etcd_cluster, tmp_path):
    cluster, client = etcd_cluster, etcd_cluster.client
    cluster_id = id_of(client)
    first_revision = client.put("k", "first").revision
    first = cluster.save()
    client.put("k", "second")
    second = cluster.save(str(tmp_path / "second.db"))
    assert second == tmp_path / "second.db"
    for backup, value in ((first, "first"), (first, "first"), (second, "second")):
        seen = client.put("k", "lost").revision
        cluster.restore(backup)
        assert values(cluster) == [value] * 3
        assert client.put("other", "").revision > seen
    with pytest.raises(CompactedError):
        client.watch("k", start=first_revision).next()
    assert id_of(client) == cluster_id
    assert [path.name for path in first.parent.glob("n?.*") if path.is_dir()] == []

    cluster.restore(first, bump=False)
    assert client.put("other", "").revision == first_revision + 1


@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_both_work_while_the_first_member_is_away(etcd_cluster, fault):
    cluster = etcd_cluster
    getattr(cluster, fault)(["n1"] if fault == "partition" else "n1")
    leader = cluster.client.at(cluster.url(cluster.wait_for_leader(other_than="n1")))
    leader.put("k", "saved")
    backup = cluster.save()
    leader.put("k", "lost")
    cluster.restore(backup)
    assert values(cluster) == ["saved"] * 3
    cluster.restart("n1")  # which would cut its links again, if the partition were still known
    assert values(cluster) == ["saved"] * 3
    cluster.partition([old := cluster.wait_for_leader()])
    cluster.wait_for_leader(other_than=old)


def test_a_restore_needs_no_quorum_but_a_backup_does(etcd_cluster):
    cluster = etcd_cluster
    cluster.client.put("k", "saved")
    backup = cluster.save()
    content = backup.read_bytes()
    cluster.kill("n1")
    cluster.kill("n2")
    with pytest.raises(ServerError, match="cannot save a backup: "):
        cluster.save(backup)
    assert backup.read_bytes() == content
    cluster.kill("n3")
    with pytest.raises(ServerError, match="no member is running"):
        cluster.save()
    cluster.restore(backup)
    assert values(cluster) == ["saved"] * 3


def test_a_restore_brings_back_the_original_members():
    with EtcdCluster(3, "--strict-reconfig-check=false") as cluster:
        client = cluster.client.at(cluster.url("n1")).within(PATIENCE_SECONDS)
        client.put("k", "saved")
        client.cluster.remove(next(member.id for member in client.cluster.members() if member.name == "n3"))
        client.cluster.add(["http://127.0.0.1:1"], learner=True)
        cluster.restore(cluster.save())
        assert sorted(member.name for member in client.cluster.members()) == cluster.names
        assert values(cluster) == ["saved"] * 3


@pytest.mark.parametrize("tls", [False, True])
def test_users_and_passwords_go_back(tls):
    def log_in(user, password):
        files = {"cacert": cluster.cacert, "cert": cluster.cert, "key": cluster.key} if tls else {}
        return Client(cluster.endpoints, user=user, password=password, **files)

    with EtcdCluster(3, "--bcrypt-cost=4", tls=tls) as cluster:
        auth = cluster.client.auth
        for user in ("root", "ann"):
            auth.add_user(user, "old")
            auth.grant_role(user, "root")
        auth.enable()
        if not tls:
            with pytest.raises(ServerError, match="root's password"):
                cluster.save()
            with pytest.raises(ServerError, match="authentication failed"):
                cluster.save(password="wrong")
        backup = cluster.save() if tls else cluster.save(password="old")
        with log_in("root", "old") as root, log_in("ann", "old") as ann:
            root.auth.delete_user("ann")
            with pytest.raises(EtcdError, match="authentication failed"):
                ann.get("k")
            cluster.restore(backup)
            assert root.auth.users() == ("ann", "root")
            assert ann.get("k") is None


def test_a_bad_file_changes_nothing(etcd_cluster, tmp_path):
    cluster = etcd_cluster
    backup = cluster.save()
    content = backup.read_bytes()
    cluster.client.put("k", "kept")
    cluster.pause("n3")
    before = starts(cluster)
    bad = {
        "empty": b"",
        "text": b"no snapshot",
        "cut": content[:-5000],
        "changed": content[:-1] + bytes([content[-1] ^ 1]),
    }
    for name, data in bad.items():
        (tmp_path / name).write_bytes(data)
    for name in (*bad, "missing"):
        with pytest.raises(ServerError, match="nothing was changed: "):
            cluster.restore(tmp_path / name)
    with pytest.raises(ServerError, match=r"cannot write .*No such file"):
        cluster.save(tmp_path / "missing" / "backup.db")
    cluster.resume("n3")
    assert (values(cluster), starts(cluster)) == (["kept"] * 3, before)
    assert list(backup.parent.glob("*.restored")) == []


def test_misuse_raises_a_server_error(tmp_path):
    cluster = EtcdCluster(1, f"--data-dir={tmp_path / 'data'}")
    for call in (cluster.save, lambda: cluster.restore("any.db")):
        with pytest.raises(ServerError, match="is not running"):
            call()
    with cluster, pytest.raises(ServerError, match="leave out --data-dir"):
        cluster.restore(cluster.save())


@pytest.mark.programs
def test_a_backup_of_the_real_etcd_is_restored_only_on_miniraft(etcd_cluster):
    with EtcdCluster(1, program=real_binary("etcd")) as real:
        retry_until(lambda: real.client.put("k", "saved"), "a write")
        backup = real.save()
        with pytest.raises(ServerError, match="only miniraft's members"):
            real.restore(backup)
        etcd_cluster.restore(backup)
    assert values(etcd_cluster) == ["saved"] * 3
