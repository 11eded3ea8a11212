"""The streams behind locks, leases and watches, with real members."""

import contextlib
import logging
import threading

import pytest

from miniraft.client import Client, PermissionDeniedError, get, key, prefix, transaction
from miniraft.client import messages as pb
from miniraft.client.connection import Connection
from miniraft.client.watches import liveness
from miniraft.member.validation import is_serializable
from miniraft.testing import Etcd
from tests.client.clusters import BlockingAsyncClient
from tests.client.relay import Relay
from tests.support.grpc_proxy import running_proxy
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import early_etcd
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server
from tests.support.waiting import until


@pytest.mark.parametrize("kind", [Client, BlockingAsyncClient])
@pytest.mark.slow
def test_many_locks_need_few_threads_and_connections(kind):
    with (
        Etcd() as etcd,
        Relay(etcd.endpoint) as relay,
        kind(relay.address, timeout=PATIENCE_SECONDS) as client,
    ):
        earlier = set(threading.enumerate())
        locks = [client.lock(f"L{number}", ttl=150) for number in range(200)]
        for lock in locks:
            lock.acquire()
        etcd.client.delete(locks[-1].key)
        assert locks[-1].wait_lost(30), "the watch did not report it"
        assert sum(thread.name.startswith("etcd") for thread in set(threading.enumerate()) - earlier) <= 10
        assert relay.connections <= 10
        assert not any(lock.lost for lock in locks[:-1])


@pytest.mark.real_time
def test_the_keys_of_several_locks_are_checked_by_a_linearizable_read(etcd, monkeypatch):
    checks = []

    def perform(connection, operation, *arguments, original=Connection.perform, **options):
        if len(getattr(operation.request, "compare", ())) == 2:
            checks.append(operation.request)
        return original(connection, operation, *arguments, **options)

    monkeypatch.setattr(Connection, "perform", perform)
    monkeypatch.setattr("miniraft.client.leases.key_checker.is_due", lambda *_: True)
    with etcd.client.lock("a", ttl=60), etcd.client.lock("b", ttl=60):
        until(lambda: checks, "a check of both keys")
    assert not any(map(is_serializable, checks))


def test_a_transaction_is_serializable_only_if_its_reads_ask_for_it():
    conditions = [key("a").exists]
    assert not is_serializable(transaction(if_=conditions).request)
    assert not is_serializable(transaction(if_=[*conditions, key("b").value == "1"]).request)
    assert not is_serializable(transaction(if_=iter(conditions), then=iter([]), else_=iter([])).request)
    assert is_serializable(transaction(if_=conditions, then=[get("a", serializable=True)]).request)


def test_the_read_that_makes_conditions_linearizable_counts_the_keys_of_the_first():
    (added,) = transaction(if_=[prefix("a").missing]).request.failure
    assert added.request_range == pb.RangeRequest(key=b"a", range_end=b"b", count_only=True)
    assert transaction().request == pb.TxnRequest()
    assert is_serializable(transaction(if_=[key("a").exists], else_=[get("a", serializable=True)]).request)


@pytest.mark.real_time
def test_a_transaction_without_operations_has_no_results(etcd):
    revision = etcd.client.put("a", "").revision
    for condition, holds in (key("a").exists, True), (prefix("a").missing, False):
        expected = holds, revision, ()
        assert etcd.client.transaction(if_=[condition]) == expected
        (nested,) = etcd.client.transaction(then=[transaction(if_=[condition])]).results
        assert (nested.succeeded, nested.results) == (holds, ())


@pytest.mark.real_time
def test_a_blocked_log_handler_delays_no_report_of_a_loss(etcd, monkeypatch):
    is_blocked, may_go_on = threading.Event(), threading.Event()

    def block(_record):
        is_blocked.set()
        may_go_on.wait()

    monkeypatch.setattr(logging.getLogger("miniraft.client"), "handle", block)
    with contextlib.ExitStack() as stack:
        elections = [etcd.client.election(name) for name in "ab"]
        leaderships = [stack.enter_context(election.campaign("", ttl=600)) for election in elections]
        stack.callback(may_go_on.set)
        for leadership in leaderships:
            etcd.client.delete(leadership.key)
            assert leadership.wait_lost(PATIENCE_SECONDS)
            assert is_blocked.wait(PATIENCE_SECONDS)


