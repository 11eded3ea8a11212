"""Complete members on disks that fail, hang, fill up and lose unsynced data.

The log is on a LossyDisk. The keyspace is in a real file. After a power loss, that file contains either the
last commit that was reported durable or the one that was being written (see test_power_loss.py).
"""

import asyncio
import contextlib
import errno
import random
import threading

import pytest

from miniraft.datadir import directory
from miniraft.datadir.directory import DataDirectory
from miniraft.datadir.keyspace.committed_state import CommittedState
from miniraft.datadir.keyspace.lmdb_commit import LmdbCommit
from miniraft.errors import EtcdError
from miniraft.member.commands import RequestKind
from miniraft.member.maintenance.hash_questions import hash_keyspace
from miniraft.pb.rpc_pb2 import CompactionRequest
from miniraft.server.server import StartError, start_server
from tests.server.keyspace.lagging_follower import SMALL, make_follower_lag
from tests.support.damage import damage_value
from tests.support.lossy_disk import LossyDisk, LossyFile
from tests.support.patience import PATIENCE_SECONDS
from tests.support.servers import TestCluster, as_asyncio, get, put, single_config
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


NO_SPACE = OSError(errno.ENOSPC, "No space left on device")


class Machine:
    """One machine with its disk; members run on it one after another."""

    def __init__(self, root, monkeypatch):
        self.root = root
        self.log = LossyDisk(reserve=False)
        self.store_file = root / "m1" / "member" / "snap" / "db"
        self.store = None  # the durable contents of the store file
        self.store_fault = lambda: None  # called before each commit is written
        self.server = None
        write = LmdbCommit.write

        def write_and_keep(commit):
            self.store_fault()
            write(commit)
            self.store = self.store_file.read_bytes()

        monkeypatch.setattr(LmdbCommit, "write", write_and_keep)
        monkeypatch.setattr(directory, "RealDisk", lambda root, **options: self.log)

    async def start(self):
        self.server = await start_server(single_config(self.root, **SMALL))
        return self.server

    async def lose_power(self, keep):
        """Stops the member; `keep` as in LossyDisk.after_power_loss."""
        log, store = self.log.after_power_loss(keep), self.store
        self.server.node.fail("power loss")
        await self.server.stop(hand_over=False)
        self.log = log
        self.store_file.write_bytes(store)

    async def crash(self):
        """Stops the member as kill -9 does: what it wrote stays in the page cache."""
        self.server.node.fail("killed")
        await self.server.stop(hand_over=False)
        self.log = self.log.after_kill()


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return Machine(tmp_path, monkeypatch)


class Writers:
    """Clients that write continuously and record the acknowledged values."""

    def __init__(self, server, name):
        self.acknowledged = {}
        self.tasks = [asyncio.create_task(self.write(server, f"{name}-{number}")) for number in range(4)]

    async def write(self, server, key):
        with contextlib.suppress(EtcdError):
            for value in range(10**6):
                await put(server, key, str(value))
                self.acknowledged[key] = value

    async def end(self):
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)


def assert_kept(server, acknowledged):
    for key, value in acknowledged.items():
        found = get(server, key)
        assert found is not None, f"{key} is lost"
        assert int(found) >= value


@pytest.mark.parametrize("seed", range(3))
def test_nothing_acknowledged_is_lost_however_often_the_machine_fails(machine, seed):
    async def scenario():
        random_ = random.Random(seed)
        acknowledged = {}
        for incarnation in range(7):
            server = await machine.start()
            assert_kept(server, acknowledged)
            writers = Writers(server, f"incarnation{incarnation}")
            target = random_.randrange(1, 120)
            await eventually(lambda: sum(writers.acknowledged.values()) > target)  # noqa: B023
            if random_.random() < 0.5:
                request = CompactionRequest(revision=server.node.service.revision - 5).SerializeToString()
                with contextlib.suppress(EtcdError):
                    await as_asyncio(server.node.service.propose(RequestKind.COMPACT, request))
            end = random_.choice(["power", "power", "kill", "log fails", "log is full"])
            if end == "power":
                odds = random_.random()
                acknowledged |= writers.acknowledged
                await machine.lose_power(lambda: random_.random() < odds)  # noqa: B023
            elif end == "kill":
                acknowledged |= writers.acknowledged
                await machine.crash()
            else:
                machine.log.fails_in = random_.randrange(4) if end == "log fails" else 0
                reason = await asyncio.wait_for(asyncio.shield(server.node.stopped), PATIENCE_SECONDS)
                assert "No space left" in reason
                acknowledged |= writers.acknowledged
                await machine.crash()
            await writers.end()
        server = await machine.start()
        assert_kept(server, acknowledged)
        assert len(acknowledged) >= 7
        await server.stop()

    run_with_timeout(scenario(), 3 * PATIENCE_SECONDS)


def test_a_hanging_log_blocks_only_writes(machine, monkeypatch):
    async def scenario():
        server = await machine.start()
        await put(server, "a", "1")
        resume = threading.Event()
        sync = LossyFile.sync
        monkeypatch.setattr(LossyFile, "sync", lambda file: (resume.wait(PATIENCE_SECONDS), sync(file)))
        writing = [asyncio.create_task(put(server, "a", str(number))) for number in range(2, 20)]
        ticks = server.node._ticks
        await eventually(lambda: server.node._ticks > ticks + 5)  # the loop is not blocked
        assert get(server, "a") == "1"
        assert not any(task.done() for task in writing)
        resume.set()
        await asyncio.gather(*writing)
        assert get(server, "a") == "19"
        await server.stop()

    run_with_timeout(scenario(), 3 * PATIENCE_SECONDS)


