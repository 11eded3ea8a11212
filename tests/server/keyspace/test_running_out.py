"""A member that runs out of disk, address space or readers stays up, and an operator can still work on it."""

import asyncio
import resource
import sys
import urllib.error
import urllib.request
from contextlib import aclosing, closing

import grpc
import pytest

from miniraft.client import Client, NoSpaceError
from miniraft.pb import kv_pb2
from miniraft.pb import rpc_pb2 as rpc
from miniraft.server.keyspace import snapshot_stream
from miniraft.server.server import start_server
from tests.server.keyspace.snapshots import pairs_of, run
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import as_asyncio, put, single_config
from tests.support.small_disks import fill, mounted_disk
from tests.support.values import incompressible
from tests.support.waiting import eventually, retry_until, run_with_timeout

pytestmark = pytest.mark.real_time


MEGABYTE = incompressible(1_000_000)


def write(member, key, value=MEGABYTE):
    return member.call("KV/Put", rpc.PutRequest(key=key, value=value), rpc.PutResponse).header.revision


def write_until_refused(member, limit):
    """Returns the acknowledged keys and the error."""
    keys = set()
    for number in range(limit):
        try:
            write(member, b"large%d" % number)
        except grpc.RpcError as error:
            assert error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED, member.log()[-2000:]  # noqa: PT017
            return keys, error.details()
        keys.add(b"large%d" % number)
    raise AssertionError("no write was refused")


def keys_in_backup(member, path):
    responses = member.channel.unary_stream("/etcdserverpb.Maintenance/Snapshot")(
        b"", timeout=PATIENCE_SECONDS, wait_for_ready=True
    )
    path.write_bytes(b"".join(rpc.SnapshotResponse.FromString(raw).blob for raw in responses))
    return {kv_pb2.KeyValue.FromString(value).key for _, value in pairs_of(path)}


def keys_of(member):
    request = rpc.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True)
    return {pair.key for pair in member.call("KV/Range", request, rpc.RangeResponse).kvs}


@pytest.fixture
def disk(tmp_path, other_programs):
    with mounted_disk(tmp_path / "disk", 250 << 20) as directory:
        yield directory


@pytest.fixture
def member(tmp_path):
    with Processes(tmp_path) as processes:
        yield processes.new("m1")


