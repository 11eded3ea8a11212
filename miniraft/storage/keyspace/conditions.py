"""Evaluates one condition of a transaction, from the index if possible."""

from __future__ import annotations

import operator
from functools import lru_cache
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import Compare
from miniraft.storage.keyspace.encoding import decode_pairs
from miniraft.storage.keyspace.key_index import CREATE, MOD, VERSION, column, numbers_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from miniraft.storage.keyspace.key_index import Column, Entry

    Condition = Callable[[Compare, Entry | None], bool | None]

# Constants, because accessing an attribute of a message class takes longer than the comparison.
_MOD, _CREATE, _VERSION = Compare.MOD, Compare.CREATE, Compare.VERSION
_COMPARISONS: Final[dict[int, Callable[[Any, Any], bool]]] = {
    Compare.EQUAL: operator.eq,
    Compare.NOT_EQUAL: operator.ne,
    Compare.GREATER: operator.gt,
    Compare.LESS: operator.lt,
}
# For each target, the field of a KeyValue, and of the operand in a Compare
_FIELDS: Final[dict[int, str]] = {
    _MOD: "mod_revision",
    _CREATE: "create_revision",
    _VERSION: "version",
    Compare.VALUE: "value",
    Compare.LEASE: "lease",
}
_COLUMNS: Final[dict[int, Column]] = {_MOD: MOD, _CREATE: CREATE, _VERSION: VERSION}
_POSITIONS: Final[dict[int, int]] = {_MOD: 0, _CREATE: 1, _VERSION: 2}  # in the result of `numbers_of`
_MISSING: Final = (0, 0, 0)  # the numbers of a key that does not exist


def prepare_condition(compare: Compare) -> Condition:
    """Returns the function that evaluates all conditions with this target and this comparison.

    It takes the condition and the key's index entry, None for a missing key. It returns whether the condition
    holds, or None if that depends on something that only the pair has.
    """
    return _condition(compare.target, compare.result)


@lru_cache(maxsize=64)
def _condition(target: int, result: int) -> Condition:
    if target not in _POSITIONS:
        return lambda compare, entry: holds_for_missing(compare) if entry is None else None
    position = _POSITIONS[target]
    comparison = _COMPARISONS.get(result, _unknown)
    operand_of = operator.attrgetter(_FIELDS[target])

    def holds(compare: Compare, entry: Entry | None) -> bool | None:
        numbers = _MISSING if entry is None else numbers_of(entry)
        return None if numbers is None else comparison(numbers[position], operand_of(compare))

    return holds


def is_in_index(compare: Compare) -> bool:
    """Returns whether complete index entries are enough to evaluate the condition."""
    return compare.target in _COLUMNS


def holds_for_entries(compare: Compare, entries: Sequence[Entry]) -> bool:
    """Returns whether a condition that `is_in_index` holds for all of some complete entries."""
    return _all_compare(compare, column(entries, _COLUMNS[compare.target]))


def holds_for_pairs(compare: Compare, pairs: Sequence[bytes]) -> bool:
    """Like `holds_for_pair`, for all of many pairs."""
    field = _FIELDS.get(compare.target)
    if field is None:
        return _compares(compare.result, 0, 0)
    return _all_compare(compare, map(operator.attrgetter(field), decode_pairs(pairs)))


def _all_compare(compare: Compare, actual: Iterable[Any]) -> bool:
    comparison = _COMPARISONS.get(compare.result, _unknown)
    return all(map(comparison, actual, repeat(getattr(compare, _FIELDS[compare.target]))))


def holds_for_missing(compare: Compare) -> bool:
    """Returns whether the condition holds for a missing key.

    All its numbers are 0, and no comparison with its value is true.
    """
    return compare.target != Compare.VALUE and holds_for_pair(compare, b"")


def holds_for_pair(compare: Compare, data: bytes) -> bool:
    """Returns whether the condition holds for a serialized pair.

    If the operand was given for another target than that of the Compare, it counts as 0 or empty.
    """
    field = _FIELDS.get(compare.target)
    if field is None:
        return _compares(compare.result, 0, 0)
    return _compares(compare.result, getattr(KeyValue.FromString(data), field), getattr(compare, field))


def _compares(result: int, actual: Any, operand: Any) -> bool:
    return _COMPARISONS.get(result, _unknown)(actual, operand)


def _unknown(_actual: Any, _operand: Any) -> bool:
    return True  # as in etcd
