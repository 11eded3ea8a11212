"""Users' programs in virtual time: the blocking client, the asyncio client, and etcdctl-py."""

import asyncio
import contextlib
import gc
import io
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import miniraft
from etcdctl_py.cli import run
from miniraft.cli.console import Console
from miniraft.client import ClosedError, EtcdError, LeaseExpiredError, UnavailableError, prefix
from miniraft.client.rpcs import LOCK
from miniraft.pb.lock_pb2 import LockRequest
from miniraft.sim.checkers.raft_checker import RaftChecker
from miniraft.testing import SimulatedEtcd, simulate
from tests.support.waiting import until


@pytest.fixture(params=[1, 3])
def etcd(request):
    with SimulatedEtcd(request.param) as etcd:
        yield etcd


@pytest.mark.medium
def test_a_blocking_client_runs_background_tasks(etcd):
    client = etcd.client
    lock = client.lock("lock", ttl=5)
    lock.acquire()
    with client.mirror(prefix("")) as mirror:
        assert not lock.wait_lost(60)  # it is renewed meanwhile
        mirror.wait_for(client.put("key", "value").revision)
        assert mirror["key"].text == "value"
        with pytest.raises(TimeoutError), client.lock("lock", timeout=20):
            pass
        client.leases.revoke(int(lock.key.rpartition(b"/")[2], 16))
        assert lock.wait_lost(60)
        with pytest.raises(LeaseExpiredError):
            lock.check()
    with client.lock("lock", ttl=5) as next_lock:
        assert next_lock.token > lock.token
    client.close()
    with pytest.raises(ClosedError):
        client.get("key")


def test_an_unknown_endpoint_refuses_connections(etcd):
    with pytest.raises(UnavailableError, match="Connection refused"):
        etcd.client.at("n9:2379").get("key")


@pytest.mark.slow
def test_no_wait_is_longer_than_the_maximum(etcd, monkeypatch):
    monkeypatch.setattr("miniraft.sim.programs.virtual_thread.MAX_WAIT_SECONDS", 100)
    with etcd.client.watch("key") as watch:
        with pytest.raises(TimeoutError, match="timed out after 100 virtual seconds"):
            watch.next(timeout=1000)
        revision = etcd.client.put("key", "value").revision
        assert watch.next().revision == revision


def wait_for_event(client, timeout):
    with client.watch("key") as watch:
        watch.next(timeout)


def wait_for_events(client, timeout):
    with client.watch("key") as watch:
        watch.read(timeout)


def wait_for_revision(client, timeout):
    with client.mirror("key") as mirror:
        mirror.wait_for(1000, timeout)


def wait_for_lock(client, timeout):
    with client.lock("lock"), client.lock("lock", timeout=timeout):
        pass


def wait_for_leader(client, timeout):
    with client.election("election").observe() as leaders:
        leaders.next(timeout)


def wait_for_loss_of_lock(client, timeout):
    with client.lock("lock") as lock:
        lock.wait_lost(timeout)


def wait_for_loss_of_lease(client, timeout):
    with client.lease(10) as lease:
        lease.wait_lost(timeout)


@pytest.mark.medium
@pytest.mark.parametrize(
    "wait",
    [
        wait_for_event,
        wait_for_events,
        wait_for_revision,
        wait_for_lock,
        wait_for_leader,
        wait_for_loss_of_lock,
        wait_for_loss_of_lease,
    ],
)
def test_an_endless_wait_fails_early_and_a_limited_one_takes_its_time(wait, monkeypatch):
    monkeypatch.setattr(
        "miniraft.sim.programs.virtual_thread.MAX_WAIT_SECONDS", 1000
    )  # so that a bug is quick
    monkeypatch.setattr("threading.active_count", lambda: 1)  # other tests may have left threads
    with SimulatedEtcd() as etcd:
        now = etcd.connect()[1].now
        etcd.client.put("cached", "value", ttl=365 * 86_400)
        with pytest.raises(TimeoutError, match="would wait forever"):
            wait(etcd.client, None)
        began_at = now()
        assert began_at < 140
        with contextlib.suppress(TimeoutError):
            wait(etcd.client, 200)
        assert 200 <= now() - began_at < 210


@pytest.mark.slow
@pytest.mark.parametrize("waits_in_thread", [True, False])
def test_a_wait_outlasts_another_thread(waits_in_thread):
    with SimulatedEtcd() as etcd, etcd.client.watch("key") as watch, ThreadPoolExecutor(1) as pool:
        now = etcd.connect()[1].now

        def write():
            until(lambda: now() > 150, "the time after which a wait can be stuck")
            for number in range(50):  # each while the other thread runs the cluster
                etcd.client.put("other", str(number))
            return etcd.client.put("key", "value")

        there, here = (watch.next, write) if waits_in_thread else (write, watch.next)
        running = pool.submit(there)
        assert here().revision == running.result().revision


@pytest.mark.slow
def test_a_request_waits_for_its_long_timeout():
    with SimulatedEtcd() as etcd, etcd.client.lock("lock"):
        now = etcd.connect()[1].now
        request = LockRequest(name=b"lock", lease=etcd.client.leases.grant(10**6))
        with pytest.raises(EtcdError):
            etcd.make_client(timeout=200).call(LOCK, request)
        assert now() >= 200


