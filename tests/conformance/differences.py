"""Intended differences between etcd 3.5, which the tests run, and miniraft, which follows etcd 3.7.

Each is either normalized before comparing, or avoided by not sending the request.
"""

from typing import NamedTuple

from miniraft import errors
from miniraft.pb import rpc_pb2 as rpc


class Difference(NamedTuple):
    what: str
    reason: str
    handling: str


KNOWN_DIFFERENCES = (
    Difference(
        "an unknown sort order or target is accepted",
        "3.6 made it the error `invalid sort option`; 3.5 panics on an unknown target",
        "not sent; tested against validation alone",
    ),
    Difference(
        "a txn whose branch has several errors reports a different one",
        "3.5 checks all puts, then all ranges; from 3.6 operations are checked in order",
        "either of the errors passes, both servers still have to refuse",
    ),
    Difference(
        "a txn that deletes from a key on (range_end \\0) and puts a later key, compacted at exactly its "
        "revision, crashes the server at the next read of that key",
        "the overlap goes unnoticed, and the compaction treats the tombstone as the key's last change",
        "not sent in one txn; tested without compaction against a server of its own",
    ),
    Difference(
        "a watch that a compaction ended keeps its id, and its stream answers no progress, until the "
        "client cancels it anyway",
        "etcd fails to remove the watch; miniraft removes it",
        "the tests' client cancels such a watch at once, as etcd's own does, and expects no answer",
    ),
    Difference(
        "a login as a user without a password who has just been deleted is refused as if the user existed",
        "etcd's password check still finds the user",
        "ours must refuse it like any unknown user",
    ),
    Difference(
        "JSON with an unknown enum name, or with text after the request, is accepted",
        "etcd's gateway ignores unknown input, so a misspelt order or comparison changes its meaning",
        "ours refuses it; test_json_input.py checks that",
    ),
    Difference(
        "JSON with a duplicate field is refused",
        "the JSON library used here silently keeps the second",
        "ours accepts it; test_json_input.py checks that",
    ),
    Difference(
        "a stream's request that is not JSON is not answered",
        "etcd's gateway stops reading requests there, and leaves the stream open",
        "ours answers with an error; not compared",
    ),
)

_APPLY_ERRORS = {
    (int(error.code), error.message)
    for error in (errors.KeyNotFound, errors.LeaseNotFound, errors.Compacted, errors.FutureRevision)
}


def differ_only_in_error_order(request, one, other):
    """Whether two errors for a txn differ only in which failing operation they report."""
    return isinstance(request, rpc.TxnRequest) and {one, other} <= _APPLY_ERRORS


def deletes_from_key_and_puts(request):
    """Whether a txn holds both a delete without upper bound and a put, anywhere in it."""
    return isinstance(request, rpc.TxnRequest) and {"delete", "put"} <= set(_kinds(request))


def _kinds(txn):
    for operation in [*txn.success, *txn.failure]:
        if operation.HasField("request_put"):
            yield "put"
        elif operation.HasField("request_delete_range"):
            if operation.request_delete_range.range_end == b"\0":
                yield "delete"
        elif operation.HasField("request_txn"):
            yield from _kinds(operation.request_txn)
