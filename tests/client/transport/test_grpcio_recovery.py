"""A client with `transport="grpcio"` works again after a shortage, a missing name or an interruption."""

import asyncio
import subprocess
import sys
from functools import partial

import grpc.aio
import pytest

from miniraft.client import AsyncClient
from miniraft.client.rpcs import RANGE
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.waiting import run_with_timeout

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


def test_each_attempt_after_a_failure_has_a_new_channel_which_looks_the_name_up_again(monkeypatch):
    """Calls that wait together still share their attempt."""

    def record(target, **options):
        targets.append(target)
        return insecure_channel(target, **options)

    async def test():
        async with AsyncClient(address, transport="grpcio") as client:
            call = partial(client._connection.transport.call, client.endpoints[0], RANGE.path, b"", ())
            for attempts in (1, 2):
                calls = [call(PATIENCE_SECONDS) for _ in range(10)]
                failures = await asyncio.gather(*calls, return_exceptions=True)
                assert all("refused" in failure.message for failure in failures)
                assert targets.count(address) == attempts

    address, targets, insecure_channel = f"127.0.0.1:{free_port()}", [], grpc.aio.insecure_channel
    monkeypatch.setattr(grpc.aio, "insecure_channel", record)
    run_with_timeout(test())
