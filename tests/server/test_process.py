"""What a member reports about its process: whatever /proc has, and no secrets."""

import resource
import sys
from pathlib import Path

import pytest

from miniraft.common import system
from miniraft.server import process
from tests.support.narrow_faults import patch_in_this_thread

FILES = {
    "fd/0": "",
    "statm": "30 20 10 1 0 5 0\n",
    "net/netstat": "TcpExt: TW\nTcpExt: 1\nIpExt: InNoRoutes InOctets OutOctets\nIpExt: 0 7 8\n",
}
METRICS = {
    "fd/0": {"process_open_fds": 1, "os_fd_used": 1},
    "statm": {
        "process_virtual_memory_bytes": 30 * resource.getpagesize(),
        "process_resident_memory_bytes": 20 * resource.getpagesize(),
    },
    "net/netstat": {"process_network_receive_bytes_total": 7, "process_network_transmit_bytes_total": 8},
}


@pytest.mark.parametrize(
    ("file", "content"),
    [
        *((file, None) for file in FILES),
        ("statm", ""),
        ("net/netstat", "TcpExt: TW\n"),
        ("net/netstat", "IpExt: InOctets OutOctets\n"),
        ("net/netstat", "IpExt: InOctets OutOctets\nIpExt: 7\n"),
        ("net/netstat", "IpExt: InNoRoutes\nIpExt: 0\n"),
    ],
)
def test_only_the_metrics_of_a_missing_or_incomplete_file_are_left_out(tmp_path, monkeypatch, file, content):
    for name, text in (FILES | {file: content}).items():
        if text is not None:
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text)
    monkeypatch.setattr(process, "_OWN_PROCESS", tmp_path)
    values = {metric.name: metric.samples[0].value for metric in process.process_metrics(0)}
    for name, metrics in METRICS.items():
        shown = {metric: values[metric] for metric in metrics if metric in values}
        assert shown == ({} if name == file else metrics)


@pytest.mark.parametrize("content", [None, "1 (python) R 0 1"])
def test_setting_the_title_does_not_fail_without_a_complete_stat_file(tmp_path, monkeypatch, content):
    if content is not None:
        (tmp_path / "stat").write_text(content)
    with monkeypatch.context() as patch:
        patch_in_this_thread(
            patch, Path, "read_text", lambda path: (tmp_path / path.name).read_bytes().decode()
        )
        system.set_title(["miniraft"])


@pytest.mark.parametrize(
    "flag", ["--discovery-password", "-discovery-token", "--discovery", "--discovery-proxy"]
)
@pytest.mark.parametrize("separator", ["=", " "])
def test_the_command_line_is_shown_without_secrets(monkeypatch, flag, separator):
    def command(secret):
        return f"miniraft --name discovery {flag}{separator}{secret} --discovery-user=ann".split()

    monkeypatch.setattr(sys, "argv", command("--top=secret"))
    assert process.process_variables()["cmdline"] == command("<redacted>")
