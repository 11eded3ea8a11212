"""A program that has only proto/ and grpcio can call a running member's peer API."""

import subprocess
import sys
from pathlib import Path

from tests.support.free_ports import free_port
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server

PROTO = Path(__file__).parents[3] / "proto"
PROGRAM = """
import os, sys, grpc
from miniraft.pb import peer_pb2, peer_pb2_grpc

assert peer_pb2.__file__.startswith(os.getcwd()), "these are not the generated modules"
with grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]) as channel:
    peer = peer_pb2_grpc.PeerStub(channel)
    print(peer.Describe(peer_pb2.DescribeRequest(), timeout=60, wait_for_ready=True).member_name)
    try:
        peer.AskLeases(peer_pb2.LeaseQuestion(), timeout=60)
    except grpc.RpcError as error:
        print(error.code().name)
"""


def test_stubs_that_protoc_generates(tmp_path):
    sources = [str(path.relative_to(PROTO)) for path in PROTO.rglob("*.proto")]
    outputs = [f"--python_out={tmp_path}", f"--grpc_python_out={tmp_path}"]
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", f"-I{PROTO}", *outputs, *sources], check=True)
    (tmp_path / "miniraft" / "__init__.py").touch()  # hides the installed package
    peer = f"127.0.0.1:{free_port()}"
    flags = (*FAST_ELECTION, "--listen-peer-urls", f"http://{peer}")
    with running_server(tmp_path / "member", *flags, program=PROGRAMS["miniraft"](), name="m7"):
        command = [sys.executable, "-c", PROGRAM, peer]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout == "m7\nFAILED_PRECONDITION\n", done.stderr
