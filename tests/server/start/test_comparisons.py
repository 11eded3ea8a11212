"""With default flags, a real member whose data differs stops serving it, and the others go on."""

import asyncio
import json
import os
import shlex
import shutil
import subprocess
import sys
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from urllib.request import urlopen

import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.layout import keyspace_file
from miniraft.errors import CorruptCluster
from miniraft.member.commands import RequestKind
from miniraft.member.maintenance import comparison, corruption_checks
from miniraft.member.maintenance.findings import DataDiffers
from miniraft.pb.rpc_pb2 import (
    AlarmRequest,
    AlarmResponse,
    CompactionRequest,
    HashRequest,
    HashResponse,
    PutRequest,
    PutResponse,
)
from miniraft.server.config.values import DEFAULT_FEATURES
from miniraft.server.peers.transport import PeerTransport
from miniraft.server.start.run import ReplaceKeyspace, RunningServer, StartError
from miniraft.storage.store import Bucket
from tests.documentation.pages import procedure
from tests.support.damage import corrupt_revision
from tests.support.etcdctl import Running
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, as_asyncio, get, put
from tests.support.waiting import eventually, retry_until, run_with_timeout, until
from tests.tools.migrate.snapshot.conftest import etcdutl_py
from tests.tools.open.opened import Opened

pytestmark = pytest.mark.real_time

RIGHT = {b"k": b"the right value"}


async def diverge(cluster, name):
    """Writes k=v, which the member `name` then holds as k=w."""
    await put(cluster.servers[name], "k", "v")
    await eventually(lambda: all(get(server, "k") for server in cluster.servers.values()))
    corrupt_revision(cluster.servers[name], 2)


async def assert_the_others_write(cluster, odd):
    others = [server for name, server in cluster.servers.items() if name != odd]
    ids = {server.node.member.member_id for server in others}
    await eventually(lambda: all(server.node.member.raft.leader in ids for server in others), "a leader")
    for server in others:
        await put(server, "later", "v")


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("period", ["compact_hash_check_time_seconds", "corrupt_check_time_seconds"])
def test_a_running_member_that_differs_stops_alone(tmp_path, role, period):
    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True, **{period: 0.1}) as cluster:
            leader = await cluster.wait_for_leader()
            odd = leader if role == "leader" else cluster.followers()[0]
            node = cluster.servers[odd].node
            await diverge(cluster, odd)
            if period == "compact_hash_check_time_seconds":
                compaction = CompactionRequest(revision=2).SerializeToString()
                await as_asyncio(node.service.propose(RequestKind.COMPACT, compaction))
            assert "its data differs from that of the majority" in await node.stopped
            assert isinstance(node.damage, DataDiffers)
            await assert_the_others_write(cluster, odd)

    run_with_timeout(scenario())


def test_a_member_that_differs_does_not_start_unless_the_check_is_off(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True) as cluster:
            await diverge(cluster, "m3")
            await cluster.stop("m3")
            with pytest.raises(StartError, match=r"differs from that of the majority \(m1, m2\)"):
                await cluster.start("m3")
            await assert_the_others_write(cluster, "m3")
            await cluster.start("m3", feature_gates=DEFAULT_FEATURES - {"InitialCorruptCheck"})
            assert get(cluster.servers["m3"], "k") == "w"

    run_with_timeout(scenario())


def test_the_copy_comes_from_the_majority_and_not_from_another_member_that_differs(tmp_path, monkeypatch):
    asked, real_ask = set(), PeerTransport.ask

    def ask(transport, member_id, *arguments):
        asked.add(member_id)
        return real_ask(transport, member_id, *arguments)

    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True, feature_gates=frozenset()) as cluster:
            members = cluster.servers["m1"].node.member.cluster.members()
            asked_first, intact, odd = members
            await diverge(cluster, asked_first.name)
            await as_asyncio(cluster.servers[asked_first.name].node.hash_store())  # which commits the change
            await cluster.stop(odd.name)
            difference = DataDiffers("db", "it differs", frozenset({intact.id}))
            server = cluster.servers[odd.name] = RunningServer(
                cluster.config(odd.name), ReplaceKeyspace(difference)
            )
            monkeypatch.setattr(PeerTransport, "ask", ask)
            await server.prepare()
            assert await server.serve()
            assert (asked, get(server, "k")) == ({intact.id}, "v")

    run_with_timeout(scenario())


def test_two_members_that_differ_both_run_under_the_alarm(tmp_path, monkeypatch):
    async def scenario():
        async with TestCluster(tmp_path, 2, unsafe_no_fsync=True) as cluster:
            await diverge(cluster, "m2")
            await cluster.stop("m2")
            await cluster.start("m2")
            for server in cluster.servers.values():
                with pytest.raises(CorruptCluster):
                    await put(server, "k", "refused")
            await cluster.stop("m2")
            keyspace_file(tmp_path / "m2").unlink()
            await cluster.start("m2")
            await eventually(lambda: not cluster.servers["m2"].node.member.alarms.any, "the alarm's end")
            assert get(cluster.servers["m2"], "k") == "v"

    monkeypatch.setattr(comparison, "_ALARM_PATIENCE_MS", 50)
    run_with_timeout(scenario())


