"""A client with `transport="grpcio"` works again after a shortage, a missing name or an interruption."""

import asyncio
import errno
import subprocess
import sys
import threading
from types import SimpleNamespace

import grpc.aio
import pytest

from miniraft.client import AsyncClient, Client
from miniraft.client.rpcs import RANGE
from miniraft.client.runtime import loop_thread
from miniraft.client.transport.interfaces import ConnectionFailure
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.waiting import run_with_timeout

pytestmark = pytest.mark.real_time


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
    def record(target, **options):
        targets.append(target)
        return insecure_channel(target, **options)

    async def test():
        async with AsyncClient(address, transport="grpcio") as client:
            transport, endpoint = client._connection.transport, client.endpoints[0]
            for attempts in (1, 2):
                with pytest.raises(ConnectionFailure, match="refused"):
                    await transport.call(endpoint, RANGE.path, b"", (), PATIENCE_SECONDS)
                assert targets.count(address) == attempts

    address, targets, insecure_channel = f"127.0.0.1:{free_port()}", [], grpc.aio.insecure_channel
    monkeypatch.setattr(grpc.aio, "insecure_channel", record)
    run_with_timeout(test())


@pytest.mark.parametrize("call", ["get", "watch"])
@pytest.mark.parametrize("lacking", ["a thread", "a descriptor"])
def test_the_event_loop_is_started_again_after_a_shortage(etcd, monkeypatch, lacking, call):
    def start_unless_lacking(thread, start=threading.Thread.start):
        if thread.name == "grpcio":  # the member and other clients start threads in this process too
            shortage.undo()
            refused.append("a thread")
            raise RuntimeError("can't start new thread")
        start(thread)

    def lack_a_descriptor():
        shortage.undo()
        refused.append("a descriptor")
        raise OSError(errno.EMFILE, "")

    def use_client():
        with Client(etcd.endpoint, transport="grpcio", timeout=PATIENCE_SECONDS) as client:
            if lacking == "a thread":
                shortage.setattr(threading.Thread, "start", start_unless_lacking)
            else:
                own_asyncio = SimpleNamespace(**vars(asyncio) | {"new_event_loop": lack_a_descriptor})
                shortage.setattr(loop_thread, "asyncio", own_asyncio)
            results.append(client.get("a") if call == "get" else client.watch("a", start=1).next())

    etcd.client.put("a", "1")
    results, refused, loops, shortage = [], [], {}, pytest.MonkeyPatch()
    monkeypatch.setattr(loop_thread, "_loops", loops)
    caller = threading.Thread(target=use_client, daemon=True)
    caller.start()
    caller.join(PATIENCE_SECONDS)
    assert [result.text for result in results] == ["1"]
    assert len(refused) == 1
    (loop,) = loops.values()
    loop.call_soon_threadsafe(loop.stop)


def test_a_call_takes_no_lock_that_an_interruption_could_leave_held(etcd):
    """The locks of `threading`'s classes are taken in Python code, which a signal can interrupt halfway."""

    def note(frame, event, _argument):
        if event == "call":
            entered.add(frame.f_code.co_qualname)

    entered = set()
    with Client(etcd.endpoint, transport="grpcio", timeout=PATIENCE_SECONDS) as client:
        client.put("a", "1")
        earlier = sys.getprofile()
        sys.setprofile(note)
        try:
            client.get("a")
        finally:
            sys.setprofile(earlier)
    assert "LoopThread.run" in entered
    assert "Condition.__enter__" not in entered
