"""Finds and runs the real etcd, for comparison."""

import contextlib
import os
import shutil
import subprocess
import time
from pathlib import Path

import grpc

from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require

_REMEDY = "install etcd, or set MINIRAFT_REAL_ETCD to the folder its programs are in"


def real_binary(name: str, old: bool = False) -> Path:
    """Returns the path of etcd, etcdctl or etcdutl; skips (or fails, see `require`) without it.

    Looked for in $MINIRAFT_REAL_ETCD (`old`: 3.4's, in `../old/bin` beside it), else on PATH.
    """
    if folder := os.environ.get("MINIRAFT_REAL_ETCD"):
        path = (Path(folder, "..", "old", "bin", name) if old else Path(folder, name)).resolve()
    else:
        path = None if old else shutil.which(name)
    require(path is not None and Path(path).is_file(), f"the real {name}{' of 3.4' if old else ''}", _REMEDY)
    return Path(path)


@contextlib.contextmanager
def running_etcd(folder: Path, *flags: str):
    """Runs a single etcd with its data and log in `folder`; yields `host:port` once it serves.

    It does not sync its disk: the tests compare responses, not durability.
    """
    program = real_binary("etcd")
    client, peer = f"127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
    command = [
        str(program),
        *("--name", "real", "--data-dir", str(folder / "data"), "--unsafe-no-fsync"),
        *("--listen-client-urls", f"http://{client}", "--advertise-client-urls", f"http://{client}"),
        *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
        *("--initial-cluster", f"real={peer}", "--log-level", "warn"),
        *("--heartbeat-interval", "10", "--election-timeout", "50"),  # for a fast start
        *flags,
    ]
    log_path = folder / "etcd.log"
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
    with log_path.open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, cwd=folder, env=environment)
    try:
        _wait_until_ready(process, client, log_path)
        yield client
    finally:
        process.terminate()
        try:
            process.wait(5)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _wait_until_ready(process: subprocess.Popen, address: str, log_path: Path) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    # The first attempts precede the listener, and gRPC's default backoff is a second.
    options = [("grpc.initial_reconnect_backoff_ms", 50), ("grpc.max_reconnect_backoff_ms", 50)]
    options.append(("grpc.min_reconnect_backoff_ms", 50))
    with grpc.insecure_channel(address, options=options) as channel:
        read = channel.unary_unary("/etcdserverpb.KV/Range")
        while time.monotonic() < deadline and process.poll() is None:
            try:
                read(b"\x0a\x01k", timeout=5.0, wait_for_ready=True)
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.INVALID_ARGUMENT:  # it serves, but requires a login
                    continue
            return
    end = log_path.read_text(errors="replace")[-2000:]
    raise RuntimeError(f"etcd did not become ready at {address}; the end of {log_path}:\n{end}")