def test_a_hanging_keyspace_file_blocks_no_request_and_loses_nothing(machine):
    async def scenario():
        server = await machine.start()
        resume, hangs = threading.Event(), threading.Event()
        machine.store_fault = lambda: (hangs.set(), resume.wait(PATIENCE_SECONDS))
        await put(server, "a", "0")
        assert await asyncio.to_thread(hangs.wait, PATIENCE_SECONDS)
        for number in range(1, 100):
            await put(server, "a", str(number))  # more than snapshot_count
        assert get(server, "a") == "99"
        log, store = machine.log.after_power_loss(lambda: False), machine.store
        resume.set()
        await server.stop()
        machine.log, machine.store_fault = log, lambda: None
        machine.store_file.write_bytes(store)
        server = await machine.start()
        assert get(server, "a") == "99"
        await server.stop()

    run_with_timeout(scenario(), 3 * PATIENCE_SECONDS)


def test_a_failed_commit_stops_the_member_and_loses_nothing(machine):
    async def scenario():
        server = await machine.start()
        await put(server, "a", "1")

        def full():
            raise NO_SPACE

        machine.store_fault = full
        acknowledged = {"a": 1}
        with contextlib.suppress(EtcdError):
            await put(server, "a", "2")
            acknowledged["a"] = 2
        reason = await asyncio.wait_for(asyncio.shield(server.node.stopped), PATIENCE_SECONDS)
        assert "No space left on device" in reason
        await machine.crash()
        machine.store_fault = lambda: None
        server = await machine.start()
        assert_kept(server, acknowledged)
        await server.stop()

    run_with_timeout(scenario(), 3 * PATIENCE_SECONDS)


def test_a_damaged_keyspace_stops_the_member_with_recovery_instructions(machine):
    async def scenario():
        server = await machine.start()
        await put(server, "a", "the value")
        await eventually(lambda: machine.store is not None and b"the value" in machine.store)
        await eventually(lambda: server.node.member.store._commit is None)
        damage_value(machine.store_file, b"the value")
        with pytest.raises(EtcdError, match="server stopped"):  # hashing detects the damage
            await as_asyncio(hash_keyspace(server.node.service, 0))
        with pytest.raises(OSError, match="the keyspace is damaged"):
            get(server, "a")
        reason = await asyncio.wait_for(asyncio.shield(server.node.stopped), PATIENCE_SECONDS)
        assert str(machine.store_file) in reason
        assert "miniraft rescue" in reason
        await server.stop()

    run_with_timeout(scenario(), 3 * PATIENCE_SECONDS)


def fail_once(monkeypatch, owner, name, *, after=False):
    """Makes a method raise ENOSPC once; with `after`, only after it has done its work."""
    original = getattr(owner, name)
    failures = []

    def failing(*arguments, **options):
        if failures:
            return original(*arguments, **options)
        if after:
            original(*arguments, **options)
        failures.append(arguments)
        raise NO_SPACE

    monkeypatch.setattr(owner, name, failing)
    return failures


def test_a_failed_copy_is_retried(tmp_path, monkeypatch):
    async def scenario():
        async with TestCluster(tmp_path, **SMALL) as cluster:
            leader, name = await make_follower_lag(cluster)
            failures = fail_once(monkeypatch, CommittedState, "copy_to")
            server = await cluster.start(name)
            await eventually(lambda: get(server, "k99") == "v-99-")
            assert failures
            assert not leader.node.stopped.done()

    run_with_timeout(scenario(), 3 * PATIENCE_SECONDS)


def test_a_snapshot_damaged_after_arrival_is_replaced(tmp_path, monkeypatch):
    keep, damaged = DataDirectory.keep_received, []

    def keep_and_damage(root, *arguments):
        kept = keep(root, *arguments)
        if not damaged:
            damaged.append(kept)
            damage_value(kept, b"v-50-")
        return kept

    async def scenario():
        async with TestCluster(tmp_path, **SMALL) as cluster:
            _, name = await make_follower_lag(cluster)
            monkeypatch.setattr(DataDirectory, "keep_received", keep_and_damage)
            with pytest.raises(StartError, match="the keyspace is damaged"):
                await cluster.start(name)  # the process would restart
            server = await cluster.start(name)
            assert damaged
            assert get(server, "k50") == "v-50-"

    run_with_timeout(scenario(), 3 * PATIENCE_SECONDS)


def test_a_leader_does_not_send_a_damaged_keyspace(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, **SMALL) as cluster:
            leader, name = await make_follower_lag(cluster)
            damage_value(tmp_path / cluster.leader() / "member" / "snap" / "db", b"v-50-")
            server = await cluster.start(name)
            assert "the checksum of" in str(leader.node.damage)
            assert get(server, "k50") == "v-50-"
            assert server.node.damage is None

    run_with_timeout(scenario(), 3 * PATIENCE_SECONDS)


@pytest.mark.parametrize("after", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("step", ["keep_received", "put_in_place"])
def test_a_snapshot_installation_interrupted_by_a_disk_error_succeeds_after_a_restart(
    tmp_path, monkeypatch, step, after
):
    async def scenario():
        async with TestCluster(tmp_path, **SMALL) as cluster:
            _, name = await make_follower_lag(cluster)
            failures = fail_once(monkeypatch, DataDirectory, step, after=after)
            with pytest.raises(StartError, match="cannot install the snapshot"):
                await cluster.start(name)
            assert len(failures) == 1
            server = await cluster.start(name)
            await eventually(lambda: get(server, "k99") == "v-99-")
            assert get(server, "k0") == "v-0-"
            await cluster.stop(name)
            assert [path.name for path in (tmp_path / name / "member" / "snap").iterdir()] == ["db"]

    run_with_timeout(scenario(), 3 * PATIENCE_SECONDS)
