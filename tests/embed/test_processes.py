"""The member's process: who shares it, who restarts it, and when it ends."""

import asyncio
import contextlib
import logging
import mmap
import os
import shutil
import signal
import socket
import stat
import subprocess

import pytest

from miniraft.client import AsyncClient, ClosedError
from miniraft.common.version import RELEASE
from miniraft.embed import EmbeddedEtcd, EmbedError, new_secret
from miniraft.embed.directory import EmbedSettings, MemberDirectory
from miniraft.embed.interpreter import member_command
from tests.embed.helpers import addresses, member_of, program, wait_until_none_is_left
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.small_disks import fill, mounted_disk
from tests.support.waiting import until

pytestmark = needs_linux("finds processes in /proc")

WORKER = """
import sys
from miniraft.embed import EmbeddedEtcd

print("imported", flush=True)
input()
with EmbeddedEtcd(sys.argv[1]) as etcd:
    for line in sys.stdin:
        print(etcd.client.within(60).idempotent().put("k", line).revision, flush=True)
"""

FORKING = """
import os, sys
from miniraft.embed import EmbeddedEtcd

with EmbeddedEtcd(sys.argv[1]) as etcd:
    etcd.client.within(60).put("k", "from the parent")
    if os.fork():
        os.wait()
    print("forked", flush=True)
    input()
    print(etcd.client.within(60).get("k").text, flush=True)
    input()
"""


def ask(worker):
    worker.stdin.write("\n")
    return worker.stdout.readline().strip()


@pytest.mark.real_time
def test_alone_it_keeps_its_data_for_both_kinds_of_client_and_logs(tmp_path, caplog):
    directory = tmp_path / ("a name, too long for a socket " * 3)
    caplog.set_level(logging.INFO, "miniraft.embed")
    with EmbeddedEtcd(directory) as etcd:
        etcd.client.within(PATIENCE_SECONDS).put("k", "v")
        private = [directory / "embed", directory / "member", MemberDirectory(directory).socket.parent]
        assert {stat.S_IMODE(file.stat().st_mode) for file in private} == {0o700}
    assert member_of(directory) is None
    assert "ready to serve client requests (status SERVING)" in caplog.messages
    with pytest.raises(ClosedError):
        etcd.client.get("k")

    async def read():
        async with EmbeddedEtcd(directory) as etcd:
            assert isinstance(etcd.client, AsyncClient)
            return await etcd.client.within(PATIENCE_SECONDS).get("k")

    assert asyncio.run(read()).text == "v"
    assert member_of(directory) is None
    shutil.rmtree(private[-1])


@pytest.mark.slow
def test_workers_share_a_member_that_any_of_them_restarts_and_that_ends_with_the_last(tmp_path):
    with contextlib.ExitStack() as stack:
        workers = [stack.enter_context(program(WORKER, tmp_path)) for _ in range(3)]
        assert [worker.stdout.readline() for worker in workers] == ["imported\n"] * 3
        for worker in workers:
            worker.stdin.write("all at once\n")
        assert [ask(worker) for worker in workers] == ["2", "3", "4"]

        first = member_of(tmp_path)
        with open(f"/proc/{first}/stat") as status:  # noqa: PTH123
            parent = int(status.read().rpartition(")")[2].split()[1])
        last = next(worker for worker in workers if worker.pid != parent)
        for worker in workers:
            if worker is not last:
                worker.kill()
                worker.wait()
        assert (ask(last), member_of(tmp_path)) == ("5", first)

        os.kill(first, signal.SIGKILL)
        until(lambda: member_of(tmp_path) not in (first, None))
        assert ask(last) == "6"
        last.kill()
        wait_until_none_is_left(tmp_path)


@pytest.mark.slow
def test_a_fork_holds_nothing_until_it_uses_its_client(tmp_path):
    with program(FORKING, tmp_path) as parent:
        assert parent.stdout.readline() == "forked\n"
        parent.kill()
        wait_until_none_is_left(tmp_path)
        assert ask(parent) == "from the parent"  # the fork has the pipes now
        assert member_of(tmp_path)
    wait_until_none_is_left(tmp_path)


