"""Raises an unexpected error in each long-lived task of three members in turn."""

import asyncio
import re
import urllib.request
from collections import Counter
from unittest.mock import Mock

import pytest

from miniraft.common import background
from miniraft.common.background import Failures
from miniraft.server.peers import link
from miniraft.server.start.root_password import PASSWORD_VARIABLE
from miniraft.storage.watch.hub import WatchHub
from miniraft.storage.watch.stream import WatchStream
from miniraft.testing import Etcd
from tests.support.certificates import CertificateAuthority
from tests.support.servers import TestCluster, get, put
from tests.support.waiting import eventually, run_with_timeout, until

pytestmark = pytest.mark.real_time


RESTARTED = {
    "--auto-defragment",
    "the check for corruption",
    "the check of compactions",
    "the check of history and certificates",
    "the check of root's password file",
    "the check of the data after a copy or a request",
    "the check of the data directory",
    "the connection for entries",
    "the link",
    "the measurement of round trips",
    "the reload of the client certificates",
    "the reload of the peer certificates",
    "the wait for a verdict on the data",
    "sending the results of corruption checks",
}


class Injected(Exception):
    """An error that no code expects."""


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(background, "_FIRST_PAUSE_SECONDS", 0.001)


def kind_of(task):
    return re.sub(r" to member .*", "", task.get_name())


def calls_of(task):
    """Returns the functions in which a task waits, the outermost first."""
    names, awaited = [], task.get_coro()
    while hasattr(awaited, "cr_code"):
        names.append(awaited.cr_code.co_qualname)
        awaited = awaited.cr_await
    return names


def is_pausing(task):
    return calls_of(task)[-2:] == ["restarting", "sleep"]


def long_lived_tasks():
    return [task for task in asyncio.all_tasks() if not task.get_name().startswith("Task-")]


async def fail(task, caplog, kind=Injected):
    """Raises an error where the task waits, and waits until it has been logged."""
    error = kind()
    await eventually(lambda: task._fut_waiter is not None and not task._fut_waiter.done())
    task._fut_waiter.set_exception(error)
    await eventually(
        lambda: any(record.exc_info and record.exc_info[1] is error for record in caplog.records),
        f"the error of {task.get_name()} in the log",
    )


async def assert_all_replicate(cluster, value):
    await cluster.wait_for_leader()
    await put(cluster.servers["m1"], "key", value)
    await eventually(lambda: all(get(server, "key") == value for server in cluster.servers.values()))


def connected_links(cluster):
    nodes = [server.node for server in cluster.servers.values()]
    return sum(peer.is_connected for node in nodes for peer in node.transport.statistics.values())


def with_everything_on(directory):
    issued = CertificateAuthority(directory / "ca").issue("member")
    any_port = ("https://127.0.0.1:0",)
    return TestCluster(
        directory,
        scheme="https",
        listen_client_urls=any_port,
        advertise_client_urls=any_port,
        cert_file=issued.cert_file,
        key_file=issued.key_file,
        peer_cert_file=issued.cert_file,
        peer_key_file=issued.key_file,
        peer_trusted_ca_file=issued.cert_file,
        auto_defragment=True,
        corrupt_check_time_seconds=3600,
        bcrypt_cost=4,
        unsafe_no_fsync=True,
    )


def test_each_task_logs_the_error_and_runs_again(tmp_path, monkeypatch, caplog):
    async def scenario():
        tasks_of_the_test = asyncio.all_tasks()
        async with with_everything_on(tmp_path) as cluster:
            await eventually(lambda: Counter(map(kind_of, long_lived_tasks()))["the link"] == 6)
            await eventually(lambda: set(map(kind_of, long_lived_tasks())) == RESTARTED)
            # Those of a link come first, because a failure of the link replaces them.
            for task in sorted(long_lived_tasks(), key=lambda task: kind_of(task) == "the link"):
                if not task.done():
                    await fail(task, caplog)
                    await eventually(lambda task=task: not is_pausing(task))
                    assert not task.done(), task.get_name()
            await eventually(lambda: connected_links(cluster) == 6, "all links")
            assert not any(server.node.stopped.done() for server in cluster.servers.values())

            def unowned():
                tasks = asyncio.all_tasks() - tasks_of_the_test - set(long_lived_tasks())
                return {calls_of(task)[0] for task in tasks}

            await eventually(lambda: unowned() == {"ServedCall._run"}, lambda: str(unowned()))

    (tmp_path / "password").write_text("secret")
    monkeypatch.setenv(PASSWORD_VARIABLE, str(tmp_path / "password"))
    run_with_timeout(scenario())


@pytest.mark.parametrize("kind", ["the link", "the connection for entries"])
def test_writes_are_replicated_after_all_connections_have_failed(tmp_path, caplog, kind):
    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True) as cluster:
            await eventually(lambda: connected_links(cluster) == 6)
            for task in [task for task in long_lived_tasks() if kind_of(task) == kind]:
                await fail(task, caplog)
            await assert_all_replicate(cluster, "afterwards")

    run_with_timeout(scenario())


@pytest.mark.parametrize("error", [Injected, asyncio.CancelledError])
def test_a_link_is_not_reported_as_connected_while_it_pauses(tmp_path, monkeypatch, caplog, error):
    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True) as cluster:
            await eventually(lambda: connected_links(cluster) == 6)
            failing = next(iter(cluster.servers["m1"].node.transport._links.values()))
            await fail(failing._task, caplog, error)
            assert is_pausing(failing._task)
            assert (failing.statistics.is_connected, failing.connected_at) == (False, 0)

    monkeypatch.setattr(background, "_FIRST_PAUSE_SECONDS", 5)
    run_with_timeout(scenario())


def test_entries_are_replicated_although_their_own_connection_keeps_failing(tmp_path, monkeypatch):
    async def broken(*_, **__):
        raise Injected

    async def scenario():
        async with TestCluster(tmp_path, unsafe_no_fsync=True) as cluster:
            await assert_all_replicate(cluster, "meanwhile")

    monkeypatch.setattr(link.PeerLink, "_run_bulk_stream", broken)
    run_with_timeout(scenario())


def test_the_metrics_count_each_restart_even_if_it_is_not_logged(monkeypatch):
    monkeypatch.setattr(Failures, "restart_count", 0)
    failures = Failures("a task")
    for _ in range(3):
        failures.note(Injected())
    with Etcd() as etcd, urllib.request.urlopen(f"{etcd.url}/metrics") as page:
        assert "miniraft_task_restarts_total 3" in page.read().decode().splitlines()


@pytest.mark.parametrize(("owner", "method"), [(WatchHub, "message"), (WatchStream, "queue_events")])
def test_a_member_stops_instead_of_skipping_events_after_an_error_in_a_replay(monkeypatch, owner, method):
    with Etcd() as etcd:
        etcd.client.put("key", "missed")
        monkeypatch.setattr(owner, method, Mock(side_effect=MemoryError))
        stopped = etcd._server.node.stopped
        with etcd.client.watch("key", start=2):
            until(stopped.done, "the end of the member")
        assert stopped.result() == "a callback of the event loop has failed: MemoryError: "


@pytest.mark.slow
def test_a_member_stops_if_its_self_healing_fails(tmp_path, caplog):
    async def scenario():
        async with TestCluster(tmp_path, count=1, self_heal=True, unsafe_no_fsync=True) as cluster:
            (task,) = [task for task in long_lived_tasks() if task.get_name() == "self-heal"]
            await fail(task, caplog)
            assert await cluster.servers["m1"].node.stopped == "self-heal has failed: Injected: "

    run_with_timeout(scenario())