@pytest.mark.real_time
@pytest.mark.parametrize("program", ["miniraft", "etcd"])
def test_a_lease_that_the_user_may_not_renew_ends_alone(program, tmp_path):
    with (
        running_server(tmp_path, *FAST_ELECTION, "--bcrypt-cost=4", program=PROGRAMS[program]()) as address,
        Client(address, user="root", password="x", timeout=PATIENCE_SECONDS) as root,
        Client(address, user="ann", password="x", timeout=PATIENCE_SECONDS) as ann,
    ):
        for user in ("root", "ann"):
            root.auth.add_user(user, "x")
        root.auth.grant_role("root", "root")
        root.auth.enable()
        before, forbidden, after = leases = [ann.lease(300).__enter__() for _ in range(3)]
        root.put("secret", "", lease=forbidden)
        for lease in leases:  # makes them due
            lease._renewed_period = lease._renewed_period._replace(
                sent_at=lease._renewed_period.sent_at - 100
            )
        forbidden._renewer.wake()
        until(lambda: forbidden.lost and min(before.remaining, after.remaining) > 200, lambda: str(leases))
        assert "permission denied" in forbidden.trouble


@pytest.mark.programs
@pytest.mark.parametrize("program", ["miniraft", "etcd", "etcd-3.4"])
def test_members_and_the_grpc_proxy_answer_probes(program, tmp_path):
    def check(client):
        with client.watch("key") as watch:
            run, stream = client._connection.runtime.run, watch._stream
            for _ in range(2):
                run(stream.send(liveness.probe(b"key")))
                answer = pb.WatchResponse.FromString(run(stream.receive(PATIENCE_SECONDS)))
                assert (answer.created, answer.canceled) == (True, True)
            assert client.put("key", "").revision == watch.next(PATIENCE_SECONDS).revision

    with running_server(tmp_path, *FAST_ELECTION, "--bcrypt-cost=4", program=PROGRAMS[program]()) as address:
        with running_proxy(address, tmp_path) as proxy, Client(proxy, timeout=PATIENCE_SECONDS) as client:
            check(client)
        with Client(address, user="ann", password="x", timeout=PATIENCE_SECONDS) as client:
            check(client)
            for name in ("root", "ann"):
                client.auth.add_user(name, "x")
                client.auth.add_role(name)
                client.auth.grant_role(name, name)
            client.auth.permit("ann", "key", "READWRITE")
            client.auth.enable()
            check(client)


@contextlib.contextmanager
def restricted_user(program, directory):
    """Yields a client that may use only `key`, and a function that invalidates its token."""
    with (
        running_server(directory, *FAST_ELECTION, "--bcrypt-cost=4", program=program) as address,
        Client(address, user="root", password="x", timeout=PATIENCE_SECONDS) as root,
        Client(address, user="ann", password="x", timeout=PATIENCE_SECONDS) as ann,
    ):
        for name in ("root", "ann"):
            root.auth.add_user(name, "x")
            root.auth.add_role(name)
            root.auth.grant_role(name, name)
        root.auth.permit("ann", "key", "READWRITE")
        root.auth.enable()
        yield ann, lambda: root.auth.change_password("ann", "x")


@pytest.mark.programs
@pytest.mark.parametrize("is_early", [True, False], ids=["3.4.16", "3.5"])
def test_a_probe_with_an_invalid_token_does_no_harm(is_early, tmp_path):
    program = (str(early_etcd()),) if is_early else PROGRAMS["etcd"]()
    with restricted_user(program, tmp_path) as (client, invalidate_token), client.watch("key") as watch:
        invalidate_token()
        run = client._connection.runtime.run
        run(watch._stream.send(liveness.probe(b"key")))
        run(watch._stream.receive(PATIENCE_SECONDS))
        assert is_early or "invalid auth token" not in (tmp_path / "server.log").read_text()
        assert client.put("key", "").revision == watch.next(PATIENCE_SECONDS).revision


@pytest.mark.programs
def test_an_invalid_token_is_not_taken_for_a_missing_permission_on_an_early_etcd(tmp_path):
    with restricted_user((str(early_etcd()),), tmp_path) as (client, invalidate_token):
        revision = client.put("key", "").revision
        invalidate_token()
        with client.watch("key", start=revision) as watch:
            assert watch.next(PATIENCE_SECONDS).revision == revision
        with client.history("key") as history:
            invalidate_token()
            assert [event.revision for event in history] == [revision]
        with pytest.raises(PermissionDeniedError):
            client.watch(prefix("key")).next(PATIENCE_SECONDS)
        assert not client.transaction(if_=[key("key").missing])
