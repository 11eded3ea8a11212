"""When commits of the keyspace begin, and what happens when one fails."""

import asyncio
import errno
import threading
from contextlib import closing
from itertools import count

import pytest

from miniraft.datadir.keyspace.committed_state import CommittedState
from miniraft.datadir.keyspace.lmdb_commit import LmdbCommit
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.keyspace.store_committer import CommitPolicy, StoreCommitter
from miniraft.datadir.space import OutOfSpaceError
from miniraft.raft.state import ConfigState, SnapshotMetadata
from miniraft.storage.store import Bucket
from tests.support.pages import SCALE
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import eventually, run_with_timeout


class Owner:
    """Stands in for the node that owns a committer."""

    def __init__(self, path, **policy):
        self.store = LmdbStore(path)
        self.index = 0
        self.committed, self.failures = [], []
        self.committer = StoreCommitter(
            self.store, self.applied, self.committed.append, self.failures.append, CommitPolicy(**policy)
        )

    def applied(self):
        return SnapshotMetadata(self.index, 1, ConfigState((1,)))

    def write(self, key=b"k"):
        self.index += 1
        self.store.put(Bucket.META, key, b"%d" % self.index)
        self.committer.schedule()


def test_pending_writes_are_committed_together_after_the_interval(tmp_path):
    async def scenario():
        owner = Owner(tmp_path / "db", interval_ms=30)
        for _ in range(10):
            owner.write()
        assert owner.committed == []
        await eventually(lambda: owner.committed)
        assert [snapshot.index for snapshot in owner.committed] == [10]
        assert owner.committer.committed.index == 10
        await owner.committer.close()
        owner.store.close()
        assert LmdbStore(tmp_path / "db").get(Bucket.META, b"k") == b"10"

    run_with_timeout(scenario())


def test_reaching_the_operation_limit_commits_before_the_interval(tmp_path):
    async def scenario():
        owner = Owner(tmp_path / "db", interval_ms=600_000, operation_limit=5)
        for number in range(5):
            owner.write(b"%d" % number)
        await eventually(lambda: owner.committed)
        await owner.committer.close()
        owner.store.close()

    run_with_timeout(scenario())


def test_a_refill_that_finds_no_space_is_given_up_and_leaves_no_shortage(tmp_path, monkeypatch):
    with closing(LmdbStore(tmp_path / "db")) as store:
        for number in range(6000):
            store.put(Bucket.KEY, b"%017d" % number, bytes(300 * SCALE))
        store.commit_now()
        for number in range(0, 6000, 2):
            store.delete(Bucket.KEY, b"%017d" % number)
        store.commit_now()
    failures = []

    def write(_commit):
        failures.append(OutOfSpaceError(errno.ENOSPC, "No space left on device", "db"))
        raise failures[-1]

    async def scenario():
        owner = Owner(tmp_path / "db")
        owner.store.count_gaps()
        monkeypatch.setattr(LmdbCommit, "write", write)
        owner.committer.schedule()
        await eventually(lambda: failures and not owner.store.can_reclaim())
        assert owner.committer.shortage is None
        await owner.committer.close()
        owner.store.close()

    run_with_timeout(scenario())


def test_drops_keep_up_with_writes_although_the_clock_leaves_them_no_time(tmp_path, monkeypatch):
    monkeypatch.setattr("miniraft.datadir.keyspace.lmdb_commit.perf_counter", count().__next__)
    places, reclaim = [b"%017d" % number for number in range(4000)], LmdbCommit.reclaim

    async def scenario():
        owner = Owner(tmp_path / "db")
        owner.store.append(Bucket.KEY, places, [b"v"] * len(places))
        await owner.committer.flush()

        def write_and_reclaim(commit, *budget):
            assert owner.index < len(places)
            for _ in range(500):
                owner.write(b"%d" % owner.index)
            return reclaim(commit, *budget)

        monkeypatch.setattr(LmdbCommit, "reclaim", write_and_reclaim)
        owner.store.drop(places, is_last=False)
        owner.committer.schedule()
        await eventually(lambda: owner.failures or not any(owner.store.scan(Bucket.KEY)))
        assert owner.failures == []
        await owner.committer.close()
        owner.store.close()

    run_with_timeout(scenario())


def test_a_write_during_a_commit_is_part_of_the_next_commit(tmp_path, monkeypatch):
    is_writing, resume, write = threading.Event(), threading.Event(), LmdbCommit.write

    def slow_write(commit):
        is_writing.set()
        resume.wait(PATIENCE_SECONDS)
        write(commit)

    monkeypatch.setattr(LmdbCommit, "write", slow_write)

    async def scenario():
        owner = Owner(tmp_path / "db", interval_ms=1)
        owner.write()
        await eventually(is_writing.is_set)
        owner.write(b"other")
        resume.set()
        await eventually(lambda: owner.committed and owner.committed[-1].index == 2)
        assert [snapshot.index for snapshot in owner.committed] == [1, 2]
        await owner.committer.close()
        owner.store.close()

    run_with_timeout(scenario())


