"""A program that has only proto/ and grpcio takes part in a cluster, over TLS."""

import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.client import Client
from miniraft.pb.rpc_pb2 import PutRequest
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import PROGRAMS, running_server

PROTO = Path(__file__).parents[3] / "proto"


def start_grpcio_peer(directory, *arguments):
    sources = [str(path.relative_to(PROTO)) for path in PROTO.rglob("*.proto")]
    outputs = [f"--python_out={directory}", f"--grpc_python_out={directory}"]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", f"-I{PROTO}", *outputs, *sources], check=True)
    (directory / "miniraft" / "__init__.py").touch()  # hides the installed package
    source = Path(__file__).with_name("grpcio_peer.py").read_text()
    command = [sys.executable, "-c", source, *arguments]
    return subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, text=True)


@pytest.mark.real_time
def test_a_grpcio_peer_votes_and_acknowledges_a_put(tmp_path):
    """With two voters, the member can neither lead nor commit without it."""
    ca = CertificateAuthority(tmp_path)
    issued = ca.issue("peer", ("127.0.0.1",))
    ours, theirs = (f"127.0.0.1:{free_port()}" for _ in range(2))
    flags = (
        f"--listen-peer-urls=https://{ours}",
        f"--initial-advertise-peer-urls=https://{ours}",
        f"--initial-cluster=m1=https://{ours},grpcio=https://{theirs}",
        f"--peer-cert-file={issued.cert_file}",
        f"--peer-key-file={issued.key_file}",
        f"--peer-trusted-ca-file={ca.cert_file}",
        "--peer-client-cert-auth",
    )
    with start_grpcio_peer(tmp_path, theirs, ours, ca.cert_file, issued.cert_file, issued.key_file) as peer:
        try:
            with (
                running_server(tmp_path / "member", *flags, program=PROGRAMS["miniraft"]()) as address,
                Client(address, timeout=PATIENCE_SECONDS) as client,
            ):
                client.put("key", "value")
                assert client.get("key").value == b"value"
        finally:
            peer.kill()
        output = peer.stdout.read()
    assert "joins m1" in output
    assert "voted in term 2" in output
    assert PutRequest(key=b"key", value=b"value").SerializeToString().hex() in output
