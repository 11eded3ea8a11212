"""No request blocks the member: the work in one turn of the event loop does not grow with the keyspace.

Work is counted in function calls. Requests are sent as JSON where possible, which is converted from the gRPC
response, so that both are covered.
"""

import gc
import json
import weakref

import pytest

from miniraft.api.direct import DirectStreamCall
from miniraft.common.tasks import InlineTask
from miniraft.http.http1 import MAX_WRITE_BYTES
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.election_pb2 import LeaderRequest
from miniraft.storage.steps import STEP_KEYS
from tests.api.responses.filled_member import ALL, FEW, LISTING, MANY, SHORT_STEP, Filled
from tests.storage.keyspace.helpers import delete, new_keyspace, put
from tests.support.short_steps import shorten_steps


def a_range(member):
    member.post("kv/range", rpc.RangeRequest(**ALL))


def a_range_during_a_delete(member):
    steps = member.keyspace.delete_range_in_steps(rpc.DeleteRangeRequest(**ALL))
    while member.keyspace.key_count:
        next(steps)
    a_range(member)


def a_range_stream_at_an_old_revision(member):
    request = rpc.RangeRequest(**ALL, revision=member.keyspace.revision).SerializeToString()
    delete(member.keyspace, *ALL.values())
    member.output += b"HTTP/1.1 200\r\n\r\n"  # it has no JSON path
    call = DirectStreamCall(member.api.context, "/etcdserverpb.KV/RangeStream", member.output.extend, bool)
    member.host.call_later(0, lambda: call.add_request(request))


def a_transaction_that_reads(member):
    member.post("kv/txn", rpc.TxnRequest(success=[LISTING, {"request_range": {"key": b"x"}}, LISTING]))


def a_nested_transaction(member):
    writes = [{"request_put": {"key": b"x"}}, {"request_delete_range": {**ALL, "prev_kv": True}}]
    member.post("kv/txn", rpc.TxnRequest(success=[{"request_txn": {"success": [LISTING, *writes]}}, LISTING]))


def a_delete_that_returns_its_pairs(member):
    member.post("kv/deleterange", rpc.DeleteRangeRequest(**ALL, prev_kv=True))


def a_watch_of_a_delete(member):
    revision = delete(member.keyspace, *ALL.values()).revision
    member.post(
        "watch", rpc.WatchRequest(create_request={**ALL, "start_revision": revision, "prev_kv": True})
    )


def a_write_for_many_watches(member):
    member.post("watch", *[rpc.WatchRequest(create_request=ALL)] * (member.keys // 4))
    member.response()
    member.most_calls = 0
    member.host.call_later(0, lambda: delete(member.keyspace, b"k/", b"k/%08d" % (4 * SHORT_STEP)))


def many_requests_on_a_stream(member):
    requests = [rpc.WatchRequest(create_request=ALL), rpc.WatchRequest(progress_request={})]
    member.post("watch", *requests * (member.keys // 4))


def the_keys_of_a_lease(member):
    member.post("lease/timetolive", rpc.LeaseTimeToLiveRequest(ID=1, keys=True))


def all_leases(member):
    member.post("lease/leases", rpc.LeaseLeasesRequest())


def the_leader_of_an_election(member):
    member.post("election/leader", LeaderRequest(name=b"k"))


@pytest.mark.medium
@pytest.mark.parametrize(
    "send",
    [
        a_range,
        a_range_during_a_delete,
        a_range_stream_at_an_old_revision,
        a_transaction_that_reads,
        a_nested_transaction,
        a_delete_that_returns_its_pairs,
        a_watch_of_a_delete,
        a_write_for_many_watches,
        many_requests_on_a_stream,
        the_keys_of_a_lease,
        all_leases,
        the_leader_of_an_election,
    ],
)
def test_more_keys_take_more_turns_not_longer_ones(monkeypatch, send):
    def served(keys):
        member = Filled(keys)
        send(member)
        return member.response(), member.most_calls

    assert MANY < STEP_KEYS
    at_once, _ = served(MANY)
    shorten_steps(monkeypatch, SHORT_STEP)
    (_, calls_for_few), (in_steps, calls_for_many) = served(FEW), served(MANY)
    assert in_steps == at_once
    assert calls_for_many < 2 * calls_for_few


@pytest.fixture
def member(monkeypatch):
    shorten_steps(monkeypatch, SHORT_STEP)
    return Filled(FEW)


def test_a_large_response_is_written_in_several_turns(member):
    for number in range(FEW):
        put(member.keyspace, b"k/%08d" % number, bytes(MAX_WRITE_BYTES // 20))
    a_range(member)
    written_bytes = 0
    while not member.connection.is_over:
        assert member.turn()
        assert len(member.output) - written_bytes < 2 * MAX_WRITE_BYTES
        written_bytes = len(member.output)
    assert len(json.loads(member.response())["kvs"]) == FEW
    assert len(member.output) == written_bytes


def test_leases_are_listed_by_rank_across_steps(member):
    member.service.member.leases = lambda: ((-lease_id, lease_id) for lease_id in range(1, FEW))
    all_leases(member)
    listed = [int(lease["ID"]) for lease in json.loads(member.response())["leases"]]
    assert listed == list(reversed(range(1, FEW)))


def test_a_read_starts_again_if_a_snapshot_replaces_the_keyspace(member):
    a_range(member)
    assert all(member.turn() for _ in range(5))
    restored = member.service.member.machine.keyspace = new_keyspace()
    put(restored, b"k/new")
    response = json.loads(member.response())
    assert (len(response["kvs"]), response["count"]) == (1, "1")


@pytest.mark.parametrize("send", [a_range, a_watch_of_a_delete])
def test_the_work_for_a_client_ends_whenever_it_disconnects(member, send):
    send(member)
    for turns in range(1, len(list(iter(member.turn, False))), 3):
        member = Filled(FEW)
        send(member)
        assert all(member.turn() for _ in range(turns))
        member.connection.lost()
        assert len(list(iter(member.turn, False))) <= 3
        put(member.keyspace, b"x")
        member.keyspace.compact(rpc.CompactionRequest(revision=member.keyspace.revision))
        assert not all(member.keyspace.compact_step(1000) for _ in range(100)), "a read prevents compaction"


def test_cancelled_work_is_freed_without_the_garbage_collector(member):
    steps = member.keyspace.range_in_steps(rpc.RangeRequest(**ALL))
    task, steps = InlineTask(member.service.in_turns(steps), lambda *_: None), weakref.ref(steps)
    gc.disable()
    try:
        task.cancel()
        assert steps() is None
    finally:
        gc.enable()


def test_later_events_do_not_overtake_a_long_message(member):
    a_watch_of_a_delete(member)
    first = member.keyspace.revision
    for _ in range(200):
        member.turn()
        put(member.keyspace, b"k/later")
    results = [json.loads(line)["result"] for line in member.response().splitlines()]
    revisions = [int(event["kv"]["mod_revision"]) for result in results[1:] for event in result["events"]]
    assert revisions == [first] * FEW + list(range(first + 1, first + 201))
