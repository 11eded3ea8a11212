"""Evaluates the conditions of a transaction and selects its branch.

All conditions, including those of nested transactions, are evaluated before the transaction writes anything.
(Loops over repeated fields use a slice, `[:]`, because that is faster.)
"""

from __future__ import annotations

import operator
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import Compare

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.pb.rpc_pb2 import TxnRequest
    from miniraft.storage.steps import Steps

# Constants, because accessing an attribute of a message class takes longer than the comparison.
_MOD, _CREATE, _VERSION = Compare.MOD, Compare.CREATE, Compare.VERSION
_COMPARISONS: Final[dict[int, Callable[[Any, Any], Any]]] = {
    Compare.EQUAL: operator.eq,
    Compare.NOT_EQUAL: operator.ne,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
}

# One operation: the name of the field that is set in the RequestOp, and its message. For `request_txn`, the
# Branch of the nested transaction replaces the message. The name is None if no field is set, which validation
# refuses.
Operation: TypeAlias = tuple[str | None, Any]


class Branch(NamedTuple):
    """The branch of a transaction to execute."""

    succeeded: bool
    operations: list[Operation]


def choose_branch(request: TxnRequest, all_hold: Callable[[list[Compare]], Steps[bool]]) -> Steps[Branch]:
    """Evaluates the conditions and returns the selected branch, including those of nested transactions."""
    succeeded = yield from all_hold(request.compare[:])
    operations: list[Operation] = []
    for union in request.success[:] if succeeded else request.failure[:]:
        kind = union.WhichOneof("request")
        message: Any = getattr(union, kind) if kind else None
        if kind == "request_txn":
            message = yield from choose_branch(message, all_hold)
        operations.append((kind, message))
    return Branch(succeeded, operations)


def reads_pair(compare: Compare) -> bool:
    """Returns whether the condition refers to a field that the index does not have."""
    return compare.target not in (_MOD, _CREATE, _VERSION)


def holds_for_missing(compare: Compare) -> bool:
    """Returns whether the condition holds for a missing key.

    All its numbers are 0, and no comparison with its value is true.
    """
    return compare.target != Compare.VALUE and holds_for_pair(compare, b"")


def holds_for_numbers(compare: Compare, numbers: tuple[int, int, int]) -> bool | None:
    """Returns whether the condition holds for a pair with these (mod revision, create revision, version).

    Returns None if the condition refers to another field.
    """
    target = compare.target
    if target == _MOD:
        return _compares(compare.result, numbers[0], compare.mod_revision)
    if target == _CREATE:
        return _compares(compare.result, numbers[1], compare.create_revision)
    if target == _VERSION:
        return _compares(compare.result, numbers[2], compare.version)
    return None


def holds_for_pair(compare: Compare, data: bytes) -> bool:
    """Returns whether the condition holds for a serialized pair.

    If the operand was given for another target than that of the Compare, it counts as 0 or empty.
    """
    pair = KeyValue.FromString(data)
    if compare.target == Compare.VALUE:
        return _compares(compare.result, pair.value, compare.value)
    if compare.target == Compare.LEASE:
        return _compares(compare.result, pair.lease, compare.lease)
    numbers = pair.mod_revision, pair.create_revision, pair.version
    holds = holds_for_numbers(compare, numbers)
    return _compares(compare.result, 0, 0) if holds is None else holds  # unknown target


def _compares(result: int, actual: Any, operand: Any) -> bool:
    compare = _COMPARISONS.get(result)
    return compare is None or bool(compare(actual, operand))  # like etcd, an unknown comparison is true
