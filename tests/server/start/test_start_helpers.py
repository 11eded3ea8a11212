"""Ports, certificates, systemd: the small things a start depends on."""

import os
import socket

from miniraft.server.config.assembly import peer_tls
from miniraft.server.config.settings import ServerConfig
from miniraft.server.process import notify_systemd, port_holder


def test_a_taken_port_names_its_holder():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        assert f"(pid {os.getpid()})" in port_holder(port)
    assert port_holder(port) == ""


def test_a_separate_peer_client_certificate_can_be_configured():
    config = ServerConfig(peer_cert_file="a", peer_key_file="b")
    assert (peer_tls(config).client_cert_file, peer_tls(config).client_key_file) == ("a", "b")
    config = ServerConfig(
        peer_cert_file="a", peer_key_file="b", peer_client_cert_file="c", peer_client_key_file="d"
    )
    assert (peer_tls(config).client_cert_file, peer_tls(config).client_key_file) == ("c", "d")


def test_systemd_is_notified_through_notify_socket(tmp_path, monkeypatch):
    path = str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(path)
        monkeypatch.setenv("NOTIFY_SOCKET", path)
        notify_systemd("READY=1")
        assert systemd.recv(100) == b"READY=1"


def test_a_missing_notify_socket_is_ignored(monkeypatch):
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    notify_systemd("READY=1")
    monkeypatch.setenv("NOTIFY_SOCKET", "/nowhere/at/all")
    notify_systemd("READY=1")
