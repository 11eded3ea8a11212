"""`EtcdCluster`, the cluster for users' tests: members to kill, pause and restart."""

import re
import sys
from urllib.request import urlopen

import pytest

from miniraft.client import CompactedError, InvalidRequestError, prefix
from miniraft.client import put as put_key
from miniraft.pb.peer_pb2 import DescribeReply
from miniraft.testing import EtcdCluster, ServerError
from tests.support.etcdctl import run_ours
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


def put(cluster, names, key, value, *flags):
    endpoints = ",".join(cluster.endpoint(name) for name in names)
    return run_ours("--endpoints", endpoints, *flags, "put", key, value)


def get(cluster, name, key):
    return run_ours("--endpoints", cluster.endpoint(name), "get", "--print-value-only", key).out.decode()


def started_at(cluster, name):
    """Returns the start time in a member's metrics, in seconds since the epoch."""
    with urlopen(f"{cluster.url(name)}/metrics", timeout=PATIENCE_SECONDS) as answer:
        return float(re.search(r"^process_start_time_seconds (.*)$", answer.read().decode(), re.MULTILINE)[1])


def test_kill_pause_and_restart(etcd_cluster):
    cluster = etcd_cluster
    first = cluster.wait_for_leader()
    assert put(cluster, cluster.names, "k", "1").out == b"OK\n"
    before = started_at(cluster, first)
    cluster.kill(first)
    second = cluster.wait_for_leader(other_than=first)
    others = [name for name in cluster.names if name != first]
    assert put(cluster, others, "k", "2").out == b"OK\n"

    last = next(name for name in others if name != second)
    cluster.pause(last)
    refused = put(cluster, [second], "k", "3", "--command-timeout", "500ms")
    assert refused.code == 1
    cluster.resume(last)
    cluster.restart(first)
    cluster.wait_for_leader()
    for name in cluster.names:
        assert get(cluster, name, "k") in ("2\n", "3\n")  # an unanswered write may have happened
    assert '"msg"' in cluster.log(first)
    assert started_at(cluster, first) > before


@pytest.mark.parametrize("turn", [1, 2])
def test_the_fixture_is_healthy_and_empty_each_time(etcd_cluster, turn):
    """Each run leaves data, a paused member and a killed member for the next."""
    client = etcd_cluster.client
    assert client.get_range(prefix("")).total == 0
    assert client.leases.list() == ()
    for endpoint in etcd_cluster.endpoints:
        assert client.at(endpoint).within(1).get("k") is None
    client.put("k", str(turn), lease=client.leases.grant(60))
    etcd_cluster.pause("n2")
    etcd_cluster.kill("n3")


def test_a_reset_deletes_everything_and_restarts_no_member(etcd_cluster):
    before = [etcd_cluster.log(name) for name in etcd_cluster.names]
    client = etcd_cluster.client
    revision = client.put("k", "v", lease=client.leases.grant(60)).revision
    client.auth.add_user("ann", "secret")
    client.auth.add_role("reader")
    etcd_cluster.reset()
    client = etcd_cluster.client
    assert client.get_range(prefix("")).total == 0
    assert (client.leases.list(), client.auth.users(), client.auth.roles()) == ((), (), ())
    with pytest.raises(CompactedError):  # the history is gone, too
        client.watch("k", start=revision).next()
    assert [etcd_cluster.log(name).count('"starting"') for name in etcd_cluster.names] == [
        log.count('"starting"') for log in before
    ]


def test_a_reset_recreates_the_cluster_if_authentication_is_enabled(etcd_cluster):
    client = etcd_cluster.client
    client.put("k", "v")
    client.auth.add_user("root", "secret")
    client.auth.grant_role("root", "root")
    client.auth.enable()
    leader = etcd_cluster.wait_for_leader()
    etcd_cluster.kill(leader)
    etcd_cluster.wait_for_leader(other_than=leader)
    etcd_cluster.reset()
    assert etcd_cluster.client.get("k") is None


def test_a_reset_recreates_the_cluster_if_the_membership_changed():
    with EtcdCluster(1, "--strict-reconfig-check=false") as cluster:
        cluster.client.cluster.add(["http://127.0.0.1:1"], learner=True)
        cluster.reset()
        assert len(cluster.client.cluster.members()) == 1


def test_flags_and_the_client_with_tls():
    with EtcdCluster(1, "--max-txn-ops=1", tls=True) as cluster:
        cluster.client.put("k", "v")
        with pytest.raises(InvalidRequestError, match="too many operations"):
            cluster.client.transaction(then=[put_key("a", ""), put_key("b", "")])


def test_etcdctl_reaches_a_single_member_with_tls():
    with EtcdCluster(1, tls=True) as cluster:
        files = ("--cacert", str(cluster.cacert), "--cert", str(cluster.cert), "--key", str(cluster.key))
        url = cluster.url("n1")
        assert url.startswith("https://")
        assert run_ours("--endpoints", url, *files, "put", "k", "v").out == b"OK\n"
        directory = cluster.cacert.parent.parent
    assert not directory.exists()


def test_misuse_raises_a_server_error():
    with pytest.raises(ServerError, match="from 1 to 7"):
        EtcdCluster(0)
    cluster = EtcdCluster(1)
    with pytest.raises(ServerError, match="is not running"):
        cluster.kill("n1")
    with cluster:
        with pytest.raises(ServerError, match="no member 'n9'"):
            cluster.kill("n9")
        with pytest.raises(ServerError, match="is not paused"):
            cluster.resume("n1")
    with pytest.raises(ServerError, match="was closed; create a new one"):
        cluster.start()
    with (
        pytest.raises(ServerError, match="not defined: -nosuch"),
        EtcdCluster(1, "--nosuch"),
    ):
        pass


