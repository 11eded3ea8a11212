"""Alarms and the quota: which requests they refuse, and how alarms are stored and raised."""

import pytest

from miniraft import errors
from miniraft.api.operations import COMMANDS
from miniraft.member.commands import RequestKind, by_kind
from miniraft.member.config import Limits
from miniraft.member.effects import AlarmChanged, MembersChanged
from miniraft.member.maintenance.alarms import CORRUPT, NOSPACE, Alarm, Alarms
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.pb.rpc_pb2 import (
    AlarmMember,
    AlarmRequest,
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from miniraft.storage.store import Bucket
from tests.member.harness import MemoryCluster, put
from tests.member.leases.helpers import ticks
from tests.support.dict_store import DictStore

PUT_TXN = TxnRequest(failure=[RequestOp(request_put=PutRequest(key=b"k"))]).SerializeToString()
DELETE = DeleteRangeRequest(key=b"k").SerializeToString()
DELETE_TXN = TxnRequest(
    success=[RequestOp(request_delete_range=DeleteRangeRequest(key=b"k"))]
).SerializeToString()
COMPACT = CompactionRequest(revision=2).SerializeToString()
GRANT = LeaseGrantRequest(ID=5, TTL=10).SerializeToString()


def request(action, member_id=7, alarm=NOSPACE):
    return AlarmRequest(action=action, memberID=member_id, alarm=alarm)


def test_alarms_are_stored_in_etcds_format_and_read_back():
    store = DictStore()
    alarms = Alarms(store)
    assert alarms.apply(store, request(AlarmRequest.ACTIVATE)) == [Alarm(7, NOSPACE)]
    assert alarms.apply(store, request(AlarmRequest.ACTIVATE, 9, CORRUPT)) == [Alarm(9, CORRUPT)]
    stored = dict(store.scan(Bucket.ALARM))
    assert stored == {
        AlarmMember(memberID=7, alarm=1).SerializeToString(): b"",
        AlarmMember(memberID=9, alarm=2).SerializeToString(): b"",
    }
    assert Alarms(store).all() == (Alarm(7, NOSPACE), Alarm(9, CORRUPT))


def test_alarms_can_be_listed_by_type():
    store = DictStore()
    alarms = Alarms(store)
    alarms.apply(store, request(AlarmRequest.ACTIVATE))
    alarms.apply(store, request(AlarmRequest.ACTIVATE, 9, CORRUPT))
    assert len(alarms.all()) == 2
    assert alarms.all(CORRUPT) == (Alarm(9, CORRUPT),)


def test_disarming_needs_member_and_type_and_raising_none_does_nothing():
    store = DictStore()
    alarms = Alarms(store)
    assert alarms.apply(store, request(AlarmRequest.ACTIVATE, 7, 0)) == []
    alarms.apply(store, request(AlarmRequest.ACTIVATE))
    assert alarms.apply(store, request(AlarmRequest.DEACTIVATE, 8)) == []
    assert alarms.apply(store, request(AlarmRequest.DEACTIVATE, 7, CORRUPT)) == []
    assert alarms.any
    assert alarms.apply(store, request(AlarmRequest.DEACTIVATE)) == [Alarm(7, NOSPACE)]
    assert not alarms.any
    assert list(store.scan(Bucket.ALARM)) == []


def test_a_damaged_alarm_is_reported():
    store = DictStore()
    store.put(Bucket.ALARM, b"\xff\xff", b"")
    with pytest.raises(ValueError, match="an alarm in the store cannot be read"):
        Alarms(store)


@pytest.mark.parametrize(
    ("kind", "raw", "cost"),
    [
        (RequestKind.PUT, put(b"key", b"value"), 256 + 8),
        (RequestKind.TXN, PUT_TXN, 257),
        (RequestKind.TXN, DELETE_TXN, 0),
        (RequestKind.DELETE_RANGE, DELETE, 0),
        (RequestKind.LEASE_GRANT, GRANT, 64),
        (RequestKind.COMPACT, COMPACT, 0),
    ],
)
def test_the_quota_cost_of_requests(kind, raw, cost):
    command = by_kind(COMMANDS)[kind]
    assert (0 if command.cost is None else command.cost(command.request.FromString(raw))) == cost


class Proposer:
    """Proposes requests to a single-member cluster and waits for their replies."""

    def __init__(self, **settings):
        self.cluster = MemoryCluster(1, **settings)
        self.node = self.cluster.elect()
        self.count = 0

    def __call__(self, kind, raw):
        """Returns the error, or None."""
        self.count += 1
        self.node.member.requests.propose(self.count, kind, raw, b"", self.cluster.now_ms)
        self.cluster.pump()
        return self.node.answers.error(self.count)

    def alarm(self, action, alarm):
        raw = request(action, self.node.member.member_id, alarm).SerializeToString()
        assert self(RequestKind.ALARM, raw) is None


def test_nospace_refuses_only_requests_that_need_space():
    propose = Proposer()
    propose(RequestKind.PUT, put(b"k"))
    propose.alarm(AlarmRequest.ACTIVATE, NOSPACE)
    for kind, raw in (
        (RequestKind.PUT, put(b"k")),
        (RequestKind.TXN, PUT_TXN),
        (RequestKind.LEASE_GRANT, GRANT),
    ):
        assert propose(kind, raw).message == errors.NoSpace.message
    for kind, raw in (
        (RequestKind.TXN, DELETE_TXN),
        (RequestKind.DELETE_RANGE, DELETE),
        (RequestKind.COMPACT, COMPACT),
    ):
        assert propose(kind, raw) is None
    propose.alarm(AlarmRequest.DEACTIVATE, NOSPACE)
    assert propose(RequestKind.PUT, put(b"k")) is None


def test_corrupt_refuses_every_write_and_comes_before_nospace():
    propose = Proposer()
    propose.alarm(AlarmRequest.ACTIVATE, NOSPACE)
    propose.alarm(AlarmRequest.ACTIVATE, CORRUPT)
    for kind, raw in (
        (RequestKind.PUT, put(b"k")),
        (RequestKind.TXN, DELETE_TXN),
        (RequestKind.DELETE_RANGE, DELETE),
        (RequestKind.COMPACT, COMPACT),
        (RequestKind.LEASE_GRANT, GRANT),
    ):
        assert propose(kind, raw).message == errors.CorruptCluster.message
    propose.alarm(AlarmRequest.DEACTIVATE, CORRUPT)
    assert propose(RequestKind.PUT, put(b"k")).message == errors.NoSpace.message


def test_a_lease_that_expires_during_a_corrupt_alarm_is_revoked_as_soon_as_it_ends():
    propose = Proposer()
    member = propose.node.member
    assert propose(RequestKind.LEASE_GRANT, GRANT) is None
    propose.alarm(AlarmRequest.ACTIVATE, CORRUPT)
    propose.cluster.tick(ticks(10_000))
    last_index = member.raft.last_index
    propose.cluster.tick(ticks(10_000))
    assert member.raft.last_index == last_index, "the log grows by revocations that the alarm refuses"
    assert member.keyspace.leases.exists(5)
    propose.alarm(AlarmRequest.DEACTIVATE, CORRUPT)
    assert not member.keyspace.leases.exists(5)


def test_a_revocation_that_a_corrupt_alarm_has_overtaken_is_repeated_within_half_a_second():
    propose = Proposer(lease_checkpoints=False)
    node, member = propose.node, propose.node.member
    assert propose(RequestKind.LEASE_GRANT, GRANT) is None
    propose.cluster.tick(ticks(10_000))
    node.hold_log = True
    node.propose("alarm", RequestKind.ALARM, request(AlarmRequest.ACTIVATE, member.member_id, CORRUPT))
    propose.cluster.tick(ticks(600))
    assert member.raft.last_index == member.raft.applied + 2, "the alarm, and the revocation behind it"
    propose.cluster.release(node)
    assert member.keyspace.leases.exists(5)
    propose.alarm(AlarmRequest.DEACTIVATE, CORRUPT)
    propose.cluster.tick(ticks(500))
    assert not member.keyspace.leases.exists(5)


def test_status_names_the_alarms():
    propose = Proposer()
    propose.alarm(AlarmRequest.ACTIVATE, NOSPACE)
    own_id = propose.node.member.member_id
    assert propose.node.member.status().errors == (f"memberID:{own_id} alarm:NOSPACE",)


def test_a_large_request_limit_does_not_turn_off_the_fast_path_of_an_empty_database():
    propose, batches = Proposer(limits=Limits(max_request_bytes=32 << 20)), []
    keyspace = propose.node.member.keyspace
    put_each = keyspace.put_each
    keyspace.put_each = lambda puts: batches.append(len(puts)) or put_each(puts)
    for number in range(5):
        propose.node.put(number, key=b"%d" % number, now_ms=propose.cluster.now_ms)
    propose.cluster.pump()
    assert batches == [5]


def test_a_write_that_exceeds_the_quota_at_apply_succeeds_and_raises_the_alarm():
    """The API checks the quota before proposing, but entries may be in flight when the store fills up."""
    propose = Proposer(limits=Limits(quota_backend_bytes=2000))
    while propose(RequestKind.PUT, put(b"k%d" % propose.count, b"v" * 100)) is None:
        propose.node.commit_store()
        propose.cluster.tick()
    refused = propose.count
    assert propose.node.answers.error(refused).message == errors.NoSpace.message
    assert propose.node.member.keyspace.key_count == refused - 1, "exactly the acknowledged writes are kept"
    own = Alarm(propose.node.member.member_id, NOSPACE)
    assert propose.node.member.alarms.all() == (own,)
    notes = [note for effects in propose.node.effects for note in effects.notes]
    assert AlarmChanged(own, is_raised=True) in notes
    # Raised again after it was disarmed without freeing space.
    propose.alarm(AlarmRequest.DEACTIVATE, NOSPACE)
    propose.cluster.tick()
    assert not propose.node.member.alarms.any
    assert propose(RequestKind.PUT, put(b"again")) is None
    propose.cluster.tick()
    assert propose.node.member.alarms.any


def test_alarms_reach_every_member_and_survive_a_snapshot():
    cluster = MemoryCluster(3, snapshot_count=5, catchup_entries=1)
    leader = cluster.elect()
    late = cluster.nodes[2]
    cluster.down.add(late)
    raised = request(AlarmRequest.ACTIVATE, 7).SerializeToString()
    leader.member.requests.propose("alarm", RequestKind.ALARM, raised, b"", cluster.now_ms)
    cluster.pump()
    for number in range(20):
        leader.member.requests.propose(number, RequestKind.DELETE_RANGE, DELETE, b"", cluster.now_ms)
        cluster.pump()
        leader.commit_store()
    cluster.down.clear()
    cluster.tick(5)
    assert late.member.alarms.all() == (Alarm(7, NOSPACE),)
    late.put("refused", now_ms=cluster.now_ms)
    cluster.tick(2)
    assert late.answers.error("refused").message == errors.NoSpace.message


def test_the_note_of_a_membership_change_has_the_old_and_new_members():
    cluster = MemoryCluster(3)
    leader = cluster.elect()
    change = ConfigChange(kind=ConfigChange.ADD_VOTER, member_id=77, peer_urls=["http://n4:2380"])
    leader.member.requests.propose_config_change("add", change.SerializeToString(), cluster.now_ms)
    cluster.pump()
    (note,) = [
        note for effects in leader.effects for note in effects.notes if isinstance(note, MembersChanged)
    ]
    assert (len(note.before), len(note.after), note.member.id) == (3, 4, 77)
