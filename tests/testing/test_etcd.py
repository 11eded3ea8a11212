"""`Etcd`, the server for users' tests: one member in this process."""

import json
import socket
import threading
import tracemalloc
import urllib.request
from unittest import mock

import pytest

from miniraft.client import ClosedError
from miniraft.testing import Etcd, ServerError
from tests.support.etcdctl import run_ours, run_real
from tests.support.requirements import needs_linux

pytestmark = pytest.mark.real_time


def put(etcd, key, value):
    ours = run_ours("--endpoints", etcd.endpoint, "put", key, value)
    assert ours.out == b"OK\n", ours.error_text


def get(etcd, key):
    ours = run_ours("--endpoints", etcd.endpoint, "get", "--print-value-only", key)
    assert ours.code == 0, ours.error_text
    return ours.out.decode().removesuffix("\n")


def revision(etcd):
    ours = run_ours("--endpoints", etcd.endpoint, "get", "any", "-w", "json")
    return json.loads(ours.out)["header"]["revision"]


@pytest.mark.parametrize("turn", [1, 2])
def test_the_fixture_is_empty_each_time(etcd, turn):
    assert revision(etcd) == 1
    put(etcd, "key", str(turn))
    assert get(etcd, "key") == str(turn)


@pytest.mark.programs
def test_the_real_etcdctl_talks_to_it(etcd):
    assert run_real("--endpoints", etcd.endpoint, "put", "k", "v").out == b"OK\n"
    assert run_real("--endpoints", etcd.endpoint, "get", "k").out == b"k\nv\n"
    with urllib.request.urlopen(f"{etcd.url}/health") as answer:
        assert json.load(answer)["health"] == "true"


def test_a_restart_keeps_data_and_port():
    with Etcd() as etcd:
        put(etcd, "k", "v")
        endpoint = etcd.endpoint
        etcd.stop()
        refused = run_ours("--endpoints", endpoint, "get", "k")
        assert "connection refused" in refused.error_text
        etcd.start()
        assert etcd.endpoint == endpoint
        assert get(etcd, "k") == "v"
        etcd.restart()
        assert get(etcd, "k") == "v"


@needs_linux("only Linux can reserve a port")
def test_the_port_of_a_stopped_server_is_reserved_until_it_is_closed():
    with Etcd() as etcd, socket.socket() as other:
        etcd.stop()
        with pytest.raises(OSError, match="in use"):
            other.bind((etcd.host, etcd.port))
        etcd.close()
        other.bind((etcd.host, etcd.port))


def test_a_reset_leaves_nothing_and_keeps_the_port(etcd):
    put(etcd, "k", "v")
    endpoint = etcd.endpoint
    etcd.reset()
    assert etcd.endpoint == endpoint
    assert get(etcd, "k") == ""
    assert revision(etcd) == 1


def test_the_client_survives_a_restart_but_not_a_reset(etcd):
    client = etcd.client
    client.put("k", "v")
    etcd.restart()
    assert client.get("k").text == "v"
    etcd.reset()
    assert etcd.client.get("k") is None
    with pytest.raises(ClosedError):
        client.get("k")


def test_etcd_flags_apply():
    with Etcd("--max-request-bytes=1000") as etcd:
        large = run_ours("--endpoints", etcd.endpoint, "put", "k", "v" * 2000)
        assert "request is too large" in large.error_text


def test_misuse_raises_a_server_error():
    etcd = Etcd("--no-such-flag")
    with pytest.raises(ServerError, match="no-such-flag"):
        etcd.start()
    with pytest.raises(ServerError, match="before its first start"):
        _ = etcd.url
    etcd.close()
    with pytest.raises(ServerError, match="was closed; create a new one"):
        etcd.start()
    with Etcd() as running, pytest.raises(ServerError, match="is already running"):
        running.start()


def test_nothing_is_left_behind(tmp_path):
    before = threading.active_count()
    with Etcd() as etcd:
        temporary = etcd.folder
        assert temporary.is_dir()
    assert not temporary.exists()
    assert threading.active_count() == before
    with Etcd(folder=tmp_path) as etcd:
        put(etcd, "k", "v")
    with Etcd(folder=tmp_path) as etcd:
        assert get(etcd, "k") == "v"


def test_two_servers_are_independent():
    with Etcd() as one, Etcd() as other:
        put(one, "k", "v")
        assert get(other, "k") == ""


def test_a_stopped_server_frees_its_values_without_a_garbage_collection():
    with Etcd() as etcd:
        _uncollected = etcd._server
        tracemalloc.start()
        try:
            for number in range(10):
                etcd.client.put(f"key{number}", bytes(1_000_000))
            etcd.stop()
            held_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert held_bytes < 5_000_000


@pytest.mark.slow
def test_a_mocked_sleep_is_not_called():
    """The linter keeps all our code from calling it; this shows that our libraries do not either."""
    with (
        mock.patch("asyncio.sleep", side_effect=AssertionError) as in_loop,
        mock.patch("time.sleep", side_effect=AssertionError) as in_thread,
        Etcd() as etcd,
    ):
        etcd.client.put("key", "value")
        etcd.restart()
        assert etcd.client.get("key").text == "value"
    assert (in_loop.call_count, in_thread.call_count) == (0, 0)
