"""A transaction has the same outcome on the fast path for short ones and on the general path."""

from collections import Counter
from random import Random

import pytest

from miniraft.api.context import Context
from miniraft.api.direct import DirectUnaryCall
from miniraft.api.operations import OPERATIONS
from miniraft.common.wire import embedded
from miniraft.member.config import Limits
from miniraft.member.service import Service
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission
from miniraft.storage.keyspace import keyspace as keyspace_module
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.thresholds import Thresholds
from tests.member.harness import MemoryCluster
from tests.support.memory_service import VirtualHost

KEYS = [b"a", b"b", b"c", b"d", b"e"] * 12 + [b""]
LEASES = [0] * 10 + [7, 7, 8]  # 8 does not exist
UNKNOWN_FIELD = b"\xf8\x07\x01"


def keys(data, range_share):
    range_end = data.choice((b"c", b"z", b"\0")) if data.random() < range_share else b""
    return {"key": data.choice(KEYS), "range_end": range_end}


def options(shape, share, **choices):
    return {name: shape.choice(values) for name, values in choices.items() if shape.random() < share}


def operation(shape, data):
    previous = options(shape, 0.3, prev_kv=[True])
    kind = shape.random()
    if kind < 0.4:
        put = {"key": data.choice(KEYS), "value": data.choice((b"", b"1", b"2" * 200))}
        rare = options(shape, 0.03, ignore_value=[True], ignore_lease=[True])
        return rpc.RequestOp(request_put={"lease": data.choice(LEASES), **put, **previous, **rare})
    if kind < 0.6:
        return rpc.RequestOp(request_delete_range=keys(data, 0.1) | previous)
    if kind < 0.97:
        common = options(shape, 0.5, limit=(-1, 1, 1, 2), sort_order=(1, 2), sort_target=range(5))
        rare = options(shape, 0.1, keys_only=[True], count_only=[True], max_create_revision=[20])
        rare |= options(shape, 0.03, revision=(-1, 5), sort_target=[9])
        return rpc.RequestOp(request_range=keys(data, 0.5) | common | rare)
    return shape.choice((rpc.RequestOp(), rpc.RequestOp(request_txn={"success": [operation(shape, data)]})))


def compare(shape, data):
    is_malformed = shape.random() < 0.1  # such a transaction is refused before either path
    target = shape.randrange(5 + is_malformed)
    operands = ("version", 1), ("create_revision", 0), ("mod_revision", 30), ("value", b"1"), ("lease", 7)
    name, operand = operands[target % 5] if not is_malformed else data.choice(operands)
    return rpc.Compare(
        target=target, result=shape.randrange(4 + is_malformed), **keys(data, 0.05), **{name: operand}
    )


def encoded(message, data):
    """Also with an unknown field, or after a message that it is merged with or replaces."""
    is_compare = isinstance(message, rpc.Compare)
    earlier = rpc.Compare(key=b"a", version=2) if is_compare else rpc.RequestOp(request_put={"value": b"x"})
    wrong_type = b"\x18\x01"  # field 3 is no number in either
    before = data.choice((b"", b"", b"", UNKNOWN_FIELD, wrong_type, earlier.SerializeToString()))
    return before + message.SerializeToString()


def transaction(shape, data):
    lists = [
        [embedded(tag, encoded(draw(shape, data), data)) for _ in range(shape.choice((0, 1, 1, 2, 2, 3, 4)))]
        for tag, draw in (
            (b"\x0a", compare),
            (b"\x12", operation),
            (b"\x9a\x00", operation),
        )  # an overlong tag
    ]
    data.shuffle(lists)
    return b"".join(field for fields in lists for field in fields)


class Side:
    """Two members, of which only the leader has clients."""

    def __init__(self, thresholds, has_users):
        limits = Limits(max_txn_operations=3, max_response_bytes=8000)
        self.cluster = MemoryCluster(2, thresholds=thresholds, limits=limits)
        self.leader = self.cluster.elect()
        self.replies = []
        self.leader.answers.take = self.replies.extend
        self.host = VirtualHost()
        self.context = Context(Service(self.leader.member, self.host), OPERATIONS, 600_000)
        self.members = [node.member for node in self.cluster.nodes]
        self.events = []
        self.members[1].keyspace.on_changes = lambda *event: self.events.append(event)
        for member in self.members:
            member.keyspace.leases.grant(7, 60)
            if has_users:
                self.add_users(member.authorization)

    def add_users(self, authorization):
        users = authorization.users
        users.add_role("ann")
        users.grant_permission("ann", Permission(permType="READWRITE", key=b"a", range_end=b"e"))
        for name in ("root", "ann"):
            users.add_user(name, b"", no_password=True)
            users.grant_role(name, name)
            authorization.tokens.create(name, 1, name)
        authorization.enable()

    def ask(self, request, token):
        answers = []

        def answered(response, error):
            answers.append(response if error is None else error.message)

        DirectUnaryCall(self.context, "/etcdserverpb.KV/Txn", request, answered, {b"token": token})
        while not answers:
            self.host.pass_time(0)
            self.cluster.pump()
            while self.replies:
                self.replies.pop().deliver()
        return answers

    def state(self):
        keyspaces = [member.keyspace for member in self.members]
        return self.events, [
            (keyspace.hash_kv(0), keyspace.counters, keyspace.leases.find(7).keys) for keyspace in keyspaces
        ]


@pytest.mark.medium
@pytest.mark.parametrize("has_users", [False, True])
def test_the_fast_path_changes_no_response_error_event_hash_or_metric(monkeypatch, has_users):
    run_if_short, runs = keyspace_module.run_if_short, Counter()

    def counted(pairs, *arguments):
        result = run_if_short(pairs, *arguments)
        runs[result is not None] += pairs.thresholds.short_operations > 0  # the other side declines all
        return result

    monkeypatch.setattr(keyspace_module, "run_if_short", counted)
    fast, general = Side(Thresholds(), has_users), Side(Thresholds(short_operations=0), has_users)
    data = Random(has_users)
    for number in range(1000):
        request = transaction(Random(f"{has_users} {number}"), data)
        token = data.choice((b"root.1", b"ann.1"))
        assert fast.ask(request, token) == general.ask(request, token), rpc.TxnRequest.FromString(request)
    assert fast.state() == general.state()
    assert runs[True] > 300
    assert runs[False] > 10


@pytest.mark.parametrize("key", [b"a", b"a" * 128], ids=["short", "long"])
@pytest.mark.parametrize("option", ["keys_only", "count_only", "max_mod_revision", "max_create_revision"])
def test_a_get_with_a_single_option_is_not_taken_for_a_plain_one(key, option):
    keyspace = keyspace_module.Keyspace(MemoryStore())
    keyspace.put(rpc.PutRequest(key=key, value=b"1"))
    get = rpc.RangeRequest(key=key, **{option: option.endswith("only") or 1})
    request = rpc.TxnRequest(success=[{"request_range": get}])
    assert keyspace.txn_if_short(request, request.ByteSize(), is_read=True).responses == [keyspace.range(get)]


def test_a_response_that_its_own_puts_make_too_large_is_declined_before_any_change():
    keyspace = keyspace_module.Keyspace(MemoryStore())
    keyspace.max_response_bytes = 100
    put = {"request_put": {"key": b"b", "value": bytes(200)}}
    request = rpc.TxnRequest(success=[put, {"request_range": {"key": b"a", "range_end": b"z"}}])
    assert keyspace.txn_if_short(request, request.ByteSize()) is None
    assert keyspace.key_count == 0
    assert keyspace.txn_if_short(request, request.ByteSize(), is_awaited=False).revision == 2
