"""Ordinary workloads that are heavy enough for backpressure. Each takes a `rig.Connection`."""

import os
from collections import Counter

import grpc

from miniraft.errors import TooManyRequests
from miniraft.pb import rpc_pb2 as rpc
from tests.foreign.backpressure.rig import REQUEST_MEMORY_BYTES
from tests.support.member_processes import initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

_MB = 1_000_000


def _start_puts(connection, count, size_bytes):
    value, keys = os.urandom(size_bytes), [b"k/%05d" % number for number in range(count)]
    return {key: connection.start("KV/Put", rpc.PutRequest(key=key, value=value)) for key in keys}


def _failures(puts):
    """Waits for all puts; returns the code and message of those that have failed, by key."""
    errors = {key: put.exception(PATIENCE_SECONDS) for key, put in puts.items()}
    return {key: (error.code(), error.details()) for key, error in errors.items() if error is not None}


def _assert_all_stored(connection, puts):
    failures = _failures(puts)
    assert not failures, Counter(failures.values())
    assert connection.stored_keys() == set(puts)


def small_values(connection):
    _assert_all_stored(connection, _start_puts(connection, 4000, 200))


def large_values(connection):
    _assert_all_stored(connection, _start_puts(connection, 50, _MB))


def more_than_fits(connection):
    """The one difference from etcd, which has no bound: some puts may be refused, and are not applied."""
    puts = _start_puts(connection, 120, 3 * _MB // 2)
    failures = _failures(puts)
    refusal = (grpc.StatusCode[TooManyRequests.code.name], TooManyRequests.message)
    assert set(failures.values()) <= ({refusal} if connection.is_miniraft else set()), Counter(
        failures.values()
    )
    assert connection.stored_keys() == puts.keys() - failures.keys()
    assert len(puts) - len(failures) > REQUEST_MEMORY_BYTES / (3 * _MB)
    connection.call("KV/Put", rpc.PutRequest(key=b"afterwards", value=bytes(_MB)))
    if connection.is_miniraft:
        assert connection.metric("miniraft_admission_refused_total") == len(failures)
        assert connection.metric("miniraft_request_memory_bytes") == 0


def long_and_short_lists(connection):
    for first in range(0, 6000, 100):
        puts = [
            {"request_put": {"key": b"k/%05d" % n, "value": bytes(700)}} for n in range(first, first + 100)
        ]
        connection.call("KV/Txn", rpc.TxnRequest(success=puts))
    counts = [6000, 600, 1] * 16
    lists = [
        connection.start("KV/Range", rpc.RangeRequest(key=b"k/", range_end=b"k/%05d" % n)) for n in counts
    ]
    assert [len(rpc.RangeResponse.FromString(call.result(PATIENCE_SECONDS)).kvs) for call in lists] == counts


def watches_and_renewals(connection):
    """Both streams share their connection with a bulk load."""
    lease_ids, ttl_seconds = range(1, 301), 600
    for grant in [
        connection.start("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=n, TTL=ttl_seconds)) for n in lease_ids
    ]:
        grant.result(PATIENCE_SECONDS)
    with (
        connection.stream("Watch/Watch", rpc.WatchResponse) as (watch, events),
        connection.stream("Lease/LeaseKeepAlive", rpc.LeaseKeepAliveResponse) as (renew, renewals),
    ):
        watch(rpc.WatchRequest(create_request={"key": b"k/", "range_end": b"k0", "start_revision": 2}))
        assert next(events).created
        puts = _start_puts(connection, 80, _MB // 2)
        for lease_id in lease_ids:
            renew(rpc.LeaseKeepAliveRequest(ID=lease_id))
        revisions = []
        while len(revisions) < len(puts):
            revisions += [event.kv.mod_revision for event in next(events).events]
        assert revisions == [*range(2, 2 + len(puts))]
        renewed = [next(renewals) for _ in lease_ids]
        assert {response.ID: response.TTL for response in renewed} == dict.fromkeys(lease_ids, ttl_seconds)
    _assert_all_stored(connection, puts)


def sigterm_with_requests_pending(connection):
    """Every call ends, and acknowledged puts are kept. etcd's proxy holds calls until the member is back."""
    member, puts = connection.member, _start_puts(connection, 400, _MB // 10)
    until(lambda: any(put.done() for put in puts.values()), "the first response")
    member.process.terminate()
    exit_code = member.process.wait(PATIENCE_SECONDS)
    assert exit_code == 0 or not connection.is_miniraft, member.log()
    member.start(initial_cluster(member))
    failures = _failures(puts)
    assert {code for code, _ in failures.values()} <= {grpc.StatusCode.UNAVAILABLE}, set(failures.values())
    assert connection.stored_keys() >= puts.keys() - failures.keys() != set()


WORKLOADS = (
    small_values,
    large_values,
    more_than_fits,
    long_and_short_lists,
    watches_and_renewals,
    sigterm_with_requests_pending,
)
