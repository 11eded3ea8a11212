"""Three real etcds, whose members convert on their own and have to agree afterwards."""

import shutil

import pytest

from miniraft.pb import rpc_pb2 as pb
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.waiting import until
from tests.tools.migrate.in_place.etcds import Session, real, start_etcd, start_miniraft, stop
from tests.tools.migrate.in_place.rounds import run_round
from tests.tools.migrate.snapshot.conftest import etcdutl_py

pytestmark = pytest.mark.programs


@pytest.mark.parametrize("seed", [0, 7])
def test_killed_under_writes(tmp_path, seed):
    run_round(tmp_path, seed)


@pytest.fixture
def processes(tmp_path):
    with Processes(tmp_path) as made:
        yield made


def three_etcds(processes, *flags):
    """Returns the members, the leader first, and their --initial-cluster."""
    members = [processes.new(f"n{number}") for number in (1, 2, 3)]
    cluster = initial_cluster(*members)
    for member in members:
        start_etcd(member, "3.5", cluster, *flags)
    for member in members:
        Session(member).put(b"first")
    leader = wait_for_leader(members)
    return sorted(members, key=lambda member: member is not leader), cluster


def keys_everywhere(members):
    served = [Session(member).served() for member in members]
    assert len({(answer["revision"], answer["hash"]) for answer in served}) == 1
    return {pair.key for pair in served[0]["pairs"]}


def test_the_last_write_is_kept_although_no_disk_says_that_it_is_committed(processes):
    """etcd writes the commit index to its log only with the next entry."""
    members, cluster = three_etcds(processes, "--backend-batch-interval", "1h")
    Session(members[0]).put(b"last")
    for member in members:
        member.process.kill()
    for member in members:
        member.kill()
        start_miniraft(member, cluster)
    assert keys_everywhere(members) == {b"first", b"last"}


def test_one_member_after_the_other_while_etcd_goes_on_writing(processes):
    """The first two have a majority before the third is converted. The first one lacks the last write."""
    (leader, first, second), cluster = three_etcds(processes)
    stop(first)
    start_miniraft(first, cluster)
    Session(leader).put(b"by two etcds")
    stop(second)
    start_miniraft(second, cluster)
    Session(first).put(b"by two minirafts")
    assert keys_everywhere([first, second]) == {b"first", b"by two etcds", b"by two minirafts"}
    leader.kill()
    start_miniraft(leader, cluster)
    assert keys_everywhere([leader, first, second]) == {b"first", b"by two etcds", b"by two minirafts"}


def test_a_promoted_learner_and_a_member_that_was_installing_a_snapshot(processes, tmp_path):
    """After a restart etcd has no entries before its snapshot, so a new member gets its keyspace."""
    flags = ("--snapshot-count", "10", "--strict-reconfig-check=false")
    first, added = processes.new("first"), processes.new("added")
    start_etcd(first, "3.5", initial_cluster(first), *flags)
    call = Session(first)
    call.put(b"first")
    empty_keyspace = shutil.copy(first.data / "member" / "snap" / "db", tmp_path)
    for _ in range(25):
        call.put(b"many")
    stop(first)
    start_etcd(first, "3.5", initial_cluster(first), *flags[2:])
    request = pb.MemberAddRequest(peerURLs=[added.peer_url], isLearner=True)
    learner = call.soon("Cluster/MemberAdd", request).member.ID
    cluster = initial_cluster(first, added)
    start_etcd(added, "3.5", cluster, *flags[2:], state="existing")
    call.soon("Cluster/MemberPromote", pb.MemberPromoteRequest(ID=learner))
    Session(added).put(b"last")
    before = [Session(member).served() for member in (first, added)]
    for member in (first, added):
        member.kill()

    # As if it had died before it renamed the leader's keyspace
    (snap_file,) = added.data.glob("member/snap/*.snap")
    database = snap_file.with_name("db")
    database.rename(snap_file.with_name(f"{snap_file.name.partition('-')[2]}.db"))
    shutil.copy(empty_keyspace, database)
    start_miniraft(first, initial_cluster(first))
    start_miniraft(added, cluster, state="existing")
    assert [Session(member).served() for member in (first, added)] == before
    assert not added.status().isLearner


@pytest.mark.parametrize("flags", [(), ("--bump-revision=1000", "--mark-compacted")])
def test_either_tool_restores_a_member_of_the_same_cluster(processes, tmp_path, flags):
    """A member that is restored from another snapshot stands at the same index, and must not get in."""
    source = processes.new("source")
    start_miniraft(source, initial_cluster(source))
    for name in ("older", "newer"):
        Session(source).put(name.encode())
        real("etcdctl", "--endpoints", source.client, "snapshot", "save", tmp_path / name)
    source.kill()
    theirs, ours, odd = members = [processes.new(name) for name in ("theirs", "ours", "odd")]
    cluster = initial_cluster(*members)

    def restore(member, snapshot):
        return (
            *("snapshot", "restore", tmp_path / snapshot, "--data-dir", member.data, "--name", member.name),
            *("--initial-cluster", cluster, "--initial-advertise-peer-urls", member.peer_url, *flags),
        )

    real("etcdutl", *restore(theirs, "newer"))
    assert etcdutl_py(*restore(ours, "newer")).returncode == 0
    real("etcdutl", *restore(odd, "older"))
    for member in members:
        start_miniraft(member, cluster)
    assert keys_everywhere([theirs, ours]) == {b"older", b"newer"}
    until(lambda: "different snapshots" in odd.log(), odd.log)
    assert "ready to serve" not in odd.log()

    odd.kill()
    shutil.rmtree(odd.data)
    real("etcdutl", *restore(odd, "newer"))
    start_miniraft(odd, cluster)
    assert keys_everywhere(members) == {b"older", b"newer"}