@pytest.mark.slow
def test_a_cancelled_start_leaves_no_member(tmp_path):
    async def cancel():
        entering = asyncio.ensure_future(EmbeddedEtcd(tmp_path).__aenter__())
        await asyncio.to_thread(until, lambda: member_of(tmp_path))
        entering.cancel()
        with pytest.raises(asyncio.CancelledError):
            await entering

    asyncio.run(cancel())
    assert member_of(tmp_path) is None


@pytest.mark.slow
def test_a_start_goes_on_if_the_directory_is_lost_meanwhile(tmp_path):
    directory = tmp_path / "data"
    with program(WORKER, directory) as worker:
        assert ask(worker) == "imported"
        os.kill(member := until(lambda: member_of(directory)), signal.SIGSTOP)
        directory.rename(tmp_path / "lost")
        os.kill(member, signal.SIGCONT)
        assert ask(worker) == "2"
    wait_until_none_is_left(tmp_path)


@pytest.mark.slow
def test_a_member_whose_directory_was_lost_leaves_the_successor_alone(tmp_path):
    successor = MemberDirectory(tmp_path / "data")
    successor.make()
    successor.write_settings(EmbedSettings("default", {}, "", RELEASE))
    successor.member_lock.touch()
    before = set(successor.root.rglob("*"))
    with_late_watchdog = "member._Watchdog.run = lambda self: None; member.main()"
    with (tmp_path / "lost.lock").open("w") as lock:
        command = member_command(with_late_watchdog, str(successor.root), str(lock.fileno()), RELEASE)
        ended = subprocess.run(
            command, pass_fds=[lock.fileno()], cwd=tmp_path, capture_output=True, timeout=PATIENCE_SECONDS
        )
    assert (ended.returncode, ended.stderr) == (1, b"")
    assert set(successor.root.rglob("*")) == before


@pytest.mark.slow
def test_a_port_in_use_is_an_error_with_the_remedy(tmp_path):
    members = addresses("ab")
    port = int(members["a"].partition(":")[2])
    etcd = EmbeddedEtcd(tmp_path, name="a", members=members, secret=new_secret())
    with socket.create_server(("127.0.0.1", port)), pytest.raises(EmbedError) as refused:
        etcd.start()
    assert f"port {port} is in use by " in str(refused.value)
    assert "stop that process, or choose another port with members=" in str(refused.value)
    with etcd:
        assert member_of(tmp_path)


def test_a_directory_that_cannot_be_made_is_an_error_with_the_remedy(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(EmbedError, match="choose a directory on a local disk"):
        EmbeddedEtcd(tmp_path / "file").start()


def test_a_private_directory_that_leads_elsewhere_is_refused(tmp_path):
    (tmp_path / "embed").symlink_to(tmp_path)
    with pytest.raises(EmbedError, match="is not a directory of this user"):
        EmbeddedEtcd(tmp_path).start()


@pytest.mark.programs
@pytest.mark.parametrize("free_pages", [0, 1])
def test_on_a_full_disk_the_advice_keeps_the_data(tmp_path, free_pages):
    with mounted_disk(tmp_path / "disk", 80 << 20) as disk:
        with EmbeddedEtcd(disk / "data") as etcd:
            etcd.client.put("k", "v")
        with (disk / "data/embed/member.log").open("a") as log:  # its next line takes the last page
            log.write("\n" * (-log.tell() % mmap.PAGESIZE))
        fill(disk, free_pages * mmap.PAGESIZE)
        with pytest.raises(EmbedError, match=r"free some disk space, then start again$"):
            EmbeddedEtcd(disk / "data").start()
        (disk / "filler").unlink()
        with EmbeddedEtcd(disk / "data") as etcd:
            assert etcd.client.get("k").text == "v"
