"""What the client logs, and that it is silent unless a program asks."""

import asyncio
import logging
import subprocess
import sys

import pytest

from miniraft.client import Client, LeaseExpiredError, UnavailableError, prefix
from miniraft.testing import SimulatedEtcd
from tests.client import virtual
from tests.support.free_ports import free_port
from tests.support.waiting import until


@pytest.fixture
def logged(caplog):
    """Returns the client's messages so far."""
    caplog.set_level(logging.DEBUG, "miniraft.client")
    return lambda: [
        f"{record.levelname} {record.message}"
        for record in caplog.records
        if record.name == "miniraft.client"
    ]


def test_a_failover_and_a_resumed_watch(logged):
    async def main(runtime):
        cluster = virtual.VirtualCluster(1)
        async with virtual.client(cluster, runtime) as client, client.watch(prefix("w/")) as watch:
            (first,) = [stream.member for stream in cluster.streams]
            cluster.down[first] = "refuses"
            cluster.break_streams()
            with pytest.raises(TimeoutError):
                await watch.next(timeout=3)
            (second,) = [stream.member for stream in cluster.streams]
        await asyncio.sleep(0)
        assert logged() == [
            f"WARNING the watch of b'w/' is interrupted at {first}: Socket closed",
            f"WARNING failing over from {first} to {second}: Socket closed",
            f"INFO the watch of b'w/' resumed at {second}, from revision 2",
        ]

    virtual.run(main, 1)


def test_an_outage_warns_once_a_minute_for_each_member(logged):
    async def main(runtime):
        cluster = virtual.VirtualCluster(1)
        cluster.down = dict.fromkeys(virtual.ADDRESSES, "refuses")
        with pytest.raises(UnavailableError):
            await virtual.client(cluster, runtime, timeout=90).get("a")

    virtual.run(main, 1)
    levels = [line.split()[0] for line in logged()]
    assert levels.count("WARNING") == 6
    assert levels.count("DEBUG") > 100


def test_a_lost_lease_and_a_lost_lock_are_logged_once(logged):
    with SimulatedEtcd() as etcd:
        client = etcd.client
        with client.lease(5) as lease:
            client.put("a", "a value", lease=lease)
            client.leases.revoke(lease)
            lease.wait_lost()
        lock = client.lock("stock")
        with pytest.raises(LeaseExpiredError), lock:
            client.delete(lock.key)
        client.get("a")
        assert logged() == [
            f"WARNING lease {lease.id:x} is lost: it expired or was revoked",
            f"WARNING lease {lock.key[6:].decode()} for b'stock' is lost:"
            " its key was deleted, alone or with its lease",
        ]


def test_nothing_is_logged_while_all_is_well(logged):
    with SimulatedEtcd() as etcd:
        client = etcd.client
        with client.mirror("a") as mirror, client.lock("stock"), client.lease(2) as lease:
            mirror.wait_for(client.put("a", "1").revision)
            assert not lease.wait_lost(20)
        client.get("a")
    assert logged() == []


@pytest.mark.real_time
def test_no_password_token_or_value_is_logged(etcd, logged):
    etcd.client.auth.add_user("root", "secret password")
    etcd.client.auth.grant_role("root", "root")
    etcd.client.auth.enable()
    endpoints = [f"http://root:secret@{etcd.endpoint}", f"127.0.0.1:{free_port()}"]
    with Client(endpoints, user="root", password="secret password") as client, client.mirror("a") as mirror:
        token = client._connection.login.token
        client.put("a", "secret value")
        etcd.restart()
        mirror.wait_for(client.idempotent().put("a", "secret value").revision)
        until(lambda: "resumed" in str(logged()))
    assert "secret" not in str(logged())
    assert token not in str(logged())


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("set_up", "is_shown"),
    [
        ("import logging; logging.basicConfig()", True),
        ("import logging", False),
        ("from miniraft.server.reporting import log; log.configure()", False),
    ],
)
def test_only_a_program_that_asks_sees_it(set_up, is_shown):
    code = f"""{set_up}
from miniraft.client import Client, UnavailableError
try:
    Client("127.0.0.1:{free_port()},127.0.0.1:{free_port()}").within(60, wait_for_ready=False).get("a")
except UnavailableError:
    pass
"""
    printed = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stderr
    assert "WARNING:miniraft.client:failing over from" in printed if is_shown else printed == ""
