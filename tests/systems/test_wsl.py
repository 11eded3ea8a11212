"""A clone on a Windows drive, as WSL sees it. WSL itself is not run."""

import asyncio
import errno
import socket
import subprocess
from pathlib import Path

import pytest

from miniraft.embed import EmbeddedEtcd, EmbedError
from miniraft.local import control
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require_program
from tests.support.waiting import run_with_timeout

pytestmark = pytest.mark.real_time


def test_a_program_takes_requests_in_a_directory_that_holds_no_socket(tmp_path, monkeypatch):
    def bind(self, address, bind=socket.socket.bind):
        if Path(address).parent == directory:
            raise OSError(errno.EOPNOTSUPP, "Operation not supported")
        bind(self, address)

    async def answer(request, _report):
        return request

    async def scenario():
        async with control.serving(directory, answer):
            reply = await asyncio.to_thread(control.send, directory, {"a": 1}, PATIENCE_SECONDS)
            assert reply == {"ok": True, "a": 1}
            return Path((directory / control.ADDRESS_FILE).read_text())

    monkeypatch.chdir(tmp_path)
    directory = Path()  # so that its length is not the reason
    monkeypatch.setattr(socket.socket, "bind", bind)
    assert not run_with_timeout(scenario()).parent.exists()
    assert list(tmp_path.iterdir()) == []


WITHOUT_SOCKETS = """
import errno, socket
def bind(self, address):
    raise OSError(errno.EOPNOTSUPP, "Operation not supported")
socket.socket.bind = bind
"""


def test_an_embedded_member_says_that_its_directory_holds_no_socket(tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_SOCKETS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with pytest.raises(EmbedError, match="choose a directory on another"), EmbeddedEtcd(tmp_path / "data"):
        pass


@pytest.mark.programs
def test_git_for_windows_keeps_the_line_ends(tmp_path):
    require_program("git")
    files = ["Makefile", "miniraft/learn/lab/drills/terminal/functions.sh"]
    words = ["git", "-c", "core.autocrlf=true", "checkout-index", f"--prefix={tmp_path}/", *files]
    subprocess.run(words, cwd=Path(__file__).parents[2], check=True)
    assert [name for name in files if b"\r" in (tmp_path / name).read_bytes()] == []
