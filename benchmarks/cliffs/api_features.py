"""The features of etcd's API as tasks, each through gRPC and through JSON.

The work of each task grows with the number of keys in the target's folder.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any

from benchmarks import objects
from benchmarks.cliffs.keyspace import MAX_OPERATIONS, SPARE_LEASE
from benchmarks.cliffs.protocols import Grpc, Json
from benchmarks.cliffs.tasks import Task
from miniraft.pb import election_pb2, lock_pb2
from miniraft.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from google.protobuf.message import Message

    from benchmarks.cliffs.protocols import Api
    from benchmarks.cliffs.tasks import Target

    Feature = Callable[[Api, Target], None]

SCRATCH, SCRATCH_END = b"/scratch/", b"/scratch0"  # the range that tasks write
_KEYS_PER_CALL = 100  # a task that repeats a call makes one for so many keys
_FIRST_LEASE = 1 << 41
_LEASE_SECONDS = 3600
_PAGE_KEYS = 500


def calls_for(target: Target) -> range:
    """Returns the numbers of the calls for a task that repeats one."""
    return range(target.folder.keys // _KEYS_PER_CALL)


def scratch_pair(target: Target, number: int) -> tuple[bytes, bytes]:
    """Returns a key that tasks may write, and a value of the folder's size."""
    return b"%b%06d" % (SCRATCH, number), objects.value(number, target.folder.value_bytes)


def write_scratch(target: Target) -> None:
    """Writes as many keys as the folder has, for a task that deletes or compacts them."""
    _through(Grpc, _write_in_transactions, target)


def _through(connect: Callable[[Target], Api], feature: Feature, target: Target) -> None:
    with closing(connect(target)) as api:
        feature(api, target)


def _sending(requests: Callable[[Target], Iterable[Message]]) -> Feature:
    def send(api: Api, target: Target) -> None:
        for request in requests(target):
            api.call(request)

    return send


def _repeating(request: Message) -> Feature:
    return _sending(lambda target: [request for _ in calls_for(target)])


def _whole(target: Target) -> dict[str, Any]:
    return {"key": target.folder.prefix, "range_end": target.folder.end}


# Keys -----------------------------------------------------------------------------------------
def _listing(**options: Any) -> Feature:
    return _sending(lambda target: [rpc.RangeRequest(**_whole(target), **options)])


def _gets(target: Target) -> Iterable[Message]:
    return [rpc.RangeRequest(key=target.folder.key(number)) for number in calls_for(target)]


def _pages(target: Target) -> Iterable[Message]:
    folder, revision = target.folder, target.revisions.old
    for first in range(0, folder.keys, _PAGE_KEYS):
        yield rpc.RangeRequest(
            key=folder.key(first), range_end=folder.end, limit=_PAGE_KEYS, revision=revision
        )


def _comparison(target: Target) -> Iterable[Message]:
    compare = rpc.Compare(**_whole(target), target="VALUE", result="NOT_EQUAL", value=b"other")
    return [rpc.TxnRequest(compare=[compare], success=[{"request_range": {"key": SCRATCH}}])]


def _put(target: Target, number: int, lease: int = 0) -> rpc.PutRequest:
    key, value = scratch_pair(target, number)
    return rpc.PutRequest(key=key, value=value, lease=lease)


def _write_in_transactions(api: Api, target: Target, lease: int = 0) -> None:
    numbers = range(target.folder.keys)
    for first in numbers[::MAX_OPERATIONS]:
        puts = [_put(target, number, lease) for number in numbers[first : first + MAX_OPERATIONS]]
        api.call(rpc.TxnRequest(success=[{"request_put": put} for put in puts]))


# Watches --------------------------------------------------------------------------------------
def _receive_events(responses: Iterable[int], count: int) -> None:
    for events in responses:
        count -= events
        if count <= 0:
            return


def _replay(api: Api, target: Target) -> None:
    request = rpc.WatchRequest(create_request={**_whole(target), "start_revision": 1, "prev_kv": True})
    with closing(api.stream(request)) as responses:
        _receive_events(responses, target.folder.keys)


def _watch_deletion(api: Api, target: Target) -> None:
    request = rpc.WatchRequest(create_request={"key": SCRATCH, "range_end": SCRATCH_END})
    with closing(api.stream(request)) as responses:
        next(responses)
        api.call(rpc.DeleteRangeRequest(key=SCRATCH, range_end=SCRATCH_END))
        _receive_events(responses, target.folder.keys)


def _create_watches(api: Api, target: Target) -> None:
    keys = map(target.folder.key, calls_for(target))
    api.exchange([rpc.WatchRequest(create_request={"key": key}) for key in keys])


# Leases, locks and elections ------------------------------------------------------------------
def _leases(target: Target) -> Iterable[Message]:
    leases = [_FIRST_LEASE + number for number in calls_for(target)]
    yield from (rpc.LeaseGrantRequest(ID=lease, TTL=_LEASE_SECONDS) for lease in leases)
    yield rpc.LeaseLeasesRequest()
    yield from (rpc.LeaseRevokeRequest(ID=lease) for lease in leases)


