"""A large file is written atomically."""

import os

import pytest

from miniraft.common.whole_file import whole_file


def test_overlapping_writers_each_leave_a_whole_file(tmp_path):
    path = tmp_path / "backup.db"
    with whole_file(path, replace=True) as slow:
        slow.write(b"the slow")
        slow.flush()
        assert not path.exists()
        with whole_file(path, replace=True) as fast:
            fast.write(b"fast")
        assert path.read_bytes() == b"fast"
        slow.write(b" one")
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [b"the slow one"]


def test_an_interrupted_writer_keeps_the_earlier_file(tmp_path):
    (tmp_path / "backup.db").write_bytes(b"earlier")
    with pytest.raises(KeyboardInterrupt), whole_file(tmp_path / "backup.db", replace=True):
        raise KeyboardInterrupt
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [b"earlier"]


def test_a_file_that_appears_meanwhile_is_not_replaced(tmp_path):
    path = tmp_path / ("long" * 63)
    with pytest.raises(FileExistsError), whole_file(path, replace=False):
        path.write_bytes(b"another")
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [b"another"]


def test_only_the_leftovers_of_killed_runs_are_deleted(tmp_path):
    for name in ("a.db.0123456789abcdef.part", "a.db.mine.part"):
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (0, 0))
    with whole_file(tmp_path / "a.db", replace=True):
        pass
    assert {file.name for file in tmp_path.iterdir()} == {"a.db", "a.db.mine.part"}