def test_on_a_full_disk_a_member_can_be_backed_up_and_recovers_by_itself(tmp_path, disk, member):
    member.data = disk / "m1"
    member.start(initial_cluster(member))
    write(member, b"dropped")
    revision = write(member, b"before")
    member.call("Maintenance/Hash", rpc.HashRequest(), rpc.HashResponse)  # commits
    fill(disk, 0)
    keys, refusal = write_until_refused(member, 70)
    assert "out of space" in refusal
    assert str(disk) in refusal
    with Client(f"http://{member.client}") as client, pytest.raises(NoSpaceError, match="out of space"):
        client.put("refused", "")
    member.call("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"dropped"), rpc.DeleteRangeResponse)
    revision += len(keys) + 1
    keys.add(b"before")
    member.call("KV/Compact", rpc.CompactionRequest(revision=revision, physical=True), rpc.CompactionResponse)
    for is_restarted in (False, True):
        if is_restarted:
            member.kill()
            fill(disk, 0)
            member.start(initial_cluster(member))
        assert keys_of(member) == keys
        retry_until(lambda: any("No space left" in text for text in member.status().errors), "the status")
        assert not member.call("Maintenance/Alarm", rpc.AlarmRequest(), rpc.AlarmResponse).alarms
        # The tombstone at the compacted revision stays, as in etcd.
        assert keys_in_backup(member, tmp_path / "backup") - {b"dropped"} == keys
        assert "free some disk space" in member.fails("Maintenance/Hash", rpc.HashRequest())[1]
    with pytest.raises(urllib.error.HTTPError) as unhealthy:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{member.client}/health")
    with closing(unhealthy.value):
        assert b"OUT OF SPACE" in unhealthy.value.read()

    (disk / "filler").unlink()
    retry_until(lambda: not member.status().errors, "the end of the shortage")
    write(member, b"after")
    member.kill()
    member.start(initial_cluster(member))
    assert keys_of(member) == keys | {b"after"}
    assert "Traceback" not in member.log()


def test_a_defragmentation_without_space_says_so_and_changes_nothing(tmp_path, disk, member):
    member.data = disk / "m1"
    member.start(initial_cluster(member))
    keys = {b"k%d" % number for number in range(5)}
    for key in keys:
        write(member, key)
    revision = [write(member, b"k0") for _ in range(5)][-1]
    member.call("KV/Compact", rpc.CompactionRequest(revision=revision, physical=True), rpc.CompactionResponse)
    member.call("Maintenance/Hash", rpc.HashRequest(), rpc.HashResponse)  # commits
    fill(disk, 2 << 20)
    _, message = member.fails("Maintenance/Defragment", rpc.DefragmentRequest())
    assert "the defragmented copy of the keyspace needs 4." in message
    assert "2.0 MiB are free" in message
    assert [path.name for path in (member.data / "member" / "snap").iterdir()] == ["db"]
    write(member, b"k0", b"small")
    member.kill()
    member.start(initial_cluster(member), "new", "--bootstrap-defrag-threshold-megabytes=1")
    assert keys_in_backup(member, tmp_path / "backup") == keys
    assert "not defragmented at start" in member.log_since_start()
    (disk / "filler").unlink()
    member.call("Maintenance/Defragment", rpc.DefragmentRequest(), rpc.DefragmentResponse)
    assert keys_of(member) == keys


@pytest.mark.programs
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_keyspace_that_outgrows_the_address_space_can_still_be_backed_up(tmp_path, member):
    member.launcher = ("prlimit", f"--as={8 << 30}:", sys.executable)
    member.start(initial_cluster(member))
    write(member, b"first")
    keys_in_backup(member, tmp_path / "backup")  # starts the threads, which take address space too
    pid = member.process.pid
    with open(f"/proc/{pid}/statm") as statm:  # noqa: PTH123
        used_bytes = int(statm.read().split()[0]) * resource.getpagesize()
    assert used_bytes < 2 << 30, "the map leaves the address space to requests"
    resource.prlimit(pid, resource.RLIMIT_AS, (used_bytes + (300 << 20), resource.RLIM_INFINITY))
    keys, refusal = write_until_refused(member, 200)
    assert "ulimit -v" in refusal
    assert keys_in_backup(member, tmp_path / "backup") == keys | {b"first"}
    resource.prlimit(pid, resource.RLIMIT_AS, (8 << 30, resource.RLIM_INFINITY))
    retry_until(lambda: not member.status().errors, "the end of the shortage")
    write(member, b"last")


def test_more_hashes_at_once_than_lmdb_has_readers(tmp_path):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        await put(server, "a", MEGABYTE.decode())
        hashes = [as_asyncio(server.node.hash_store()) for _ in range(400)]
        assert len(set(await asyncio.gather(*hashes))) <= 2  # the cluster version may be set meanwhile
        await put(server, "a", "2")
        await server.stop()

    run_with_timeout(scenario())


def test_backups_take_turns_and_do_not_wait_for_one_that_is_not_read(tmp_path, monkeypatch):
    start, processes, running = snapshot_stream._start, [], []

    async def counted_start(*arguments):
        processes.append(await start(*arguments))
        running.append(sum(process.returncode is None for process in processes))
        return processes[-1]

    monkeypatch.setattr(snapshot_stream, "_start", counted_start)

    async def scenario(committer, export):
        streams = [
            snapshot_stream.snapshot_blobs(committer, export.with_name(f"e{n}"), 512) for n in range(5)
        ]
        await asyncio.gather(*map(anext, streams))
        for stream in streams:
            await stream.aclose()

    run(tmp_path, scenario)
    assert (len(running), max(running)) == (5, 2)


def test_without_disk_a_backup_that_is_not_read_is_cut_off(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshot_stream, "free_disk_bytes", lambda _: 0)
    monkeypatch.setattr(snapshot_stream, "STALL_SECONDS", 0.05)

    async def scenario(committer, export):
        async with aclosing(snapshot_stream.snapshot_blobs(committer, export)) as blobs:
            await anext(blobs)
            await eventually(lambda: not committer.store.has_active_readers())
            with pytest.raises(OSError, match="the client read nothing"):
                async for _ in blobs:
                    pass

    run(tmp_path, scenario, keys=3000, value=incompressible(2000))
