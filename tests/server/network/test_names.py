"""Slow and late name lookups, and URLs that are spelled differently. No real resolver is asked."""

import asyncio
import socket
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from miniraft.client import Client
from miniraft.client.transport import sockets
from miniraft.server.config.checks import ConfigError
from miniraft.server.config.load import load
from miniraft.server.network import names
from miniraft.testing.etcd import Etcd
from tests.support.free_ports import free_port
from tests.support.narrow_faults import patch_in_this_thread
from tests.support.patience import PATIENCE_SECONDS
from tests.support.resolver import Resolver
from tests.support.waiting import run_with_timeout


@pytest.fixture(autouse=True)
def resolver(monkeypatch):
    return Resolver(monkeypatch)


@pytest.mark.real_time
def test_lookups_run_side_by_side_and_each_only_once(resolver):
    hosts = [f"n{n}.test" for n in range(20)]
    resolver.hosts |= {host: ["127.0.0.1"] for host in hosts}
    resolver.before_answer = threading.Barrier(len(hosts), timeout=PATIENCE_SECONDS).wait

    async def test():
        return await asyncio.gather(*(names.addresses_of(host, 1) for host in hosts[:-1] + hosts))

    assert run_with_timeout(test()) == [[("127.0.0.1", 1)]] * 39
    assert sorted(resolver.asked) == sorted(hosts)


@pytest.mark.real_time
def test_a_slow_answer_serves_the_next_attempt_and_then_expires(resolver, monkeypatch):
    clock, may_answer = SimpleNamespace(now=0.0), threading.Event()
    monkeypatch.setattr(names, "time", SimpleNamespace(monotonic=lambda: clock.now))
    resolver.hosts["a.test"] = ["127.0.0.1"]
    resolver.before_answer = lambda: may_answer.wait(PATIENCE_SECONDS)

    async def test():
        with monkeypatch.context() as patch:
            patch.setattr(names, "LOOKUP_TIMEOUT_SECONDS", 0.01)
            with pytest.raises(socket.gaierror, match="no answer from the DNS server"):
                await names.look_up("a.test")
        clock.now = 2.0
        asyncio.get_running_loop().call_soon(may_answer.set)
        assert await names.addresses_of("a.test") == [("127.0.0.1", 0)]
        resolver.hosts["a.test"] = ["127.0.0.2"]
        clock.now = 9.0
        assert await names.addresses_of("a.test") == [("127.0.0.1", 0)]
        clock.now = 11.0
        assert await names.addresses_of("a.test") == [("127.0.0.2", 0)]

    run_with_timeout(test())
    assert resolver.asked == ["a.test"] * 2


@pytest.mark.real_time
def test_a_failure_is_not_kept(resolver):
    assert run_with_timeout(names.addresses_of("a.test")) == []
    resolver.hosts["a.test"] = ["127.0.0.1"]
    assert run_with_timeout(names.addresses_of("a.test")) == [("127.0.0.1", 0)]


