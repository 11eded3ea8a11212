"""By default, `miniraft open` serves where only its owner can connect."""

import os
import re
import shlex
import stat
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from miniraft.client import Client
from miniraft.etcd_files import FilesError
from miniraft.tools.open import address
from tests.support.etcdctl import Running
from tests.support.local_cluster import ENVIRONMENT, ROOT
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary

# The command with its default in another directory, where no `miniraft open` of the user is in the way.
OPEN = """
import sys
from miniraft.tools.open import address, command
address.DEFAULT_URL = address.DEFAULT_URL.replace("/tmp", sys.argv[1])
sys.exit(command.main(sys.argv[2:]))
"""


@pytest.mark.real_time
@pytest.mark.parametrize("client", ["miniraft", "etcd"])
def test_the_default_is_a_private_socket_at_which_the_printed_command_reads(etcd, tmp_path, client):
    program = [real_binary("etcdctl")] if client == "etcd" else [sys.executable, "-m", "etcdctl_py"]
    with Client(etcd.endpoint, timeout=PATIENCE_SECONDS) as live:
        live.put("kept", "value")
        with (tmp_path / "backup.db").open("wb") as file, live.maintenance.snapshot() as chunks:
            file.writelines(chunks)
    with tempfile.TemporaryDirectory() as short:  # tmp_path may be too long for a socket
        opened = Running(tmp_path, [sys.executable, "-c", OPEN, short, str(tmp_path / "backup.db")])
        try:
            opened.wait_for(b"--limit 20")
            shown = opened.out.decode()
            directory = Path(short, f"miniraft-{os.getuid()}")
            assert f"Serving read-only at unix://{directory}/open.sock until" in shown
            assert "only you can read" in shown
            assert stat.S_IMODE(directory.stat().st_mode) == 0o700
            words = shlex.split(shown.splitlines()[-1])[1:]
            assert subprocess.check_output([*program, *words], env=ENVIRONMENT).split() == [b"kept"]
        finally:
            opened.interrupt()


@pytest.mark.parametrize("fault", ["open to others", "another user's", "a link", "a file"])
def test_a_directory_that_is_not_private_is_refused(tmp_path, monkeypatch, fault):
    directory = tmp_path / "place"
    monkeypatch.setattr(address, "DEFAULT_URL", f"unix://{directory}/open.sock")
    if fault == "a link":
        (tmp_path / "target").mkdir(mode=0o700)
        directory.symlink_to("target")
    elif fault == "a file":
        directory.touch(mode=0o600)
    else:
        directory.mkdir(mode=0o700)
    if fault == "open to others":
        directory.chmod(0o777)
    if fault == "another user's":
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(FilesError, match=f"{re.escape(str(directory))}.*--listen-client-urls"):
        address.prepare_default_url()


@pytest.mark.parametrize(
    "file",
    [
        "docs/operating/open.md",
        "docs/operating/undo.md",
        "miniraft/learn/lab/drills/exercises/undo.py",
        "miniraft/tools/undo/history.py",
        "miniraft/tools/undo/revert.py",
        "miniraft/tools/undo/source.py",
    ],
)
def test_the_advice_names_the_default(file):
    assert set(re.findall(r"unix:///tmp/[\w$/.-]+", (ROOT / file).read_text())) == {address.DEFAULT_URL}
