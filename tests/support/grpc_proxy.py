"""The real `etcd grpc-proxy`.

With MINIRAFT_BEHIND_PROXY=1, the tests' members without TLS are each reached through one. The tests that then
fail show what the proxy cannot do; `tests/client/transport/test_grpc_proxy.py` has the part that always runs.
"""

import contextlib
import os
import socket

from tests.support.free_ports import free_port
from tests.support.processes import launch
from tests.support.real_etcd import real_binary
from tests.support.waiting import until

IS_EVERYWHERE = os.environ.get("MINIRAFT_BEHIND_PROXY") == "1"


@contextlib.contextmanager
def running_proxy(member, directory, port=None):
    """Yields the address of a proxy in front of the address `member`, once it listens."""
    port = port or free_port()
    address, log = f"127.0.0.1:{port}", directory / f"proxy-{port}.log"
    command = [str(real_binary("etcd")), "grpc-proxy", "start", "--endpoints", member]
    command += ["--listen-addr", address, "--advertise-client-url", address, "--data-dir", str(directory)]
    process = launch(command, log)

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        until(listens, log.read_text)
        yield address
    finally:
        process.kill()
        process.wait()
