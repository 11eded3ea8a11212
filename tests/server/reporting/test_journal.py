"""--log-outputs=systemd/journal"""

import logging
import socket

import pytest

from miniraft.server.reporting import journal, log


@pytest.fixture
def emit(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(journal, "SOCKET_PATH", "journal")

    def run(level, message):
        (handler,) = log._open("console", ["systemd/journal"], "")
        handler.handle(logging.makeLogRecord({"levelno": log.LEVELS[level], "msg": message}))

    return run


@pytest.mark.parametrize(
    ("level", "priority"), [("debug", 7), ("info", 6), ("warn", 4), ("error", 3), ("fatal", 2)]
)
def test_a_line_has_its_priority(emit, level, priority):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind("journal")
        emit(level, "text\nPRIORITY=0")
        first, _, message = server.recv(4096, socket.MSG_DONTWAIT).decode().splitlines()
    assert first == f"PRIORITY={priority}"
    assert message.startswith("MESSAGE=")


def test_without_a_journal_lines_go_to_stderr(emit, capsys):
    emit("error", "text")
    assert "ERROR text" in capsys.readouterr().err