@pytest.mark.medium
def test_a_wait_without_a_timeout_outlasts_each_lease():
    with SimulatedEtcd() as etcd:
        client = etcd.client
        client.put("key", "value", ttl=300)
        client.leases.grant(5)
        with client.watch("key") as watch:
            assert next(watch).deleted
        with client.lease(1500) as lease:
            client.leases.revoke(lease)
            assert lease.wait_lost()  # at its next renewal


@pytest.mark.slow
def test_hashes_are_checked_at_growing_intervals(monkeypatch):
    hashed_at = []
    check = RaftChecker.check_hashes
    monkeypatch.setattr(RaftChecker, "check_hashes", lambda self: hashed_at.append(check(self)))
    with SimulatedEtcd() as etcd, etcd.client.watch("key") as watch, pytest.raises(TimeoutError):
        watch.next(timeout=1000)
    assert 10 < len(hashed_at) < 100


def test_etcdctl_needs_no_network_either(etcd):
    def etcdctl(*words):
        environment = {"ETCDCTL_ENDPOINTS": ",".join(etcd.endpoints)}
        console = Console(io.BytesIO(), io.BytesIO(), io.BytesIO(), environment, etcd.connect)
        code = run(list(words), console)
        return code, console.stdout.getvalue(), console.stderr.getvalue()

    assert etcdctl("put", "key", "value") == (0, b"OK\n", b"")
    assert etcdctl("get", "key") == (0, b"key\nvalue\n", b"")
    assert etcd.client.get("key").text == "value"
    code, found, _ = etcdctl("endpoint", "health")
    assert (code, found.count(b"is healthy")) == (0, len(etcd.endpoints))


@pytest.mark.medium
def test_the_same_seed_gives_the_same_run():
    histories = []

    async def program(cluster):
        history = []
        histories.append(history)
        async with cluster.client(timeout=60) as client, client.watch("key") as watch:
            for number in range(30):
                try:
                    await client.within(1).put("key", str(number))
                except EtcdError as error:
                    history.append(str(error))
                await asyncio.sleep(0.5)
            async for event in watch:
                history.append((event.revision, event.text, asyncio.get_running_loop().time()))
                if event.text == "29":
                    return

    for seed in (3, 3, 4):
        simulate(program, runs=1, seed=seed)
    assert histories[0] == histories[1] != histories[2]


def test_a_failure_says_how_to_replay_it():
    async def program(cluster, key="key"):
        assert (await cluster.client(timeout=30).get(key)) is not None

    for given, name in ((program, "program"), (partial(program, key="other"), r"functools\.partial\(.*\)")):
        with pytest.raises(AssertionError) as failure:
            simulate(given, seed=5, nodes=1)
        (note,) = failure.value.__notes__
        assert re.search(rf"simulate\({name}, seed=5, runs=1, nodes=1\) replays it", note)


def test_a_program_that_does_not_end_is_stopped_and_says_where_it_waits():
    ended = []

    async def wait_for_ever(cluster):
        await cluster.client(timeout=1).put("key", "value")
        await asyncio.sleep(1e9)  # here

    async def program(cluster):
        try:
            await asyncio.wait([asyncio.create_task(wait_for_ever(cluster))])
        finally:
            await asyncio.sleep(1)  # it may still clean up
            ended.append(asyncio.get_running_loop().time())

    with pytest.raises(TimeoutError, match="not ended after 50 virtual seconds") as failure:
        simulate(program, nodes=1, timeout=50)
    assert ended == [pytest.approx(51, abs=2e-6)]  # a timer fires up to a microsecond late
    assert "in wait_for_ever\n    await asyncio.sleep(1e9)  # here\n" in str(failure.value)
    assert f"{miniraft.__path__[0]}/" not in str(failure.value)
    assert "simulate(program, seed=1, runs=1, nodes=1, timeout=50)" in failure.value.__notes__[0]


def test_time_passes_for_a_program_that_polls_without_sleeping(monkeypatch):
    monkeypatch.setattr("miniraft.sim.programs.virtual_time._MAX_ITERATIONS", 100)

    async def wait_until(time):
        while asyncio.get_running_loop().time() < time:  # noqa: ASYNC110 (as programs do)
            await asyncio.sleep(0)  # here

    simulate(lambda _: wait_until(10), nodes=1, runs=1)
    with pytest.raises(TimeoutError, match="not ended after 50 virtual seconds") as failure:
        simulate(lambda _: wait_until(1e9), nodes=1, timeout=50)
    assert "in wait_until\n    await asyncio.sleep(0)  # here\n" in str(failure.value)


def test_tasks_that_ignore_cancellation_are_abandoned():
    async def ignore_everything():
        while True:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(1)

    async def program(cluster):
        return asyncio.create_task(ignore_everything())

    with pytest.raises(TimeoutError, match="in ignore_everything"):
        simulate(program, nodes=1, timeout=30)
    gc.collect()  # makes asyncio warn about the abandoned task now, not in a later test
