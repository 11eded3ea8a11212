"""The keys, sizes and requests of kube-apiserver 1.34, as recorded between it and etcd."""

from __future__ import annotations

from miniraft.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
)

TXN, RANGE, COMPACT = "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Compact"
GRANT, REVOKE = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Lease/LeaseRevoke"
WATCH = "/etcdserverpb.Watch/Watch"

# A resource is named by the prefix of its keys. LEASES are Lease objects, not etcd's leases.
LEASES, NODES, PODS = b"/registry/leases/", b"/registry/minions/", b"/registry/pods/"
EVENTS = b"/registry/events/"  # has no watch cache, so the API servers do not watch it
COMPACTOR = b"compact_rev_key"
BUSY = (LEASES, NODES, PODS)
CACHED = (*BUSY, *(b"/registry/unchanging-%02d/" % number for number in range(53)))  # each has a watch

LEASE_BYTES, NODE_BYTES, EVENT_BYTES = 474, 4917, 671
# A pod with one container, two probes and five variables, with its managed fields.
NEW_POD_BYTES, BOUND_POD_BYTES, STARTING_POD_BYTES, POD_BYTES, ENDING_POD_BYTES = 2903, 2953, 4193, 4152, 4164
NAMESPACES = 50

PROGRESS = WatchRequest(progress_request=WatchProgressRequest())


def lease_key(node: int) -> bytes:
    """Returns the key of a node's Lease object."""
    return b"%bkube-node-lease/node-%05d" % (LEASES, node)


def node_key(node: int) -> bytes:
    """Returns the key of a node."""
    return b"%bnode-%05d" % (NODES, node)


def pod_key(pod: int) -> bytes:
    """Returns the key of a pod."""
    return PODS + _pod_name(pod)


def event_key(pod: int, number: int) -> bytes:
    """Returns the key of one of a pod's events."""
    return b"%b%b.18a5c3e2f1b0d4c%x" % (EVENTS, _pod_name(pod), number)


def namespace(number: int) -> bytes:
    """Returns a namespace's part of a key."""
    return b"team-%02d/" % (number % NAMESPACES)


def _pod_name(pod: int) -> bytes:
    """Returns a pod's unique namespace/name. The names are scattered over the keyspace like real ones."""
    digits = b"%015x" % (pod * 0x9E3779B97F4A7C1 % 16**15)
    return b"%bweb-%b-%b" % (namespace(pod), digits[:10], digits[10:])


def create(key: bytes, value: bytes, lease: int) -> TxnRequest:
    """Returns a transaction that puts an object unless it exists."""
    return TxnRequest(compare=[_unchanged(key, 0)], success=[put(key, value, lease)])


def update(key: bytes, revision: int, value: bytes, lease: int) -> TxnRequest:
    """Returns a transaction that puts an object if it is still at `revision`, and else gets it."""
    return _or_get(_unchanged(key, revision), put(key, value, lease))


def delete(key: bytes, revision: int) -> TxnRequest:
    """Returns a transaction that deletes an object if it is still at `revision`, and else gets it."""
    return _or_get(_unchanged(key, revision), RequestOp(request_delete_range=DeleteRangeRequest(key=key)))


def claim_compaction(version: int, value: bytes) -> TxnRequest:
    """Returns the transaction by which an API server claims the next compaction.

    It puts the compactor's key if that still has `version`, and else gets it.
    """
    return _or_get(Compare(target=Compare.VERSION, key=COMPACTOR, version=version), put(COMPACTOR, value, 0))


def put(key: bytes, value: bytes, lease: int) -> RequestOp:
    """Returns a transaction's operation that puts an object."""
    return RequestOp(request_put=PutRequest(key=key, value=value, lease=lease))


def get(key: bytes) -> RangeRequest:
    """Returns the request that gets one object."""
    return RangeRequest(key=key, limit=1)


def page(prefix: bytes, after: bytes, limit: int, revision: int) -> RangeRequest:
    """Returns the request for a page of objects after the key `after`, or from the start if that is empty."""
    key = after + b"\0" if after else prefix
    return RangeRequest(key=key, range_end=_end(prefix), limit=limit, revision=revision)


def count(prefix: bytes) -> RangeRequest:
    """Returns the request that counts the objects under a prefix."""
    return RangeRequest(key=prefix, range_end=_end(prefix), count_only=True)


def watch(resource: bytes, revision: int) -> WatchRequest:
    """Returns the request that watches a resource, or the compactor's key, for changes after a revision."""
    request = WatchCreateRequest(key=resource, start_revision=revision + 1)
    if resource != COMPACTOR:
        request.range_end, request.progress_notify, request.prev_kv = _end(resource), True, True
    return WatchRequest(create_request=request)


def _unchanged(key: bytes, revision: int) -> Compare:
    return Compare(target=Compare.MOD, key=key, mod_revision=revision)


def _or_get(compare: Compare, change: RequestOp) -> TxnRequest:
    otherwise = RequestOp(request_range=RangeRequest(key=compare.key))
    return TxnRequest(compare=[compare], success=[change], failure=[otherwise])


def _end(prefix: bytes) -> bytes:
    return prefix[:-1] + b"0"  # the byte after the slash
