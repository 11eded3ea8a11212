"""When a member with a full disk reports it, refuses puts and recovers. The free space is simulated."""

import errno
from pathlib import Path
from types import SimpleNamespace

import pytest

from miniraft.datadir import space
from miniraft.server.keyspace.shortage import KEPT_LOG_BYTES, ShortageWatch
from miniraft.storage.log.segment import SEGMENT_BYTES

MIB = 1 << 20


class Machine:
    """Stands in for the disk, the WAL, the committer and its store."""

    def __init__(self, monkeypatch, *, is_preallocated=True):
        self.disk_free_bytes = self.uncommitted_bytes = 0
        self.segment_free_bytes = SEGMENT_BYTES
        self.shortage = None
        self.store = SimpleNamespace(pending_bytes=lambda: self.uncommitted_bytes)
        self.member = SimpleNamespace(is_full=False, shortage="")
        self.watch = ShortageWatch(self.member, self, Path("wal"), self, is_preallocated=is_preallocated)
        monkeypatch.setattr(space, "free_disk_bytes", lambda _: self.disk_free_bytes)

    def is_full_with(self, **changes):
        vars(self).update(changes)
        self.watch.check()
        return self.member.is_full


@pytest.fixture
def machine(monkeypatch, logged):
    return Machine(monkeypatch)


def test_puts_work_until_the_wal_is_nearly_full_and_its_next_file_does_not_fit(machine):
    assert not machine.is_full_with(segment_free_bytes=16 * MIB)
    assert machine.is_full_with(segment_free_bytes=16 * MIB - 1, disk_free_bytes=SEGMENT_BYTES - 1)
    assert machine.member.shortage.startswith("wal: No space left on device")
    assert not machine.is_full_with(disk_free_bytes=SEGMENT_BYTES)
    assert machine.member.shortage == ""


def test_a_wal_that_is_not_preallocated_needs_its_reserve_on_the_disk(monkeypatch):
    machine = Machine(monkeypatch, is_preallocated=False)
    assert not machine.is_full_with(disk_free_bytes=KEPT_LOG_BYTES)
    assert machine.is_full_with(disk_free_bytes=KEPT_LOG_BYTES - 1)


def test_large_writes_cannot_use_up_the_wal_between_two_ticks(machine):
    machine.segment_free_bytes = KEPT_LOG_BYTES - 1
    machine.watch.log_written()
    assert machine.member.is_full


def test_changes_that_cannot_be_committed_are_kept_in_memory_up_to_a_bound(machine, logged):
    no_space = space.OutOfSpaceError(errno.ENOSPC, "No space", "db")
    assert not machine.is_full_with(uncommitted_bytes=64 * MIB)
    assert not machine.is_full_with(uncommitted_bytes=64 * MIB - 1, shortage=no_space)
    assert machine.member.shortage == "db: No space"
    assert machine.is_full_with(uncommitted_bytes=64 * MIB)
    assert machine.is_full_with(uncommitted_bytes=0), "nothing is pending during another attempt to commit"
    assert not machine.is_full_with(shortage=None)
    assert [message for _, message, _ in logged] == [
        "out of space: changes are kept in the log and in memory",
        "out of space: puts are refused",
        "there is space again",
    ]
