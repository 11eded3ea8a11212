"""The client package as a whole: its RPC table, import cost, and errors for misuse."""

import gc
import inspect
import re
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

import miniraft.client
from miniraft.client import AsyncClient, Client, UnavailableError, key, prefix, rpcs
from miniraft.pb import election_pb2, health_pb2, lock_pb2, rpc_pb2
from miniraft.testing.etcd import Etcd
from tests.support.free_ports import free_port
from tests.support.waiting import until


def test_every_request_of_the_api_is_in_the_table():
    known = {rpc.path: rpc.answer().DESCRIPTOR for rpc in vars(rpcs).values() if isinstance(rpc, rpcs.Rpc)}
    services = [
        service
        for module in (rpc_pb2, lock_pb2, election_pb2, health_pb2)
        for service in module.DESCRIPTOR.services_by_name.values()
    ]
    assert known == {
        f"/{service.full_name}/{method.name}": method.output_type
        for service in services
        for method in service.methods
    }


@pytest.mark.real_time
def test_importing_the_client_loads_nothing_heavy():
    code = "import sys; from miniraft.client import Client, put; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert not {"grpc", "google.protobuf", "asyncio", "ssl", "dataclasses"} & set(loaded.split())


@pytest.mark.real_time
def test_a_client_needs_no_grpcio(etcd):
    code = f"import sys; from miniraft.client import Client; Client({etcd.endpoint!r}).put('a', '1');"
    loaded = subprocess.run(
        [sys.executable, "-c", f"{code} print(*sys.modules)"], capture_output=True, text=True, check=True
    ).stdout
    assert not {"grpc", "asyncio", "ssl", "dataclasses", "random", "logging"} & set(loaded.split())
    assert not re.findall(r"miniraft\.client\.(?:leases|watches|undo|listing|administration)", loaded)


def test_every_class_that_a_method_takes_or_returns_can_be_imported():
    public = [getattr(miniraft.client, name) for name in miniraft.client.__all__]
    assert [item.__name__ for item in public[1:]] == miniraft.client.__all__[1:]  # the first is KEEP
    named = set()
    for kind in filter(inspect.isclass, public):
        for name, member in inspect.getmembers(kind):
            if not name.startswith("_"):
                annotations = getattr(getattr(member, "fget", member), "__annotations__", {})
                named.update(re.findall(r"(?<![.\w])[A-Z]\w+", str(list(annotations.values()))))
    sources = "".join(file.read_text() for file in Path(miniraft.client.__file__).parent.rglob("*.py"))
    defined = set(re.findall(r"^class (\w+)", sources, re.MULTILINE))
    assert named & defined - set(miniraft.client.__all__) == {"AnyClient", "Rpc"}  # Rpc is in `rpcs`


@pytest.mark.real_time
def test_without_wait_for_ready_unreachable_endpoints_fail_fast():
    ports = [free_port(), free_port()]
    with Client([f"127.0.0.1:{port}" for port in ports]) as client:
        began = time.monotonic()
        for work in (lambda fail_fast: fail_fast.get("a"), lambda fail_fast: fail_fast.put("a", "1")):
            with pytest.raises(UnavailableError, match=r"Connection refused.*Connection refused"):
                work(client.within(60, wait_for_ready=False))
        assert time.monotonic() - began < 30


@pytest.mark.real_time
def test_a_connection_that_the_member_closed_is_not_used_again():
    """Neither a read nor a write fails because of it."""
    with Etcd() as etcd, Client(etcd.endpoint) as client:
        client.put("a", "1")
        (pool,) = client._connection.transport._pools.values()
        etcd.restart()
        client.put("a", "2")
        assert len(pool.idle) == 1
        assert client.get("a").version == 2


@pytest.mark.real_time
def test_the_error_names_an_unreachable_member():
    port = free_port()
    with (
        Client(f"127.0.0.1:{port}", timeout=2) as client,
        pytest.raises(UnavailableError, match=f"http://127.0.0.1:{port}: .*Connection refused.*gave up"),
    ):
        client.put("a", "1")


@pytest.mark.parametrize(
    "endpoint", ["", "ftp://host", "http://", "host:port", "host:99999", "[::1", "::1:2379", []]
)
def test_invalid_endpoints_are_refused(endpoint):
    with pytest.raises(ValueError, match="endpoint"):
        Client(endpoint)


def test_endpoints_get_a_default_scheme_and_port():
    client = Client("etcd-0, https://etcd-1 ,[::1]:99,unix:///run/etcd.sock,http://[::1]/")
    assert repr(client) == (
        "<Client http://etcd-0:2379,https://etcd-1:2379,http://[::1]:99,unix:///run/etcd.sock,http://[::1]:2379>"
    )


def test_the_wrong_kind_of_with_is_explained():
    async def enter(handle):
        async with handle:
            pass

    with pytest.raises(TypeError, match="use `async with`"), AsyncClient().watch("a"):
        pass
    with pytest.raises(TypeError, match="use `with`"):
        enter(Client().watch("a", start=1)).send(None)


def test_the_wrong_kind_of_for_is_explained():
    """A loop over coroutines would never end."""
    with pytest.raises(TypeError, match="use `async for`"):
        iter(AsyncClient().watch("a"))
    with pytest.raises(TypeError, match="use `for`"):
        aiter(Client().watch("a", start=1))


def test_none_is_not_a_valid_value():
    """For example, from an environment variable that is not set."""
    with pytest.raises(TypeError, match="not NoneType"):
        Client().put("a", None)


def test_using_a_handle_before_entering_it_raises():
    """Instead of silently writing keys without a lease, or showing no keys."""
    client = Client()
    with pytest.raises(ValueError, match="lease is not open"):
        client.put("a", "1", lease=client.lease(10))
    with pytest.raises(ValueError, match="mirror is not open"):
        client.mirror("a").get("a")
    with pytest.raises(ValueError, match="'lock' is not held"):
        client.transaction(if_=[client.lock("lock").held])


def test_conditions_have_no_truth_value():
    with pytest.raises(TypeError, match="evaluated by the server"):
        assert key("a").value == "1"
    with pytest.raises(TypeError, match="evaluated by the server"):
        assert 1 < key("a").version < 3
    with pytest.raises(TypeError, match="keys and values are bytes or str, not int"):
        key(42)


@pytest.mark.parametrize(
    ("start", "end"), [("a", b"b"), (b"a\xff", b"b"), (b"\xff\xff", b"\0"), ("", b"\0"), (b"a\x00", b"a\x01")]
)
def test_where_a_prefix_ends(start, end):
    assert prefix(start).end == end


@pytest.mark.real_time
def test_an_abandoned_watch_stops_its_threads(etcd):
    with Client(etcd.endpoint) as client:
        client.put("a", "1")
        before = threading.enumerate()
        for event in client.watch("a", start=1):
            assert event.text == "1"
            break

        def new_threads():  # the server in this process starts threads too, when it first needs them
            return [
                thread for thread in threading.enumerate() if thread not in before and "etcd" in thread.name
            ]

        until(lambda: not new_threads(), new_threads)


@pytest.mark.real_time
def test_a_unix_socket_is_an_endpoint_too(tmp_path):
    """A failed connection attempt leaks no socket."""
    with Client(f"unix://{tmp_path}/none.sock", timeout=1) as client:
        with pytest.raises(UnavailableError, match="No such file"):
            client.get("a")
        gc.collect()
