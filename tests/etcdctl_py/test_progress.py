"""Progress is shown on a terminal, and never to scripts."""

import json
import os
import pty
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.etcdctl import run_ours, run_process
from tests.support.terminal import Terminal

pytestmark = pytest.mark.real_time


def test_saving_a_snapshot_shows_a_bar_on_a_terminal_only(server, tmp_path):
    run_ours("--endpoints", server, "put", "k", "v" * 100_000)
    command = ("--endpoints", server, "snapshot", "save")
    with Terminal(sys.executable, "-m", "etcdctl_py", *command, str(tmp_path / "seen")) as terminal:
        terminal.expect("Saving")
        terminal.expect("100%")
        terminal.expect("Snapshot saved at")
        assert terminal.finish() == 0
    unseen = run_process(*command, str(tmp_path / "unseen"))
    assert unseen.out.startswith(b"Snapshot saved at ")
    assert unseen.err == b""


@pytest.mark.slow
def test_a_terminal_shows_that_a_response_is_pending():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"127.0.0.1:{silent.getsockname()[1]}"
        command = ("--endpoints", endpoint, "--command-timeout", "3s", "get", "k")
        with Terminal(sys.executable, "-m", "etcdctl_py", *command) as terminal:
            terminal.expect("No response yet; timeout after 3 s")
            terminal.expect(f"\r{' ' * 34}\r")
            terminal.expect("Error: ")
            assert terminal.finish() != 0
        assert b"No response yet" not in run_process(*command).err


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["--write-out=json", "-wfields", "ETCDCTL_WRITE_OUT=protobuf"])
def test_a_format_for_scripts_has_no_notice_on_a_terminal(setting):
    variables, flags = ([], [setting]) if setting.startswith("-") else ([setting], [])
    with socket.create_server(("127.0.0.1", 0)) as silent:
        flags += ["--endpoints", f"127.0.0.1:{silent.getsockname()[1]}", "--command-timeout", "2s"]
        assert on_terminal(
            "env", *variables, sys.executable, "-m", "etcdctl_py", *flags, "get", "k"
        ).startswith(b"Error: ")


@pytest.mark.slow
def test_json_on_a_terminal_is_only_json(server, tmp_path):
    snapshot = str(tmp_path / "snapshot.db")
    run_ours("--endpoints", server, "put", "key", "value")  # an empty snapshot has revision 0
    run_ours("--endpoints", server, "snapshot", "save", snapshot)
    etcdutl = str(Path(sys.executable).with_name("etcdutl-py"))
    assert json.loads(on_terminal(etcdutl, "snapshot", "status", snapshot, "-wjson"))["revision"]
    get = ("--endpoints", server, "get", "--prefix", "--count-only", "-wfields")
    assert b"Note" not in on_terminal(sys.executable, "-m", "etcdctl_py", *get)


def on_terminal(*command):
    """Returns all that a program writes to a terminal, which has to be little."""
    reader, writer = pty.openpty()
    with os.fdopen(reader, "rb", buffering=0) as screen, os.fdopen(writer, "wb", buffering=0) as device:
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=device, stderr=device, timeout=120)
        device.write(b"\0")
        shown = b""
        while not shown.endswith(b"\0"):
            shown += screen.read(4096)
    return shown[:-1]