def test_a_new_cluster_does_not_wait_for_a_comparison(tmp_path, monkeypatch):
    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True) as cluster:
            await asyncio.gather(*(put(server, "k", "v") for server in cluster.servers.values()))

    monkeypatch.setattr(corruption_checks.DataCheck, "compare_data", lambda _: InlineFuture())
    run_with_timeout(scenario())


def test_a_snapshot_of_the_wrong_leader_does_not_outvote_the_right_member(tmp_path, monkeypatch):
    async def scenario():
        flags = {"snapshot_count": 10, "snapshot_catchup_entries": 1}
        async with TestCluster(tmp_path, unsafe_no_fsync=True, **flags) as cluster:
            wrong = await cluster.wait_for_leader()
            right, copy = cluster.followers()
            await diverge(cluster, wrong)
            await cluster.stop(copy)
            leader = cluster.servers[wrong]
            behind_index = leader.node.member.raft.last_index + 1
            while leader.node.member.raft.first_index <= behind_index:
                await put(leader, "later", "v")
            await cluster.start(copy)
            await eventually(lambda: cluster.servers[right].node.member.alarms.any, "the alarm")
            assert [get(cluster.servers[name], "k") for name in (right, copy)] == ["v", "w"]
            assert not cluster.servers[right].node.stopped.done()

    monkeypatch.setattr(comparison, "_ALARM_PATIENCE_MS", 50)
    run_with_timeout(scenario())


def start_all(members, *flags):
    for member in members:
        member.start(initial_cluster(*members), "new", *flags)


def stop(member):
    member.process.terminate()
    member.process.wait(PATIENCE_SECONDS)


def three_with_the_right_value(processes):
    members = [processes.new(f"m{number}") for number in (1, 2, 3)]
    start_all(members)
    members[-1].call("KV/Put", PutRequest(key=b"k", value=b"the right value"), PutResponse)
    for member in members:
        assert member.keys() == RIGHT
    return members


def spoil(member, word):
    with closing(LmdbStore(keyspace_file(member.data))) as store:
        ((place, pair),) = store.scan(Bucket.KEY)
        store.put(Bucket.KEY, place, pair.replace(b"right", word))
        store.commit_now()


def replaced_at(member):
    with urlopen(f"http://{member.client}/metrics", timeout=PATIENCE_SECONDS) as page:
        lines = page.read().decode().splitlines()
    (line,) = [line for line in lines if line.startswith("miniraft_keyspace_replaced_time_seconds ")]
    return float(line.split()[1])


def alarms(member):
    return member.call("Maintenance/Alarm", AlarmRequest(), AlarmResponse).alarms


@pytest.mark.slow
def test_a_process_replaces_a_keyspace_that_differs_and_keeps_the_old_file(tmp_path):
    with Processes(tmp_path) as processes:
        *_, odd = members = three_with_the_right_value(processes)
        stop(odd)
        spoil(odd, b"wrong")
        began = time.time()
        odd.start(initial_cluster(*members))
        assert retry_until(lambda: odd.keys(serializable=True), odd.log) == RIGHT
        assert b"the wrong value" in (odd.data / "member/snap/db.differing").read_bytes()
        assert [member.process.poll() for member in members] == [None] * 3
        assert [replaced_at(member) >= began for member in members] == [False, False, True]
        odd.call("KV/Put", PutRequest(key=b"later"), PutResponse)


def dispute_mark(member):
    return member.data / "member/snap/db.disputed"


def restart_with_wrong_values(members, words):
    """Stops all members, gives all but the first a wrong value, and starts them."""
    for member in members:
        stop(member)
    for member, word in zip(members[1:], words, strict=True):
        spoil(member, word)
    start_all(members)


def compare_as_in_the_manual(first, second, directory):
    """Pastes the commands that compare two members, and returns what the last one prints."""
    enter, copy, save, serve, list_keys, compare = procedure("monitoring.md", "If no majority agrees")
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}

    def paste(line):
        return subprocess.run(
            ["bash", "-c", line], cwd=directory, env=environment, capture_output=True, text=True
        )

    directory /= "a directory"
    directory.mkdir()
    directory = Path(paste(enter).stdout.strip())
    for name, member in (("n1", first), ("n2", second)):
        if member.process.poll() is None:
            retry_until(partial(member.keys, serializable=True), member.log)
            line = save.replace("https://10.0.0.2:2379", member.client).replace("n2.db", f"{name}.db")
        else:
            line = copy.replace("n1.db", f"{name}.db").replace("/var/lib/etcd", shlex.quote(str(member.data)))
        assert (done := paste(line)).returncode == 0, done.stderr
        assert paste(list_keys.replace("n1", name)).returncode != 0, "nothing is served yet"
        assert not (directory / f"{name}.txt").exists()
        script = f"cd {shlex.quote(str(directory))} && exec {serve.replace('n1', name)}"
        opened = Running(directory, ["bash", "-c", script], environment=environment)
        try:
            opened.wait_for(b"Serving read-only")
            assert (done := paste(list_keys.replace("n1", name))).returncode == 0, done.stderr
        finally:
            opened.interrupt()
    return paste(compare).stdout


