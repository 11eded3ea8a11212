"""Emptying a data directory for --self-heal."""

import pytest

from miniraft.datadir import set_aside
from miniraft.datadir.directory import DataDirectory
from miniraft.datadir.layout import keyspace_file
from miniraft.datadir.set_aside import SPARE_BYTES, FormerData
from miniraft.member.start.bootstrap import NOTHING
from miniraft.storage.log.records import WalMetadata


@pytest.mark.parametrize("has_wal_dir", [False, True])
def test_the_last_two_copies_with_data_are_kept(tmp_path, has_wal_dir):
    root, wal = tmp_path / "data", tmp_path / "wal" if has_wal_dir else None
    for keep in (True, True, True, False):
        directory = DataDirectory(root, wal, unsafe_no_fsync=True)
        assert not directory.has_log()
        directory.open_keyspace().close()
        directory.create_log(WalMetadata(1, 2), NOTHING).close()
        directory.release()
        assert (FormerData(root, wal).set_aside(keep=keep) is not None) == keep
    logs = (wal or root).rglob("*.wal")
    assert {log.relative_to(wal or root).parts[0] for log in logs} == {"member.removed-2", "member.removed-3"}
    assert sorted(path.name for path in root.glob("member.*")) == ["member.removed-2", "member.removed-3"]


@pytest.mark.parametrize(("free_bytes", "left"), [(2_000, 2), (1_999, 1), (999, 0)])
def test_copies_give_way_oldest_first_to_two_keyspaces_and_the_log(tmp_path, monkeypatch, free_bytes, left):
    former = FormerData(tmp_path, None)
    for _ in range(2):
        keyspace_file(tmp_path).parent.mkdir(parents=True)
        keyspace_file(tmp_path).write_bytes(bytes(1_000))
        former.set_aside()
    copies = former.copies()

    def free_disk_bytes(_directory):
        return SPARE_BYTES + free_bytes + 1_000 * (2 - len(former.copies()))

    monkeypatch.setattr(set_aside, "free_disk_bytes", free_disk_bytes)
    assert former.free_disk_space(former.bytes_to_heal()) == copies[: 2 - left]
    assert former.copies() == copies[2 - left :]
