"""A client with `transport="grpcio"` works again after a shortage, a missing name or an interruption."""

import subprocess
import sys

import pytest

from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux

RECONNECTS_WITHOUT_DESCRIPTORS = """
import contextlib, resource, sys, time
from miniraft.client import Client, UnavailableError

client = Client(sys.argv[1], transport="grpcio", timeout=60)
client.get("a")
client._connection.reconnect(client.endpoints[0])
time.sleep(1)  # grpcio would shut down in the background
limits = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
with contextlib.suppress(UnavailableError):
    client.within(0.5).get("a")
resource.setrlimit(resource.RLIMIT_NOFILE, limits)
client.get("a")
"""


@pytest.mark.slow
@needs_linux("the limit on descriptors")
def test_the_program_survives_a_new_channel_without_descriptors(etcd):
    command = [sys.executable, "-c", RECONNECTS_WITHOUT_DESCRIPTORS, etcd.endpoint]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=3 * PATIENCE_SECONDS)
    assert done.returncode == 0, done.stderr
