"""An in-process keyspace that answers requests like a server."""

from miniraft.errors import EtcdError
from miniraft.member import validation
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.keyspace.plain_puts import plain_put
from miniraft.storage.keyspace.results import DeleteRangeResult, PutResult, RangeResult
from miniraft.storage.steps import run
from tests.support.auth_client import Failure
from tests.support.dict_store import DictStore

MAX_TXN_OPERATIONS = 8  # small, so that requests reach it


class KeyspaceEndpoint:
    """Validation and keyspace, called directly. Compaction advances a step with each request."""

    def __init__(self, store=None):
        self.keyspace = Keyspace(store or DictStore())

    def call(self, request, protocol=None):
        """Returns the response message, or a Failure; `protocol` is ignored."""
        self.keyspace.compact_step(2)
        try:
            return self._call(request)
        except EtcdError as error:
            return Failure(int(error.code), error.message)

    def _call(self, request):
        keyspace = self.keyspace
        match type(request):
            case rpc.RangeRequest:
                validation.check_range(request)
                return range_response(keyspace.range(request))
            case rpc.PutRequest:
                validation.check_put(request)
                plain = plain_put(request.SerializeToString())
                return put_response(keyspace.put(request) if plain is None else keyspace.put_plain(plain))
            case rpc.DeleteRangeRequest:
                validation.check_delete_range(request)
                return delete_range_response(run(keyspace.delete_range_in_steps(request)))
            case rpc.TxnRequest:
                if validation.check_txn(request, MAX_TXN_OPERATIONS):
                    return txn_response(run(keyspace.txn_in_steps(request)))
                return txn_response(keyspace.read_only_txn(request))
            case rpc.CompactionRequest:
                return rpc.CompactionResponse(header=header(keyspace.compact(request).revision))
        raise TypeError(type(request))

    def hash_kv(self, revision):
        try:
            return self.keyspace.hash_kv(revision)[:2]
        except EtcdError as error:
            return Failure(int(error.code), error.message)

    def grant_lease(self, lease):
        if not self.keyspace.leases.exists(lease):
            self.keyspace.leases.grant(lease, 60)


def header(revision):
    return rpc.ResponseHeader(revision=revision)


def range_response(result):
    return rpc.RangeResponse(
        header=header(result.revision),
        kvs=[KeyValue.FromString(pair) for pair in result.kvs],
        more=result.more,
        count=result.count,
    )


def put_response(result):
    previous = None if result.previous is None else KeyValue.FromString(result.previous)
    return rpc.PutResponse(header=header(result.revision), prev_kv=previous)


def delete_range_response(result):
    return rpc.DeleteRangeResponse(
        header=header(result.revision),
        deleted=result.deleted,
        prev_kvs=[KeyValue.FromString(pair) for pair in result.previous],
    )


def txn_response(result):
    response = rpc.TxnResponse(header=header(result.revision), succeeded=result.succeeded)
    for part in result.responses:
        operation = response.responses.add()
        if isinstance(part, RangeResult):
            operation.response_range.CopyFrom(range_response(part))
        elif isinstance(part, PutResult):
            operation.response_put.CopyFrom(put_response(part))
        elif isinstance(part, DeleteRangeResult):
            operation.response_delete_range.CopyFrom(delete_range_response(part))
        else:
            operation.response_txn.CopyFrom(txn_response(part))
    return response