def _renew(api: Api, target: Target) -> None:
    api.exchange([rpc.LeaseKeepAliveRequest(ID=SPARE_LEASE) for _ in calls_for(target)])


def _lease_scratch(target: Target) -> None:
    with closing(Grpc(target)) as api:
        api.call(rpc.LeaseGrantRequest(ID=_FIRST_LEASE, TTL=_LEASE_SECONDS))
        _write_in_transactions(api, target, _FIRST_LEASE)


def _end_lease(_target: Target) -> Iterable[Message]:
    return rpc.LeaseTimeToLiveRequest(ID=_FIRST_LEASE, keys=True), rpc.LeaseRevokeRequest(ID=_FIRST_LEASE)


def _locks(target: Target) -> Iterable[Message]:
    for _ in calls_for(target):
        yield lock_pb2.LockRequest(name=b"lock", lease=SPARE_LEASE)
        yield lock_pb2.UnlockRequest(key=b"lock/%x" % SPARE_LEASE)


def _elections(target: Target) -> Iterable[Message]:
    for _ in calls_for(target):
        yield election_pb2.CampaignRequest(name=b"election", lease=SPARE_LEASE, value=b"candidate")
        yield election_pb2.LeaderRequest(name=b"election")
        yield rpc.DeleteRangeRequest(key=b"election/%x" % SPARE_LEASE)


# Administration -------------------------------------------------------------------------------
def _users(target: Target) -> Iterable[Message]:
    names = [f"user-{number}" for number in calls_for(target)]
    yield from (rpc.AuthUserAddRequest(name=name, options={"no_password": True}) for name in names)
    yield rpc.AuthUserListRequest()
    yield from (rpc.AuthUserDeleteRequest(name=name) for name in names)


def _permissions(target: Target) -> Iterable[Message]:
    yield rpc.AuthRoleAddRequest(name="reader")
    for number in calls_for(target):
        yield rpc.AuthRoleGrantPermissionRequest(name="reader", perm={"key": target.folder.key(number)})
    yield rpc.AuthRoleGetRequest(role="reader")
    yield rpc.AuthRoleDeleteRequest(role="reader")


def _snapshot(api: Api, _target: Target) -> None:
    list(api.stream(rpc.SnapshotRequest()))


def _compaction(target: Target) -> Iterable[Message]:
    return [rpc.CompactionRequest(revision=target.cluster.revision(), physical=True)]


def _rewrite_scratch(target: Target) -> None:
    """Leaves a history with one old pair for each key of the folder, whatever earlier tasks have written."""
    write_scratch(target)
    target.cluster.compact()
    write_scratch(target)


_READS: dict[str, Feature] = {
    "get single keys": _sending(_gets),
    "list": _listing(),
    "list keys only": _listing(keys_only=True),
    "list the ten newest": _listing(sort_target="MOD", sort_order="DESCEND", limit=10),
    "count": _listing(count_only=True),
    "list in pages at an old revision": _sending(_pages),
    "compare a range's values": _sending(_comparison),
    "watch the history": _replay,
    "create watches": _create_watches,
    "renew a lease": _renew,
    "time to live": _repeating(rpc.LeaseTimeToLiveRequest(ID=SPARE_LEASE)),
    "status": _repeating(rpc.StatusRequest()),
    "list members": _repeating(rpc.MemberListRequest()),
    "HashKV": _sending(lambda _: [rpc.HashKVRequest()]),
    "Hash": _sending(lambda _: [rpc.HashRequest()]),
    "snapshot": _snapshot,
    "defragment": _sending(lambda _: [rpc.DefragmentRequest()]),
}
_DELETION = rpc.DeleteRangeRequest(key=SCRATCH, range_end=SCRATCH_END, prev_kv=True)
_WRITES: dict[str, tuple[Feature, Callable[[Target], None] | None]] = {  # with their preparation
    "put single keys": (
        _sending(lambda target: [_put(target, number) for number in calls_for(target)]),
        None,
    ),
    "put in transactions": (_write_in_transactions, None),
    "delete a range with prev_kv": (_sending(lambda _: [_DELETION]), write_scratch),
    "watch the deletion of a range": (_watch_deletion, write_scratch),
    "grant, list and revoke leases": (_sending(_leases), None),
    "list a lease's keys and revoke it": (_sending(_end_lease), _lease_scratch),
    "lock and unlock": (_sending(_locks), None),
    "campaign": (_sending(_elections), None),
    "add, list and delete users": (_sending(_users), None),
    "grant permissions": (_sending(_permissions), None),
    "compact": (_sending(_compaction), _rewrite_scratch),
}


def api_tasks() -> list[Task]:
    """Returns a task for each feature and protocol."""
    tasks = []
    for protocol, connect in (("gRPC", Grpc), ("JSON", Json)):
        for name, feature in _READS.items():
            tasks.append(Task(f"{protocol}: {name}", partial(_through, connect, feature)))
        for name, (feature, prepare) in _WRITES.items():
            run = partial(_through, connect, feature)
            tasks.append(Task(f"{protocol}: {name}", run, prepare, writes=True))
    return tasks