def test_closing_commits_the_rest(tmp_path):
    async def scenario():
        owner = Owner(tmp_path / "db", interval_ms=600_000)
        owner.write()
        await owner.committer.close()
        owner.store.close()
        assert LmdbStore(tmp_path / "db").get(Bucket.META, b"k") == b"1"

    run_with_timeout(scenario())


def test_once_frozen_nothing_is_committed(tmp_path):
    async def scenario():
        owner = Owner(tmp_path / "db", interval_ms=1)
        owner.write()
        owner.committer.freeze()
        owner.write()
        await asyncio.sleep(0.02)
        await owner.committer.close()
        owner.store.close()
        assert owner.committed == []
        assert LmdbStore(tmp_path / "db").get(Bucket.META, b"k") is None

    run_with_timeout(scenario())


def test_a_disk_that_fails_is_reported(tmp_path):
    async def scenario():
        owner = Owner(tmp_path / "db", interval_ms=1)
        begin = owner.store.begin_commit

        def failing():
            commit = begin()
            if commit is not None:

                def write():
                    raise OSError(errno.ENOSPC, "No space left on device")

                commit.write = write
            return commit

        owner.store.begin_commit = failing
        owner.write()
        await eventually(lambda: owner.failures)
        assert owner.failures[0].errno == errno.ENOSPC
        assert owner.committed == []
        owner.committer.freeze()
        await owner.committer.close()
        owner.store.close()

    run_with_timeout(scenario())


def test_a_copy_contains_the_last_commit_and_reports_its_index(tmp_path):
    async def scenario():
        owner = Owner(tmp_path / "db", interval_ms=1)
        owner.write()
        await eventually(lambda: owner.committed)
        owner.committer._policy = CommitPolicy(interval_ms=600_000)
        owner.write()  # not committed
        copied = await owner.committer.copy_to(tmp_path / "copy")
        assert copied.index == 1
        copy = LmdbStore(tmp_path / "copy")
        assert copy.get(Bucket.META, b"k") == b"1"
        copy.close()
        await owner.committer.close()
        owner.store.close()

    run_with_timeout(scenario())


def test_a_disk_that_hangs_does_not_fill_the_memory(tmp_path, monkeypatch):
    resume = threading.Event()
    write = LmdbCommit.write
    monkeypatch.setattr(LmdbCommit, "write", lambda commit: (resume.wait(PATIENCE_SECONDS), write(commit)))

    async def scenario():
        owner = Owner(tmp_path / "db", operation_limit=1, max_pending_bytes=100_000)
        for number in range(10_000):
            if owner.failures:
                break
            owner.write(b"%d" % number)
        assert 100_000 < owner.store.pending_bytes() < 101_000
        assert "the disk hangs" in str(owner.failures[0])
        resume.set()
        await owner.committer.close()
        owner.store.close()

    run_with_timeout(scenario())


def test_commits_continue_during_a_copy(tmp_path, monkeypatch):
    resume = threading.Event()
    copy = CommittedState.copy_to

    def slow_copy(state, path, **options):
        resume.wait(PATIENCE_SECONDS)
        copy(state, path, **options)

    monkeypatch.setattr(CommittedState, "copy_to", slow_copy)

    async def scenario():
        owner = Owner(tmp_path / "db", interval_ms=1)
        owner.write()
        await eventually(lambda: owner.committed)
        copying = asyncio.create_task(owner.committer.copy_to(tmp_path / "copy"))
        for number in range(2, 6):
            await asyncio.sleep(0)
            owner.write()
            await eventually(lambda: owner.committed[-1].index == number)  # noqa: B023
        assert not copying.done()
        resume.set()
        assert (await copying).index == 1
        copy = LmdbStore(tmp_path / "copy")
        assert copy.get(Bucket.META, b"k") == b"1"
        copy.close()
        await owner.committer.close()
        owner.store.close()

    run_with_timeout(scenario())


@pytest.mark.parametrize("is_replaced", [True, False])
def test_a_copy_waits_while_the_store_is_replaced(tmp_path, is_replaced):
    async def scenario():
        owner, new = Owner(tmp_path / "db"), LmdbStore(tmp_path / "new")
        new.put(Bucket.META, b"k", b"new")
        new.commit_now()
        await owner.committer.pause()
        copying = asyncio.ensure_future(owner.committer.copy_to(tmp_path / "copy"))
        await asyncio.sleep(0)
        if is_replaced:
            owner.committer.resume(new, owner.committer.committed)
            await copying
            with closing(LmdbStore(tmp_path / "copy")) as copy:
                assert copy.get(Bucket.META, b"k") == b"new"
        else:
            owner.committer.freeze()
            with pytest.raises(OSError, match="being closed"):
                await copying
        await owner.committer.close()
        owner.store.close()
        new.close()

    run_with_timeout(scenario())
