"""The key-value workload: puts, reads, deletes, transactions and compactions at random servers.

The requests vary in the options that affect the response. No two puts have the same value, so a response
can be matched with one entry in the log.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from miniraft.errors import DuplicateKey, EmptyKey, ValueProvided
from miniraft.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from miniraft.sim.clients.leases import REUSED_IDS

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from miniraft.sim.clients.client import Clients

_INVALID_SHARE = 0.02
_MAX_OPERATIONS = 4  # in one branch of a transaction; more if there are many keys
_PREFIX, _PREFIX_END = b"key", b"kez"
_SORT_TARGETS = ("KEY", "VERSION", "CREATE", "MOD", "VALUE")
_BOUNDS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")
_RESULTS = ("EQUAL", "GREATER", "LESS", "NOT_EQUAL")


class Workload:
    """The clients of the KV service."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._random = clients.random
        self._options = clients.world.options
        self._number = 0  # of values
        self._mod_revisions: dict[bytes, int] = {}  # as last read by any client

    def start(self) -> None:
        """Starts the clients."""
        for _ in range(self._options.clients):
            self._clients.start(self._use_keys())

    async def _use_keys(self) -> None:
        user = self._random.choice(self._options.users or ("root",))
        makers = (self._put, self._delete, self._txn, self._get, self._list, self._read_txn, self._compaction)
        weights = (35, 8, 15, 20, 14, 3, 100 * self._options.compaction_share)
        while await self._clients.pause(*self._options.think_us):
            request: Message = self._random.choices(makers, weights)[0]()
            expected_error = ""
            if self._random.random() < _INVALID_SHARE:
                request, expected_error = self._invalid_request()
            answer = await self._clients.ask(request, user=user, expected_error=expected_error)
            if isinstance(request, RangeRequest) and answer.error is None:
                self._mod_revisions.update((pair.key, pair.mod_revision) for pair in answer.response.kvs)

    # Requests ---------------------------------------------------------------------------------
    def _put(self, key: bytes = b"") -> PutRequest:
        random = self._random
        put = PutRequest(key=key or self._key(), prev_kv=random.random() < 0.2)
        if random.random() < 0.05:
            put.ignore_value = True
            return put
        if self._options.lease_clients and random.random() < 0.15:
            put.lease = random.choice(REUSED_IDS[: self._options.lease_clients])
        else:
            put.ignore_lease = random.random() < 0.02
        self._number += 1
        put.value = b"value %d" % self._number
        if random.random() < 0.1:
            put.value += b"." * random.randrange(2_000)
        return put

    def _delete(self, key: bytes = b"") -> DeleteRangeRequest:
        random = self._random
        key, range_end = self._range() if not key and random.random() < 0.3 else (key or self._key(), b"")
        return DeleteRangeRequest(key=key, range_end=range_end, prev_kv=random.random() < 0.2)

    def _get(self) -> RangeRequest:
        return RangeRequest(key=self._key(), serializable=self._random.random() < 0.25)

    def _list(self) -> RangeRequest:
        random = self._random
        shape: dict[str, Any] = {"keys_only": random.random() < 0.1}
        if random.random() < 0.15:
            shape[random.choice(_BOUNDS)] = self._past_revision()
        if random.random() < 0.3:
            target, order = random.choice(_SORT_TARGETS), random.choice(("ASCEND", "DESCEND"))
            shape |= {"sort_target": target, "sort_order": order}
            shape["keys_only"] &= target != "VALUE"
        key, range_end = self._range()
        return RangeRequest(
            key=key,
            range_end=range_end,
            revision=self._past_revision() if random.random() < 0.3 else 0,
            limit=random.randint(1, 5) if random.random() < 0.4 else 0,
            count_only=random.random() < 0.1,
            serializable=random.random() < 0.2,
            **shape,
        )

    def _txn(self) -> TxnRequest:
        """Returns a transaction that writes no key twice in one branch, as etcd requires."""
        keys = [b"key%d" % number for number in range(self._options.keys)]
        self._random.shuffle(keys)
        limit = max(_MAX_OPERATIONS, len(keys) // 8)
        if self._random.random() < 0.15:
            puts = [PutRequest(key=key, value=self._put().value) for key in keys[:limit]]
            return TxnRequest(success=[RequestOp(request_put=put) for put in puts])
        if self._random.random() < 0.4:
            return self._conditional_write(keys[0])
        compare = [self._compare() for _ in range(self._random.randrange(4))]
        txn = TxnRequest(
            compare=compare, success=self._operations(keys, limit), failure=self._operations(keys)
        )
        if self._random.random() < 0.3:
            inner = TxnRequest(compare=[self._compare()], success=self._operations(keys))
            inner.failure.append(RequestOp(request_range=self._get()))
            txn.success.append(RequestOp(request_txn=inner))
        elif self._random.random() < 0.1:
            txn.ClearField("failure")
            txn.failure.add(request_delete_range=self._delete())  # maybe of a range
            txn.failure.add(request_range=self._list())
        return txn

    def _conditional_write(self, key: bytes) -> TxnRequest:
        """Returns a transaction that puts or deletes a key if its mod revision is unchanged.

        These have only a few shapes, which repeat, so that members prepare them.
        """
        unchanged = Compare(key=key, target="MOD", mod_revision=self._mod_revisions.get(key, 0))
        txn = TxnRequest(compare=[unchanged], failure=[RequestOp(request_range=RangeRequest(key=key))])
        if self._random.random() < 0.2:
            txn.success.add(request_delete_range=self._delete(key))
        else:
            txn.success.add(request_put=self._put(key))
            oldest = RangeRequest(key=_PREFIX, range_end=_PREFIX_END, limit=1)
            oldest.MergeFrom(RangeRequest(sort_target="CREATE", sort_order="ASCEND"))
            txn.success.add(request_range=oldest)
        return txn

    def _operations(self, keys: list[bytes], limit: int = _MAX_OPERATIONS) -> list[RequestOp]:
        """Returns random operations, and removes the keys that they write from `keys`."""
        operations = []
        for _ in range(self._random.randint(0, limit)):
            choice = self._random.random()
            if choice < 0.2 or not keys:
                operations.append(RequestOp(request_range=self._list()))
            elif choice < 0.85:
                operations.append(RequestOp(request_put=self._put(keys.pop())))
            else:
                operations.append(RequestOp(request_delete_range=self._delete(keys.pop())))
        return operations

    def _read_txn(self) -> TxnRequest:
        ranges = [RequestOp(request_range=self._get()) for _ in range(3)]
        return TxnRequest(compare=[self._compare()], success=ranges[:2], failure=ranges[2:])

    def _compare(self) -> Compare:
        """Returns a random comparison. Many kinds hold about half of the time."""
        random, key = self._random, self._key()
        target, operand = random.choice(
            (
                ("MOD", {"mod_revision": self._mod_revisions.get(key, 0)}),
                ("MOD", {"mod_revision": self._mod_revisions.get(key, 0)}),
                ("VERSION", {"version": random.randrange(3)}),
                ("CREATE", {"create_revision": self._past_revision()}),
                ("VALUE", {"value": b"value 5"}),
                ("LEASE", {"lease": 0}),
            )
        )
        result = "EQUAL" if random.random() < 0.5 else random.choice(_RESULTS)
        keys: dict[str, Any] = {"key": key}
        if random.random() < 0.1:
            keys = {"key": _PREFIX, "range_end": _PREFIX_END}
        return Compare(target=target, result=result, **operand, **keys)

    def _compaction(self) -> CompactionRequest:
        return CompactionRequest(revision=self._past_revision(), physical=self._random.random() < 0.5)

    def _invalid_request(self) -> tuple[Message, str]:
        """Returns an invalid request and its expected error message."""
        put = RequestOp(request_put=PutRequest(key=self._key()))
        return self._random.choice(
            (
                (PutRequest(value=b"x"), EmptyKey.message),
                (PutRequest(key=b"key0", value=b"x", ignore_value=True), ValueProvided.message),
                (RangeRequest(range_end=b"\0"), EmptyKey.message),
                (TxnRequest(success=[put, put]), DuplicateKey.message),
            )
        )

    # Keys and revisions -----------------------------------------------------------------------
    def _key(self) -> bytes:
        return b"key%d" % self._random.randrange(self._options.keys)

    def _range(self) -> tuple[bytes, bytes]:
        """Returns a random key and range end. The range may be empty."""
        some, other = sorted((self._key(), self._key()))
        ranges = ((some, other), (some, b"\0"), (_PREFIX, _PREFIX_END), (some, some + b"\0"))
        return self._random.choice(ranges)

    def _past_revision(self) -> int:
        """Returns a recent revision, or occasionally the next one."""
        newest = max(self._clients.checker.observed_revision, 1)
        return max(1, newest + 1 - int(self._random.expovariate(1 / 20)))
