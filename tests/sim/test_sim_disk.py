from random import Random

import pytest

from miniraft.sim.cluster.disk import SECTOR_BYTES, SimDisk
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket


def after_power_loss(seed, write):
    disk = SimDisk(Random(seed))
    write(disk)
    disk.lose_power()
    return disk


def test_synced_data_survives_a_power_loss():
    def write(disk):
        file = disk.create("a")
        file.append(b"first")
        file.sync()
        disk.sync_directory()
        file.append(b"second" * 500)

    for seed in range(50):
        content = after_power_loss(seed, write).read("a")
        assert content.startswith(b"first")


def test_an_unsynced_tail_is_lost_torn_or_intact():
    data = b"x" * (SECTOR_BYTES * 4)

    def write(disk):
        file = disk.create("a")
        disk.sync_directory()
        file.append(data)

    contents = [after_power_loss(seed, write).read("a") for seed in range(200)]
    assert b"" in contents or min(map(len, contents)) < SECTOR_BYTES
    assert any(
        len(content) > SECTOR_BYTES and content[:SECTOR_BYTES] == bytes(SECTOR_BYTES) for content in contents
    )
    assert any(set(content) == {ord("x")} for content in contents)


def test_a_new_name_is_durable_only_after_the_directory_sync():
    def create(disk):
        disk.create("a")

    assert {tuple(after_power_loss(seed, create).list()) for seed in range(50)} == {(), ("a",)}

    def rename(disk):
        disk.create("a")
        disk.sync_directory()
        disk.rename("a", "b")

    assert {tuple(after_power_loss(seed, rename).list()) for seed in range(50)} == {("a",), ("b",)}

    def remove(disk):
        disk.create("a")
        disk.sync_directory()
        disk.remove("a")
        disk.sync_directory()

    assert after_power_loss(1, remove).list() == []


def test_a_full_disk_fails_after_a_partial_write():
    disk = SimDisk(Random(1))
    file = disk.create("a")
    disk.is_full = True
    with pytest.raises(OSError, match="no space left"):
        file.append(b"x" * 1000)
    assert len(disk.read("a")) < 1000
    with pytest.raises(OSError, match="no space left"):
        disk.create("b")


def test_a_copied_store_has_the_space_of_the_disk_that_it_is_copied_to():
    full, free = SimDisk(Random(1)), SimDisk(Random(2))
    full.is_full = True
    copied = MemoryStore(full.check_space).copy(free.check_space)
    copied.put(Bucket.KEY, b"k", b"1")
    commit = copied.begin_commit()
    commit.write()
    commit.finish()
    free.is_full = True
    copied.put(Bucket.KEY, b"k", b"2")
    with pytest.raises(OSError, match="no space left"):
        copied.begin_commit().write()
