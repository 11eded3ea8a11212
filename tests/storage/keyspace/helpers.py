"""Shorthands for building requests and decoding results."""

from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.steps import run
from tests.support.dict_store import DictStore


def new_keyspace(*lease_ids):
    """Returns an empty keyspace with these leases."""
    keyspace = Keyspace(DictStore())
    for lease_id in lease_ids:
        keyspace.leases.grant(lease_id, 60)
    return keyspace


def keys_by_lease(keyspace):
    return {lease.id: set(lease.keys) for lease in keyspace.leases}


def put(keyspace, key, value=b"", **options):
    return keyspace.put(rpc.PutRequest(key=key, value=value, **options))


def delete(keyspace, key, range_end=b"", **options):
    request = rpc.DeleteRangeRequest(key=key, range_end=range_end, **options)
    return run(keyspace.delete_range_in_steps(request))


def delete_keys(keyspace, keys):
    return run(keyspace.delete_keys_in_steps(keys))


def txn(keyspace, compare=(), success=(), failure=()):
    request = rpc.TxnRequest(compare=compare, success=success, failure=failure)
    return run(keyspace.txn_in_steps(request))


def read(keyspace, key=b"\0", range_end=b"\0", **options):
    return keyspace.range(rpc.RangeRequest(key=key, range_end=range_end, **options))


def get(keyspace, key, revision=0):
    """Returns the key's pair, or None."""
    pairs = decoded(read(keyspace, key, b"", revision=revision).kvs)
    return pairs[0] if pairs else None


def compact(keyspace, revision, finish=True):
    keyspace.compact(rpc.CompactionRequest(revision=revision))
    while finish and keyspace.compact_step(1000):
        pass


def decoded(pairs):
    return [KeyValue.FromString(pair) for pair in pairs]


def keys(result):
    return [pair.key for pair in decoded(result.kvs)]


def values(result):
    return [pair.value for pair in decoded(result.kvs)]


def put_operation(key, value=b"", **options):
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, **options))


def range_operation(key, range_end=b"", **options):
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=key, range_end=range_end, **options))


def delete_operation(key, range_end=b"", **options):
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, range_end=range_end, **options))


def txn_operation(**lists):
    return rpc.RequestOp(request_txn=rpc.TxnRequest(**lists))
