"""A member stops when its directory is gone or replaced, and for no other result of that check."""

import asyncio
import errno
import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from miniraft.server.keyspace import missing_directory
from miniraft.server.server import start_server
from tests.support.servers import put, single_config
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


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


def copy_and_move(path):
    shutil.copytree(path, path.with_name("new"))
    path.rename(path.with_name("old"))
    path.with_name("new").rename(path)


def delete_and_create(path):
    """On ext4, the new directory gets the old one's inode number, unless the old one is still open."""
    shutil.rmtree(path)
    path.mkdir()


def point_link_at_copy(path):
    shutil.copytree(path, path.with_name("new"))
    path.unlink()
    path.symlink_to("new")


@pytest.mark.parametrize("name", ["wal", "snapshots"])
@pytest.mark.parametrize("replace", [copy_and_move, delete_and_create, point_link_at_copy])
def test_a_directory_that_was_replaced_between_two_checks_counts_as_missing(tmp_path, name, replace):
    directory = SimpleNamespace(wal=tmp_path / "wal", snapshots=tmp_path / "snapshots")
    directory.wal.mkdir()
    directory.snapshots.mkdir()
    if replace is point_link_at_copy:
        (tmp_path / name).rename(tmp_path / "target")
        (tmp_path / name).symlink_to("target")
    reasons = []

    async def scenario():
        watching = asyncio.create_task(missing_directory.stop_when_missing(directory, reasons.append))
        await asyncio.sleep(0)  # the task opens the directories
        replace(tmp_path / name)
        await watching

    run_with_timeout(scenario())
    assert [reason.partition(" ")[0] for reason in reasons] == [str(tmp_path / name)]


async def serve_during_several_checks(server, monkeypatch):
    real_check, checks = missing_directory._is_missing, []

    def counted_check(*arguments):
        checks.append(real_check(*arguments))
        return checks[-1]

    monkeypatch.setattr(missing_directory, "_is_missing", counted_check)
    await eventually(lambda: len(checks) > 8 or server.node.stopped.done(), "several checks")
    assert not server.node.stopped.done()
    await put(server, "k", "v")


def failing_with(number):
    def fail(*_arguments, **_options):
        raise OSError(number, "the check fails")

    return fail


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES, errno.ESTALE])
def test_a_check_that_fails_stops_no_member(tmp_path, monkeypatch, number):
    async def scenario():
        server = await start_server(single_config(tmp_path))
        try:
            monkeypatch.setattr(missing_directory, "_stat", failing_with(number))
            await serve_during_several_checks(server, monkeypatch)
        finally:
            await server.stop()

    run_with_timeout(scenario())


@pytest.mark.parametrize("files", ["none", "others"])
def test_a_test_that_fakes_the_file_system_stops_no_member(tmp_path, monkeypatch, files):
    other = tmp_path.stat()
    fake = failing_with(errno.ENOENT) if files == "none" else lambda *_arguments, **_options: other

    async def scenario():
        server = await start_server(single_config(tmp_path))
        try:
            with monkeypatch.context() as patch:
                for owner, name in ((os, "stat"), (os, "fstat"), (Path, "stat")):
                    patch.setattr(owner, name, fake)
                await serve_during_several_checks(server, patch)
        finally:
            await server.stop()

    run_with_timeout(scenario())


def test_a_member_goes_on_while_one_form_of_its_path_leads_to_its_directory(tmp_path, monkeypatch):
    async def scenario():
        (tmp_path / "home").mkdir()
        monkeypatch.chdir(tmp_path / "home")
        server = await start_server(single_config(Path()))
        try:
            shutil.copytree(tmp_path / "home", tmp_path / "copy")
            os.chdir(tmp_path / "copy")
            await serve_during_several_checks(server, monkeypatch)
            os.chdir(tmp_path / "home")
            await serve_during_several_checks(server, monkeypatch)  # so that none spans both changes
            (tmp_path / "home").rename(tmp_path / "renamed")
            await serve_during_several_checks(server, monkeypatch)
        finally:
            await server.stop()

    run_with_timeout(scenario())
