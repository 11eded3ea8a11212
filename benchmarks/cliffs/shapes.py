"""Generates shapes: random request patterns, built from the options of the API.

A shape depends only on its seed, and its requests can be sent repeatedly.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any, NamedTuple

from benchmarks.cliffs.keyspace import SPARE_LEASE, value
from miniraft.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from google.protobuf.message import Message

    from benchmarks.cliffs.keyspace import Folder, Revisions

_MAX_CLIENTS = 16
_KEYS_IN_FLIGHT = 20_000  # requests on more keys get fewer clients, or a run would take minutes
_MAX_DEPTH = 3


class Shape(NamedTuple):
    """Requests that each of several clients sends in turn."""

    seed: int
    text: str
    requests: Sequence[Sequence[Message]]  # for each client
    as_user: bool
    through_follower: bool
    writes: bool


def clients_for(keys: int) -> int:
    """Returns the number of clients for requests that look at so many keys."""
    return max(1, min(_MAX_CLIENTS, _KEYS_IN_FLIGHT // max(1, keys)))


def generate(seed: int, folders: Sequence[Folder], revisions: Revisions) -> Shape:
    """Generates a shape from a seed: each client's requests, who sends them, and to which member."""
    first = _Drawing(seed, 0, folders, revisions)
    text, requests = first.requests()
    clients = clients_for(first.keys)
    others = [_Drawing(seed, client, folders, revisions).requests()[1] for client in range(1, clients)]
    as_user, through_follower = first.maybe(0.2), first.maybe(0.25)
    text += "; as a user" * as_user + "; through a follower" * through_follower
    return Shape(seed, text, [requests, *others], as_user, through_follower, first.writes)


