"""Evaluates one condition of a transaction, from the index if possible.

A malformed condition is refused before it is proposed (`member/validation.py`). The logs of etcd and of
releases up to 0.11.10 may have one all the same, so it is evaluated here as it was there.
"""

from __future__ import annotations

import operator
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import Compare
from miniraft.storage.keyspace.encoding import decode_pairs
from miniraft.storage.keyspace.key_index import CREATE, MOD, VERSION, column, numbers_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from miniraft.storage.keyspace.key_index import Column, Entry

# Constants, because accessing an attribute of a message class takes longer than the comparison.
_MOD = Compare.MOD
_CREATE = Compare.CREATE
_VERSION = Compare.VERSION
_COMPARISONS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    Compare.EQUAL: operator.eq,
    Compare.NOT_EQUAL: operator.ne,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
}
# For each target, the field of a KeyValue, and of the operand in a Compare
OPERAND_FIELDS: Final[dict[int, str]] = {
    _MOD: "mod_revision",
    _CREATE: "create_revision",
    _VERSION: "version",
    Compare.VALUE: "value",
    Compare.LEASE: "lease",
}
_COLUMNS: Final[dict[int, Column]] = {_MOD: MOD, _CREATE: CREATE, _VERSION: VERSION}
_MISSING: Final = (0, 0, 0)  # the numbers of a key that does not exist


def holds_for_entry(compare: Compare, entry: Entry | None) -> bool | None:
    """Returns whether the condition holds for a key with this index entry; `entry` None: the key is missing.

    Returns None if that depends on something that only the pair has.
    """
    numbers = _MISSING if entry is None else numbers_of(entry)
    if numbers is None:
        return None
    target, comparison = compare.target, _COMPARISONS.get(compare.result, _unknown)
    if target == _MOD:
        return comparison(numbers[0], compare.mod_revision)
    if target == _CREATE:
        return comparison(numbers[1], compare.create_revision)
    if target == _VERSION:
        return comparison(numbers[2], compare.version)
    return holds_for_missing(compare) if entry is None else None


def is_in_index(compare: Compare) -> bool:
    """Returns whether complete index entries are enough to evaluate the condition."""
    return compare.target in _COLUMNS


def holds_for_entries(compare: Compare, entries: Sequence[Entry]) -> bool:
    """Returns whether a condition on revisions or version holds for all of these index entries.

    The entries must be complete: they must have these numbers, and not only a key in the store.
    """
    return _all_compare(compare, column(entries, _COLUMNS[compare.target]))


def holds_for_pairs(compare: Compare, pairs: Sequence[bytes]) -> bool:
    """Returns whether the condition holds for all of these serialized pairs."""
    field = OPERAND_FIELDS.get(compare.target)
    if field is None:
        return _compares(compare.result, 0, 0)
    return _all_compare(compare, map(operator.attrgetter(field), decode_pairs(pairs)))


def _all_compare(compare: Compare, actual: Iterable[Any]) -> bool:
    comparison = _COMPARISONS.get(compare.result, _unknown)
    return all(map(comparison, actual, repeat(getattr(compare, OPERAND_FIELDS[compare.target]))))


def holds_for_missing(compare: Compare) -> bool:
    """Returns whether the condition holds for a missing key.

    All its numbers are 0, and no comparison with its value is true.
    """
    return compare.target != Compare.VALUE and holds_for_pair(compare, b"")


def holds_for_pair(compare: Compare, data: bytes) -> bool:
    """Returns whether the condition holds for a serialized pair.

    If the operand was given for another target than that of the Compare, it counts as 0 or empty.
    """
    field = OPERAND_FIELDS.get(compare.target)
    if field is None:
        return _compares(compare.result, 0, 0)
    return _compares(compare.result, getattr(KeyValue.FromString(data), field), getattr(compare, field))


def _compares(result: int, actual: Any, operand: Any) -> bool:
    return _COMPARISONS.get(result, _unknown)(actual, operand)


def _unknown(_actual: Any, _operand: Any) -> bool:
    return True  # as in etcd
