"""Client libraries for etcd from PyPI, unmodified, each in an environment of its own."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.support.patience import PATIENCE_SECONDS
from tests.support.tls_cluster import NAMES
from tests.support.venvs import plain_environment, venv_python

pytestmark = pytest.mark.programs

DIRECTORY = Path(__file__).parent / "programs"
# The requirements of each; python-etcd3's generated messages need an old protobuf.
LIBRARIES = {
    "etcd3gw": ("etcd3gw==2.7.0",),
    "etcd3": ("etcd3==0.12.0", "protobuf==3.20.3"),
    "pyetcd": ("etcd-sdk-python==0.0.7", "protobuf>=5.27"),
    "aetcd": ("aetcd==1.0.0",),
}
WITH_TLS = ("etcd3gw", "etcd3", "pyetcd")  # aetcd offers none


def run_all(library, server):
    """Runs every scenario of the library's program; a failure is reported and the rest still run."""
    python = venv_python(library, *LIBRARIES[library])
    program = "etcd3" if library == "pyetcd" else library  # they have the same interface
    command = [python, DIRECTORY / f"{program}_program.py", json.dumps(server)]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, env=plain_environment()
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("library", LIBRARIES)
def test_all_scenarios_against_one_member(single, library):
    host, port = single.split(":")
    run_all(library, {"host": host, "port": int(port)})


@pytest.mark.parametrize("library", WITH_TLS)
def test_all_scenarios_against_a_follower_of_three_with_tls(tls_cluster, library):
    leader = tls_cluster.wait_leader()
    follower = next(name for name in NAMES if name != leader)
    server = {
        "host": "127.0.0.1",
        "port": tls_cluster.client_ports[follower],
        "ca": tls_cluster.ca,
        "cert": tls_cluster.client.cert_file,
        "key": tls_cluster.client.key_file,
    }
    run_all(library, server)
