"""Background work goes on after the program has run out of threads or descriptors for a moment.

These tests make single steps fail. `tests/operations/recovery.py` has real limits.
"""

import errno
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from miniraft.client import Client, UnavailableError
from miniraft.client.leases import key_watcher
from miniraft.client.leases.states import Occurrence
from miniraft.client.leases.ticket import Ticket
from miniraft.client.runtime.threads import start_thread
from miniraft.client.transport import sockets
from miniraft.client.transport.interfaces import NoThreadError
from tests.client.clusters import BlockingAsyncClient
from tests.client.relay import Relay
from tests.support.narrow_faults import patch_in_this_thread
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

TTL = 600


class ThreadLimit:
    """Refuses the threads with the `names`, as Python does at a limit, and counts them in `refused`."""

    def __init__(self):
        self.names = set()
        self.refused = []

    def wait_for_refusals(self, count=1):
        until(lambda: len(self.refused) >= count, lambda: f"only {self.refused} were refused")


@pytest.fixture
def limit(monkeypatch):
    def start(thread):
        if thread.name in limit.names:
            limit.refused.append(thread.name)
            raise RuntimeError("can't start new thread")
        real_start(thread)

    limit, real_start = ThreadLimit(), threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", start)
    return limit


@pytest.fixture
def relay(etcd):
    with Relay(etcd.endpoint.removeprefix("http://")) as relay:
        yield relay


@pytest.fixture
def client(relay):
    with Client(relay.address, timeout=PATIENCE_SECONDS) as client:
        yield client


# Threads ------------------------------------------------------------------------------------
@pytest.mark.real_time
@pytest.mark.parametrize("kind", [Client, BlockingAsyncClient])
def test_a_mirror_reconnects_once_there_are_threads_again(etcd, relay, limit, kind):
    with kind(relay.address, timeout=PATIENCE_SECONDS) as client, client.mirror("a") as mirror:
        mirror.wait_for(etcd.client.put("a", "old").revision, PATIENCE_SECONDS)
        limit.names = {"etcd watch", "etcd connection"}
        relay.disconnect()
        until(lambda: "cannot start a thread" in mirror.trouble, lambda: mirror.trouble)
        limit.names = set()
        mirror.wait_for(etcd.client.put("a", "new").revision, PATIENCE_SECONDS)
        assert mirror["a"].text == "new"


@pytest.mark.real_time
def test_a_lease_is_renewed_without_further_threads(client, limit):
    limit.names = {"etcd member list"}
    with client.lease(60) as lease:
        limit.wait_for_refusals()
        assert not lease.wait_lost(0.1)


@pytest.mark.real_time
def test_a_lock_is_kept_and_its_key_is_watched_later(etcd, client, limit):
    limit.names = {"etcd lock watch"}
    with client.election("E").campaign("me", ttl=TTL) as leadership:
        limit.wait_for_refusals(2)
        assert not leadership.lost
        limit.names = set()
        etcd.client.delete(leadership.key)
        assert leadership.wait_lost(PATIENCE_SECONDS)


@pytest.mark.real_time
def test_the_watcher_of_a_lock_asks_again_whether_there_is_only_one_member(client, limit, monkeypatch):
    monkeypatch.setattr(key_watcher, "PROBE_INTERVAL_SECONDS", 0.05)
    limit.names = {"etcd member list"}
    with client.lock("L", ttl=TTL) as lock:
        limit.wait_for_refusals()
        limit.names = set()
        until(lambda: lock._ticket._checker._watcher._sole_member_id)


