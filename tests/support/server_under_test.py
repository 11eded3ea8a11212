"""A server for a test to talk to: the real etcd or our own."""

import contextlib
import http.client
import ssl
from dataclasses import dataclass
from pathlib import Path

from miniraft.testing.flags import member_flags
from tests.support import grpc_proxy
from tests.support.free_ports import free_port
from tests.support.processes import MINIRAFT, launch
from tests.support.real_etcd import real_binary
from tests.support.waiting import until


@dataclass(frozen=True)
class Tls:
    """A server's TLS files. With `ca_file`, it also requires client certificates."""

    cert_file: str
    key_file: str
    ca_file: str = ""

    def flags(self):
        """The flags that switch TLS on for clients."""
        flags = ["--cert-file", self.cert_file, "--key-file", self.key_file]
        if self.ca_file:
            flags += ["--client-cert-auth", "--trusted-ca-file", self.ca_file]
        return flags


FAST_ELECTION = ("--heartbeat-interval", "10", "--election-timeout", "50")
PROGRAMS = {
    "miniraft": lambda: MINIRAFT,
    "etcd": lambda: (str(real_binary("etcd")),),
    "etcd-3.4": lambda: (str(real_binary("etcd", old=True)),),
}


@contextlib.contextmanager
def running_server(
    directory: Path,
    *flags: str,
    program: tuple[str, ...],
    tls: Tls | None = None,
    name: str = "m1",
    own_flags: tuple[str, ...] = ("--unsafe-no-fsync", "--log-level", "warn"),
):
    """Runs one member with its data and log in `directory`; yields `127.0.0.1:port` once it serves.

    `flags` come last and so override the defaults. `own_flags` are those that not every program supports.
    """
    directory.mkdir(parents=True, exist_ok=True)
    address = f"127.0.0.1:{free_port()}"
    client = f"{'https' if tls else 'http'}://{address}"
    peer = f"http://127.0.0.1:{free_port()}"
    command = [
        *program,
        *member_flags(name, directory / "data", client, peer, cluster={name: peer}),
        *own_flags,
        *(tls.flags() if tls else ()),
        *flags,
    ]
    log_path = directory / "server.log"
    log_path.write_bytes(b"")
    process = launch(command, log_path)
    try:
        _wait_until_ready(process, address, tls, log_path)
        if grpc_proxy.IS_EVERYWHERE and not tls:
            with grpc_proxy.running_proxy(address, directory) as proxy:
                yield proxy
        else:
            yield address
    finally:
        process.kill()  # a graceful stop would wait for open streams
        process.wait()


def running_etcd(directory: Path, *flags: str):
    """`running_server` for the real etcd, which would take up to a second to elect itself."""
    return running_server(directory, *FAST_ELECTION, *flags, program=PROGRAMS["etcd"](), name="real")


def _wait_until_ready(process, address, tls, log_path):
    def log():
        return (
            f"the server at {address}; the end of {log_path}:\n{log_path.read_text(errors='replace')[-2000:]}"
        )

    def is_ready():
        assert process.poll() is None, log()
        try:
            return _range_status(address, tls) in (200, 400)  # 400: it serves, but requires a login
        except (OSError, http.client.HTTPException):
            return False

    until(is_ready, log)


def _range_status(address, tls):
    host, port = address.split(":")
    connection = http.client.HTTPConnection(host, int(port), timeout=10)
    if tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.load_cert_chain(tls.cert_file, tls.key_file)
        connection = http.client.HTTPSConnection(host, int(port), timeout=10, context=context)
    with contextlib.closing(connection):
        connection.request("POST", "/v3/kv/range", '{"key":"YQ=="}')
        return connection.getresponse().status