@pytest.mark.slow
def test_a_partition_holds_across_restarts_and_pauses_until_it_is_healed(etcd_cluster):
    cluster = etcd_cluster
    cluster.pause("n3")
    cluster.partition(["n1"], ["n2"])
    cluster.restart("n1")
    cluster.restart("n2")
    cluster.resume("n3")
    cluster.restart("n1")

    def has_stood_twice(name):  # since its start: time enough for an election
        return cluster.log(name).rpartition('"starting"')[2].count("requesting pre-votes") >= 2

    until(lambda: has_stood_twice("n1") and has_stood_twice("n2"), "elections to fail")
    assert cluster.leader is None
    cluster.partition(["n1", "n2"], ["n3"])
    assert cluster.wait_for_leader() != "n3"
    assert put(cluster, ["n1"], "k", "1", "--command-timeout", "60s", "--dial-timeout", "60s").out == b"OK\n"
    behind = cluster.client.at(cluster.url("n3"))
    assert behind.get("k", serializable=True) is None
    cluster.pause("n3")
    cluster.heal()
    cluster.resume("n3")
    assert behind.within(PATIENCE_SECONDS).get("k").text == "1"


@pytest.mark.slow
@pytest.mark.parametrize("tls", [True, False])
def test_a_partition_needs_no_user_and_reset_heals_it(tls):
    with EtcdCluster(tls=tls) as cluster:
        cluster.partition(["n1"], ["n2"])
        cluster.reset()
        auth = cluster.client.auth
        auth.add_user("root", "password")
        auth.add_role("root")
        auth.grant_role("root", "root")
        auth.enable()
        old = cluster.wait_for_leader()
        cluster.partition([old])
        cluster.wait_for_leader(other_than=old)


@pytest.mark.parametrize(
    ("groups", "words"),
    [
        ((["n1"], ["n7"]), "no member 'n7'"),
        ((["n1"], ["n1", "n2"]), "n1 is in two groups"),
        (("n1", "n2"), r"write \['n1'\]"),
        ((["n1", "n2", "n3"],), "split nothing"),
        ((), "split nothing"),
    ],
)
def test_bad_groups_are_refused(etcd_cluster, groups, words):
    with pytest.raises(ServerError, match=words):
        etcd_cluster.partition(*groups)


def test_every_member_serves_before_a_test_can_cut_it_off():
    """A member follows its leader a moment before it serves. Cut off in that moment, it would never serve."""

    def assert_all_serve_alone():
        for log in map(cluster.log, cluster.names):
            assert log.count("ready to serve client requests") == log.count('"starting"')
        cluster.partition(["n1"], ["n2"], ["n3"])
        for name in cluster.names:
            member = cluster.client.at(cluster.endpoint(name)).within(PATIENCE_SECONDS)
            assert member.get("k", serializable=True) is None

    with EtcdCluster(3) as cluster:
        assert_all_serve_alone()
        cluster.kill("n3")
        cluster.reset()
        assert_all_serve_alone()


def test_the_cluster_starts_although_its_flags_refuse_our_client():
    with EtcdCluster(1, "--client-cert-allowed-hostname=other", tls=True) as cluster:
        assert cluster.leader == "n1"


def test_members_that_are_still_starting_have_no_leader(etcd_cluster, monkeypatch):
    """They answer before they have an id, and all agree on the leader 0."""
    monkeypatch.setattr(etcd_cluster, "_ask", lambda name, *_: DescribeReply(member_name=name))
    assert etcd_cluster.leader is None


# Another program ----------------------------------------------------------------------------
@pytest.mark.programs
@pytest.mark.slow
@pytest.mark.parametrize(("version", "tls"), [("3.5", True), ("3.5", False), ("3.4", False)])
def test_the_real_etcd_is_killed_paused_restarted_and_reset(version, tls):
    with EtcdCluster(program=real_binary("etcd", old=version == "3.4"), tls=tls) as cluster:
        client = cluster.client.within(PATIENCE_SECONDS)
        assert client.maintenance.status().version.startswith(version)
        assert "miniraft" not in cluster.log("n1").replace("miniraft-", "")  # but for directory and token
        client.put("k", "v")
        first = cluster.wait_for_leader()
        cluster.kill(first)
        second = cluster.wait_for_leader(other_than=first)
        cluster.restart(first)
        assert client.at(cluster.url(first)).get("k").text == "v"
        with pytest.raises(ServerError, match="only miniraft cuts its links"):
            cluster.partition([second])
        cluster.pause(first)
        cluster.reset()
        client = cluster.client.within(PATIENCE_SECONDS)
        assert client.at(cluster.url(first)).get("k") is None

        client.auth.add_user("root", "secret")
        client.auth.add_role("root")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        leader = cluster.wait_for_leader()
        cluster.stop(leader)
        cluster.wait_for_leader(other_than=leader)
        cluster.reset()
        assert cluster.client.within(PATIENCE_SECONDS).get("k") is None


@pytest.mark.programs
def test_the_real_etcd_says_which_flag_is_wrong():
    with (
        pytest.raises(ServerError, match="n1 exited 2: flag provided but not defined: -nosuch"),
        EtcdCluster(1, "--nosuch", program=real_binary("etcd")),
    ):
        pass


def test_a_program_that_is_missing_or_fails_is_named():
    for missing in ("no-such-etcd", "/", []):
        with pytest.raises(ServerError, match="there is no such program"):
            EtcdCluster(program=missing)
    failing = (sys.executable, "-c", "raise SystemExit('no etcd here')")
    with pytest.raises(ServerError, match="n1 exited 1: no etcd here"), EtcdCluster(1, program=failing):
        pass