class _Drawing:
    """Generates one client's random requests. Methods return a description along with what they generate.

    With the same seed, clients differ only in the keys that they write.
    """

    def __init__(self, seed: int, client: int, folders: Sequence[Folder], revisions: Revisions) -> None:
        self.keys = 0  # that the requests look at
        self.writes = False
        self._chance = random.Random(seed)
        self._own = b"/written/%d/%d/" % (seed, client)
        self._written = 0
        self._folders = folders
        self._revisions = revisions

    def maybe(self, probability: float) -> bool:
        return self._chance.random() < probability

    def requests(self) -> tuple[str, list[Message]]:
        kinds: dict[Callable[[], tuple[str, list[Message]]], int] = {
            self._single_range: 30,
            self._single_put: 7,
            self._single_txn: 45,
            self._fill_and_empty: 10,
            self._lease_call: 8,
        }
        return self._chance.choices(list(kinds), list(kinds.values()))[0]()

    def _single_range(self) -> tuple[str, list[Message]]:
        text, request = self._range()
        return text, [request]

    def _single_put(self) -> tuple[str, list[Message]]:
        text, request = self._put(self._chance.choice((0, 64, 512, 4000, 100_000)))
        if not self.maybe(0.2):
            return text, [request]
        keeps = self._chance.choice(("ignore_value", "ignore_lease"))
        options: dict[str, Any] = {keeps: True}
        return f"{text}, then {keeps}", [request, rpc.PutRequest(key=request.key, **options)]

    def _single_txn(self) -> tuple[str, list[Message]]:
        text, request = self._txn(1, may_write=self.maybe(0.7))
        return text, [request]

    def _fill_and_empty(self) -> tuple[str, list[Message]]:
        count, size_bytes = self._chance.choice((1, 10, 100)), self._chance.choice((64, 512, 4000))
        self.keys, self.writes = count * 20, True
        by_lease = self.maybe(0.4)
        lease = hash(tuple(self._own)) % (1 << 62) if by_lease else 0
        puts = [
            rpc.PutRequest(key=self._new_key(), value=value(self._chance, size_bytes), lease=lease)
            for _ in range(count)
        ]
        fill = rpc.TxnRequest(success=[{"request_put": put} for put in puts])
        text = f"txn of {count} new keys of {size_bytes} B"
        if by_lease:
            grant, revoke = rpc.LeaseGrantRequest(ID=lease, TTL=3600), rpc.LeaseRevokeRequest(ID=lease)
            return f"grant, {text}, revoke", [grant, fill, revoke]
        empty = rpc.DeleteRangeRequest(key=self._own, range_end=self._own + b"\xff", prev_kv=self.maybe(0.5))
        return f"{text}, delete them{' prev_kv' * empty.prev_kv}", [fill, empty]

    def _lease_call(self) -> tuple[str, list[Message]]:
        if self.maybe(0.2):
            return "list the leases", [rpc.LeaseLeasesRequest()]
        folder = self._chance.choice([folder for folder in self._folders if folder.lease])
        request = rpc.LeaseTimeToLiveRequest(ID=folder.lease, keys=self.maybe(0.5))
        return f"time to live of a lease of {folder.keys} keys{', with keys' * request.keys}", [request]

    # Operations -------------------------------------------------------------------------------
    def _subject(self, probability_of_range: float) -> tuple[str, Folder, bytes, bytes]:
        folder = self._chance.choice(self._folders)
        if not self.maybe(probability_of_range):
            key = folder.key(self._chance.randrange(folder.keys))
            return f"one of {folder.value_bytes} B", folder, key, b""
        self.keys += folder.keys
        return f"{folder.keys}×{folder.value_bytes} B", folder, folder.prefix, folder.end

    def _range(self, probability_of_range: float = 0.85) -> tuple[str, rpc.RangeRequest]:
        text, _, key, end = self._subject(probability_of_range)
        chance, (old, filled) = self._chance, self._revisions
        options: dict[str, Any] = {}
        if self.maybe(0.5):
            options["sort_target"] = chance.choice(rpc.RangeRequest.SortTarget.keys())
            options["sort_order"] = chance.choice(rpc.RangeRequest.SortOrder.keys())
        if self.maybe(0.5):
            options["limit"] = chance.choice((1, 1, 10, 500))
        if self.maybe(0.25):
            options["revision"] = chance.choice((old, filled))
        if self.maybe(0.25):
            options[f"{chance.choice(('min', 'max'))}_{chance.choice(('mod', 'create'))}_revision"] = old
        for flag, probability in ("keys_only", 0.25), ("count_only", 0.08), ("serializable", 0.3):
            if self.maybe(probability):
                options[flag] = True
        shown = "".join(
            f" {name}" if value is True else f" {name}={value}" for name, value in options.items()
        )
        return f"get {text}{shown}", rpc.RangeRequest(key=key, range_end=end, **options)

    def _new_key(self) -> bytes:
        self.writes = True
        self._written += 1
        return b"%b%03d" % (self._own, self._written)

    def _put(self, size_bytes: int) -> tuple[str, rpc.PutRequest]:
        lease, prev_kv = SPARE_LEASE * self.maybe(0.3), self.maybe(0.3)
        request = rpc.PutRequest(
            key=self._new_key(), value=value(self._chance, size_bytes), lease=lease, prev_kv=prev_kv
        )
        return f"put {size_bytes} B{' lease' * bool(lease)}{' prev_kv' * prev_kv}", request

    def _compare(self, *, holds: bool, probability_of_range: float) -> tuple[str, rpc.Compare]:
        """Returns a description and a random comparison that is true or false, as `holds` says.

        A true one makes the server examine every key of its range.
        """
        text, _, key, end = self._subject(probability_of_range)
        target = self._chance.choice(rpc.Compare.CompareTarget.keys())
        operands: dict[str, dict[str, Any]] = {
            "VERSION": {"version": -1},
            "CREATE": {"create_revision": -1},
            "MOD": {"mod_revision": -1},
            "LEASE": {"lease": -1},
            "VALUE": {"value": b"\0"},  # less than every value
        }
        result = self._chance.choice(("GREATER", "NOT_EQUAL") if holds else ("LESS", "EQUAL"))
        compare = rpc.Compare(key=key, range_end=end, target=target, result=result, **operands[target])
        return f"{target} of {text}", compare

    def _txn(self, depth: int, *, may_write: bool) -> tuple[str, rpc.TxnRequest]:
        holds = self.maybe(0.8)
        count = self._chance.choice((0, 1, 1, 1, 2, 30))
        compares = [
            self._compare(holds=holds or number < count - 1, probability_of_range=0.35 * (count < 30))
            for number in range(count)
        ]
        is_long = depth == 1 and self.maybe(0.15)
        length = self._chance.choice((16, 64)) if is_long else self._chance.randint(1, 3)
        operations = [
            self._operation(depth, may_write=may_write, is_one_of_many=is_long) for _ in range(length)
        ]
        branch = "success" if holds or not compares else "failure"
        request = rpc.TxnRequest(compare=[compare for _, compare in compares])
        getattr(request, branch).extend(operation for _, operation in operations)
        conditions = f"if {_listed(compares)} {'then' if holds else 'else'} " if compares else ""
        not_run = ""
        if compares and self.maybe(0.4):
            keys = self.keys
            text, other = self._operation(depth, may_write=may_write, is_one_of_many=False)
            (request.failure if holds else request.success).append(other)
            self.keys, not_run = keys, f", but not {text}"
        return f"txn({conditions}{_listed(operations)}{not_run})", request

    def _operation(self, depth: int, *, may_write: bool, is_one_of_many: bool) -> tuple[str, rpc.RequestOp]:
        kind = self._chance.choices(("put", "delete", "txn", "get"), (5, 1, 1, 4))[0] if may_write else "get"
        if kind == "put":
            text, put = self._put(self._chance.choice((64, 512, 4000)))
            return text, rpc.RequestOp(request_put=put)
        if kind == "delete":
            delete = rpc.DeleteRangeRequest(key=self._new_key(), prev_kv=self.maybe(0.5))
            return f"delete{' prev_kv' * delete.prev_kv}", rpc.RequestOp(request_delete_range=delete)
        if kind == "txn" and depth < _MAX_DEPTH and not is_one_of_many:
            text, txn = self._txn(depth + 1, may_write=True)
            self.writes = True  # it is a log entry, whatever it contains
            return text, rpc.RequestOp(request_txn=txn)
        text, read = self._range(0.0 if is_one_of_many else 0.7)
        return text, rpc.RequestOp(request_range=read)


def _listed(parts: Sequence[tuple[str, object]]) -> str:
    texts = [text for text, _ in parts]
    return ", ".join(texts) if len(texts) <= 3 else f"{len(texts)} such as {texts[0]}"