@pytest.mark.real_time
def test_a_silent_or_refusing_address_does_not_hide_the_next(resolver, monkeypatch):
    resolver.hosts["a.test"] = ["127.0.0.2", "127.0.0.3", "127.0.0.1"]
    connect = names._connect

    async def unless_silent(address, port):
        return await (asyncio.Future() if address[4][0] == "127.0.0.2" else connect(address, port))

    async def reached(port):
        with await names.open_socket(await names.look_up("a.test"), port) as connection:
            return connection.getpeername()

    with pytest.raises(ConnectionRefusedError):
        run_with_timeout(reached(free_port()))
    monkeypatch.setattr(names, "_connect", unless_silent)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert run_with_timeout(reached(listener.getsockname()[1])) == listener.getsockname()


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("http://a.test:1", "http://127.0.0.1:1", True),
        ("http://a.test:1", "http://also-a.test:1", True),
        ("http://UNKNOWN.test:1", "http://unknown.test:1", True),
        ("http://[::1]:1", "http://[0:0::1]:1", True),
        ("http://a.test:1,http://b.test:2", "http://127.0.0.2:2,http://127.0.0.1:1", True),
        ("http://a.test:1,unix://s:1", "http://127.0.0.1:1,unix://s:1", True),
        ("http://a.test:1,http://b.test:2", "http://127.0.0.2:1,http://127.0.0.1:2", False),
        ("http://a.test:1,http://b.test:1", "http://127.0.0.1:1", False),
        ("http://a.test:1", "http://b.test:1", False),
        ("http://a.test:1", "https://a.test:1", False),
        ("http://unknown.test:1", "http://unknown.test:2", False),
        ("unix://a.test:1", "unix://127.0.0.1:1", False),
    ],
)
def test_urls_are_compared_by_what_they_resolve_to(resolver, one, other, is_same):
    resolver.hosts |= {"a.test": ["127.0.0.1"], "also-a.test": ["::1", "127.0.0.1"], "b.test": ["127.0.0.2"]}
    expected = names.Match(0 if is_same else None, {})
    assert names.match_urls(one.split(","), [other.split(",")]) == expected
    assert names.match_urls(other.split(","), [one.split(",")]) == expected


def test_the_same_text_is_preferred_and_needs_no_lookup(resolver):
    assert names.match_urls(["http://a.test:1"], [["http://127.0.0.1:1"], ["http://a.test:1"]]).position == 1
    assert resolver.asked == []


OWN_NAME = ["--initial-cluster=default=http://a.test:1", "--initial-advertise-peer-urls=http://127.0.0.1:1"]


@pytest.mark.real_time
def test_a_first_start_waits_for_its_own_name(resolver, monkeypatch, caplog, tmp_path):
    monkeypatch.setattr(names, "_LATE_NAME_PAUSE_SECONDS", 0)
    record = {"a.test": ["127.0.0.1"]}
    resolver.before_answer = lambda: len(resolver.asked) > 3 and resolver.hosts.update(record)
    assert load([*OWN_NAME, f"--data-dir={tmp_path}"], {}).config
    assert caplog.text.count("failed to resolve URL Host") == 3


@pytest.mark.real_time
def test_a_name_that_never_resolves_is_named(monkeypatch, tmp_path):
    monkeypatch.setattr(names, "LATE_NAME_SECONDS", 0)
    with pytest.raises(ConfigError, match=r"a\.test does not resolve \(no such name\)"):
        load([*OWN_NAME, f"--data-dir={tmp_path}"], {})


@pytest.mark.real_time
def test_a_lookup_does_not_count_against_a_clients_timeout_for_connecting(resolver, monkeypatch):
    def take_a_minute():
        monkeypatch.setattr(sockets, "clock", lambda before=sockets.clock: before() + 60)

    resolver.hosts["a.test"], resolver.before_answer = ["127.0.0.1"], take_a_minute
    with Etcd() as etcd, Client(etcd.endpoint.replace("127.0.0.1", "a.test"), timeout=600) as client:
        client.within(600, wait_for_ready=False).put("a", "1")
    assert resolver.asked == ["a.test"]


@pytest.mark.real_time
def test_a_lookup_is_repeated_after_an_unexpected_error():
    ask = Mock(side_effect=[MemoryError, "an answer"])
    with pytest.raises(MemoryError):
        names._start(ask, "a.test").result(PATIENCE_SECONDS)
    assert names._start(ask, "a.test").result(PATIENCE_SECONDS) == "an answer"


@pytest.mark.real_time
def test_a_lookup_without_a_thread_fails_like_one_without_an_answer(resolver, monkeypatch):
    resolver.hosts["peer.test"] = ["127.0.0.1"]
    with monkeypatch.context() as patch:
        patch_in_this_thread(
            patch, threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread"))
        )
        with pytest.raises(socket.gaierror, match="can't start new thread"):
            run_with_timeout(names.look_up("peer.test"))
    assert run_with_timeout(names.addresses_of("peer.test")) == [("127.0.0.1", 0)]
