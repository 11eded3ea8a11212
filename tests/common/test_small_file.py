"""A small file is replaced as a whole, or not at all."""

import errno
import stat
from unittest.mock import Mock

import pytest

from miniraft.common import small_file
from miniraft.common.small_file import replace_small_file


@pytest.mark.parametrize("mode", [0o600, 0o700])
def test_the_mode_is_neither_that_of_the_old_file_nor_that_of_a_leftover(tmp_path, mode):
    path, draft = tmp_path / "file", tmp_path / "draft"
    for earlier in (path, draft):
        earlier.write_text("readable for all")
        earlier.chmod(0o644)
    replace_small_file(path, b"new", mode=mode, is_synced=False, draft=draft)
    assert (path.read_bytes(), stat.S_IMODE(path.stat().st_mode)) == (b"new", mode)
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize(("is_synced", "steps"), [(True, ["sync", "sync_name"]), (False, [])])
def test_it_is_synced_only_on_request(tmp_path, monkeypatch, is_synced, steps):
    monkeypatch.setattr(small_file, "system", system := Mock())
    replace_small_file(tmp_path / "file", b"new", mode=0o600, is_synced=is_synced)
    assert [name for name, *_ in system.mock_calls] == steps


def test_a_failure_leaves_only_the_old_file(tmp_path, monkeypatch):
    path = tmp_path / "file"
    path.write_text("old")
    monkeypatch.setattr(small_file, "system", Mock(sync=Mock(side_effect=OSError(errno.ENOSPC, "full"))))
    with pytest.raises(OSError, match="full"):
        replace_small_file(path, b"new", mode=0o600, is_synced=True)
    assert {file: file.read_text() for file in tmp_path.iterdir()} == {path: "old"}
