"""A member stops when its directory is gone, and for no other result of that check."""

import errno
import shutil
from pathlib import Path

import pytest

from miniraft.server.keyspace import missing_directory
from miniraft.server.server import start_server
from tests.support.servers import put, single_config
from tests.support.waiting import eventually, run_with_timeout


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(missing_directory, "_CHECK_SECONDS", 0.01)


@pytest.mark.parametrize("name", ["m1", "log"])
def test_a_member_stops_without_its_data_directory_or_its_wal_directory(tmp_path, name):
    async def scenario():
        server = await start_server(single_config(tmp_path, wal_dir=str(tmp_path / "log")))
        try:
            await put(server, "k", "v")
            shutil.move(tmp_path / name, tmp_path / "moved")
            reason = await server.node.stopped
        finally:
            await server.stop()
        assert reason.startswith(str(tmp_path / name))
        assert "was deleted or moved" in reason
        assert not (tmp_path / name).exists()

    run_with_timeout(scenario())


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES, errno.ESTALE])
def test_a_check_that_fails_stops_no_member(tmp_path, monkeypatch, number):
    async def scenario():
        real_stat, failures = Path.stat, []

        def stat(path, **options):
            if path.name != "wal":
                return real_stat(path, **options)
            failures.append(path)
            raise OSError(number, "the check fails")

        server = await start_server(single_config(tmp_path))
        try:
            monkeypatch.setattr(Path, "stat", stat)
            await eventually(lambda: len(failures) > 3, "several checks")
            await put(server, "k", "v")
        finally:
            await server.stop()

    run_with_timeout(scenario())
