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
    Difference(
        "a range with a sort target and a limit, but without an order, returns the wrong keys",
        "etcd applies the limit first, and sorts what is left",
        "ours must answer as etcd does for ASCEND",
    ),
    Difference(
        "a comparison with an unknown target or result, or with another target's operand, is evaluated",
        "etcd takes it for true, or compares with 0",
        "ours must refuse it, and evaluate one in an old log like etcd",
    ),
    Difference(
        "an unknown alarm action crashes the server, and a negative revision has the hash of nothing",
        "etcd does not check them",
        "ours refuses the first, and hashes the current revision; test_true_answers.py checks that",
    ),
    Difference(
        "a user who was added with an empty password logs in with it",
        "etcd stores the hash of an empty password",
        "ours refuses the login; test_request_fields.py checks that",
    ),
    Difference(
        "a JSON write with a misspelt field is carried out without that field",
        "etcd's gateway ignores all unknown fields",
        "ours refuses it; test_true_answers.py checks that",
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


def with_explicit_order(request):
    """Returns a copy in which each range without a sort order has the one that this stands for."""
    copy = type(request)()
    copy.CopyFrom(request)
    for part in _parts(copy):
        if isinstance(part, rpc.RangeRequest) and part.sort_target and not part.sort_order:
            part.sort_order = rpc.RangeRequest.ASCEND
    return copy


def has_malformed_comparison(request):
    """Whether a txn has a comparison that does not test what it seems to, anywhere in it."""
    return any(_is_malformed(part) for part in _parts(request) if isinstance(part, rpc.Compare))


def _is_malformed(compare):
    operands = ["version", "create_revision", "mod_revision", "value", "lease"]
    if compare.target >= len(operands) or compare.result > rpc.Compare.NOT_EQUAL:
        return True
    given, expected = compare.WhichOneof("target_union"), operands[compare.target]
    tests_existence = {given, expected} <= set(operands[:3]) and not getattr(compare, given)
    return given not in (None, expected) and not tests_existence


def _parts(request):
    yield request
    if isinstance(request, rpc.TxnRequest):
        yield from request.compare
        for operation in [*request.success, *request.failure]:
            if kind := operation.WhichOneof("request"):
                yield from _parts(getattr(operation, kind))


def _kinds(txn):
    for operation in [*txn.success, *txn.failure]:
        if operation.HasField("request_put"):
            yield "put"
        elif operation.HasField("request_delete_range"):
            if operation.request_delete_range.range_end == b"\0":
                yield "delete"
        elif operation.HasField("request_txn"):
            yield from _kinds(operation.request_txn)