@pytest.mark.slow
@pytest.mark.parametrize("words", [(b"wrong", b"wrong"), (b"wrong", b"other")], ids=["stopped", "alarm"])
def test_the_manuals_procedure_keeps_the_data_of_the_only_right_member(tmp_path, words):
    with Processes(tmp_path) as processes:
        right, *wrong = members = three_with_the_right_value(processes)
        restart_with_wrong_values(members, words)
        if words[0] == words[1]:
            assert right.process.wait(PATIENCE_SECONDS) == 1
            assert "monitoring.md#if-no-majority-agrees" in right.log_since_start()
            assert dispute_mark(right).exists()
            assert b"the right value" in (right.data / "member/snap/db.differing").read_bytes()
        else:
            retry_until(lambda: alarms(right), right.log)
        assert compare_as_in_the_manual(right, wrong[0], tmp_path).endswith(
            " k\n-the right value\n+the wrong value\n"
        )

        for member in wrong:
            stop(member)
        for member in wrong:
            keyspace_file(member.data).rename(tmp_path / f"{member.name}.db")
        dispute_mark(right).unlink(missing_ok=True)
        for member in members:
            if member.process.poll() is not None:
                member.start(initial_cluster(*members))
        retry_until(lambda: not alarms(right), right.log)
        for member in members:
            assert retry_until(member.keys, member.log) == RIGHT
        right.call("KV/Put", PutRequest(key=b"later"), PutResponse)


@pytest.fixture
def in_dispute(tmp_path):
    """Three members. The first has exited as the only one with the right value."""
    with Processes(tmp_path) as processes:
        members = three_with_the_right_value(processes)
        restart_with_wrong_values(members, (b"wrong", b"wrong"))
        assert members[0].process.wait(PATIENCE_SECONDS) == 1
        yield members


@pytest.fixture
def far_behind(in_dispute):
    """The same, after the other two have written more than their logs keep."""
    _, *wrong = in_dispute
    for member in wrong:
        stop(member)
        member.start(
            initial_cluster(*in_dispute), "new", "--snapshot-count=10", "--snapshot-catchup-entries=1"
        )
    write = partial(wrong[0].call, "KV/Put", PutRequest(key=b"later", value=b"write"), PutResponse)
    for _ in range(30):
        retry_until(write, wrong[0].log)
        for member in wrong:  # makes it commit its keyspace, which lets it cut its log
            retry_until(partial(member.call, "Maintenance/Hash", HashRequest(), HashResponse), member.log)
    return in_dispute


@pytest.mark.slow
def test_no_restart_far_behind_replaces_a_disputed_keyspace(far_behind, tmp_path):
    right, *wrong = far_behind

    def assert_exits_again():
        right.start(initial_cluster(*far_behind))
        assert right.process.wait(PATIENCE_SECONDS) == 1
        last_line = json.loads(right.log_since_start().splitlines()[-1])
        assert "the leader's snapshot would replace it" in last_line["error"]
        assert last_line["cause"] == "data-differs"
        assert "monitoring.md#if-no-majority-agrees" in last_line["fix"]

    assert_exits_again()
    shutil.copytree(right.data.rename(tmp_path / "old disk"), right.data)
    assert etcdutl_py("defrag", "--data-dir", right.data).returncode == 0
    assert_exits_again()

    # As the manual says, another member's log brings the right data up to date.
    last = PutRequest(key=b"last")  # its record in the log proves that the earlier writes are committed
    retry_until(partial(wrong[0].call, "KV/Put", last, PutResponse), wrong[0].log)
    for member in wrong:
        stop(member)
        keyspace_file(member.data).rename(tmp_path / f"{member.name}.db")
    with Opened(keyspace_file(right.data), "--log", wrong[0].data) as opened:
        assert opened.keys().items() >= (RIGHT | {b"later": b"write"}).items()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["db", "db.disputed"])
def test_a_dispute_ends_when_an_operator_removes_the_keyspace_or_its_mark(far_behind, name):
    disputed, other, _ = far_behind
    keyspace_file(disputed.data).with_name(name).unlink()
    disputed.start(initial_cluster(*far_behind))
    assert retry_until(disputed.keys, disputed.log) == other.keys()
    assert not dispute_mark(disputed).exists()


@pytest.mark.slow
@pytest.mark.parametrize("is_checked", ["true", "false"])
def test_a_dispute_ends_by_itself_once_all_members_have_the_same_data(in_dispute, is_checked):
    right, *wrong = in_dispute
    for member in wrong:
        stop(member)
    for member in wrong:
        keyspace_file(member.data).unlink()
    start_all(in_dispute, f"--feature-gates=InitialCorruptCheck={is_checked}")
    until(lambda: not dispute_mark(right).exists(), right.log)
    assert [retry_until(member.keys, member.log) for member in in_dispute] == [RIGHT] * 3
