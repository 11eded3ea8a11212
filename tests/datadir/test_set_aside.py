"""Emptying a data directory for --self-heal."""

import pytest

from miniraft.datadir.directory import DataDirectory
from miniraft.datadir.set_aside import set_aside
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
        assert (set_aside(root, wal, keep=keep) is not None) == keep
    logs = (wal or root).rglob("*.wal")
    assert {log.relative_to(wal or root).parts[0] for log in logs} == {"member.removed-2", "member.removed-3"}
    assert sorted(path.name for path in root.glob("member.*")) == ["member.removed-2", "member.removed-3"]
