"""Progress is shown on a terminal, and never to scripts."""

import socket
import sys

import pytest

from tests.support.etcdctl import run_ours, run_process
from tests.support.terminal import Terminal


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
            terminal.expect("\r\x1b[K")
            terminal.expect("Error: ")
            assert terminal.finish() != 0
        assert b"No response yet" not in run_process(*command).err