@pytest.mark.real_time
def test_a_waiter_rejoins_the_queue_and_leaves_no_lease_behind(etcd, client, limit, monkeypatch):
    async def enqueue_once_the_workers_have_ended(*arguments):
        until(lambda: not (ticket._renewer._serving or ticket._checker._serving))
        await enqueue(*arguments)

    enqueue = Ticket.enqueue
    holder = etcd.client.leases.grant(600)
    etcd.client.put("L/holder", "", lease=holder)
    lock = client.lock("L", ttl=TTL)
    with ThreadPoolExecutor() as pool, client:
        waiting = pool.submit(lock.acquire)
        until(lambda: lock._ticket.has_waited)
        ticket = lock._ticket
        limit.names = {"etcd lease renewals", "etcd lock checks", "etcd clean-up"}
        monkeypatch.setattr(Ticket, "enqueue", enqueue_once_the_workers_have_ended)
        etcd.client.leases.revoke(ticket.id)
        ticket._end(Occurrence.REVOCATION)  # as at its next renewal
        until(lambda: "cannot start a thread" in lock.trouble or waiting.done())
        monkeypatch.setattr(Ticket, "enqueue", enqueue)
        limit.names = set()
        etcd.client.leases.revoke(holder)
        waiting.result(PATIENCE_SECONDS)
        assert etcd.client.leases.list() == (lock._ticket.id,)


@pytest.mark.real_time
def test_a_lease_cannot_be_opened_without_a_thread_but_the_next_one_can(client, limit):
    limit.names = {"etcd lease renewals", "etcd clean-up"}
    with pytest.raises(UnavailableError, match="this program cannot start a thread"), client.lease(TTL):
        pass
    assert not client.leases.list()
    limit.names = set()
    with client.lease(TTL) as lease:
        assert not lease.lost


@pytest.mark.real_time
def test_the_mirror_of_a_forked_child_tries_again_at_the_next_lookup(etcd, client, limit):
    with client.mirror("a") as mirror:
        mirror._process_id = 0  # as after a fork
        limit.names = {"etcd mirror"}
        with pytest.raises(UnavailableError):
            mirror.get("a")
        limit.names = set()
        mirror.wait_for(etcd.client.put("a", "new").revision, PATIENCE_SECONDS)
        assert mirror["a"].text == "new"


def test_a_limit_is_recognised_while_another_error_is_handled(limit):
    limit.names = {"refused"}
    try:
        raise KeyboardInterrupt  # noqa: TRY301
    except KeyboardInterrupt:
        with pytest.raises(NoThreadError):
            start_thread("refused", print)


def test_an_interrupted_start_is_not_taken_for_a_limit(monkeypatch):
    def start(_thread):
        try:
            raise KeyboardInterrupt
        finally:
            threading.Lock().release()

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):  # noqa: PT012
        patch_in_this_thread(patch, threading.Thread, "start", start)
        start_thread("interrupted", print)


# Descriptors --------------------------------------------------------------------------------
IMPORT_ERRORS = [OSError(errno.EMFILE, "Too many open files"), ImportError("cannot open shared object file")]


@pytest.mark.real_time
@pytest.mark.parametrize("error", IMPORT_ERRORS, ids=["source", "compiled"])
@pytest.mark.parametrize("transport", [None, "grpcio"])
@pytest.mark.parametrize("kind", [Client, BlockingAsyncClient])
def test_a_diagnosis_that_cannot_be_imported_is_left_out(etcd, kind, transport, error, monkeypatch):
    class Finder:
        @staticmethod
        def find_spec(name, *_):
            if name == diagnosis:
                raise error

    diagnosis = "miniraft.client.transport.diagnosis"
    monkeypatch.delitem(sys.modules, diagnosis, raising=False)
    monkeypatch.setattr(sys, "meta_path", [Finder, *sys.meta_path])
    endpoint = f"https://{etcd.endpoint.removeprefix('http://')}"
    with kind(endpoint, transport=transport) as client, pytest.raises(UnavailableError):
        client.within(PATIENCE_SECONDS, wait_for_ready=False).get("a")


@pytest.mark.real_time
def test_an_import_that_fails_while_connecting_is_retried(client, monkeypatch):
    """The modules for a proxy are imported when the direct route first fails."""

    def fail_once(*_):
        monkeypatch.undo()
        raise IMPORT_ERRORS[1]

    monkeypatch.setattr(sockets, "connect", fail_once)
    assert client.put("a", "1")
