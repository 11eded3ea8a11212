"""The checks of requests that need no keyspace, in etcd's order, and the quota cost of requests."""

import pytest

from miniraft.errors import EtcdError
from miniraft.member import validation
from miniraft.pb import rpc_pb2 as rpc
from tests.storage.keyspace.helpers import delete_operation, put_operation, range_operation, txn_operation


def refusal(check, *arguments):
    """Returns the message a check raises, or None."""
    try:
        check(*arguments)
    except EtcdError as error:
        return error.message.removeprefix("etcdserver: ")
    return None


def txn_refusal(success=(), failure=(), compare=(), limit=128):
    request = rpc.TxnRequest(success=success, failure=failure, compare=compare)
    return refusal(validation.check_txn, request, limit)


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        ({}, "key is not provided"),
        ({"sort_order": 9}, "key is not provided"),
        ({"key": b"k", "sort_order": 3}, "invalid sort option"),
        ({"key": b"k", "sort_target": 5}, "invalid sort option"),
        ({"key": b"k", "sort_target": -1}, "invalid sort option"),
        ({"key": b"k", "sort_order": 2, "sort_target": 4}, None),
    ],
)
def test_range(request_, expected):
    request = rpc.RangeRequest(**request_)
    assert refusal(validation.check_range, request) == expected
    assert txn_refusal([rpc.RequestOp(request_range=request)]) == expected


BOTH_IGNORED = {"key": b"k", "ignore_value": True, "ignore_lease": True}


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        ({}, "key is not provided"),
        ({"ignore_value": True, "value": b"v"}, "key is not provided"),
        ({"key": b"k", "ignore_value": True, "value": b"v"}, "value is provided"),
        ({**BOTH_IGNORED, "value": b"v", "lease": 1}, "value is provided"),
        ({"key": b"k", "ignore_lease": True, "lease": 1}, "lease is provided"),
        ({"key": b"k", "ignore_lease": True, "lease": -1}, "lease is provided"),
        (BOTH_IGNORED, None),
        ({"key": b"k", "value": b"v", "lease": 1}, None),
    ],
)
def test_put(request_, expected):
    request = rpc.PutRequest(**request_)
    assert refusal(validation.check_put, request) == expected
    assert txn_refusal(failure=[rpc.RequestOp(request_put=request)]) == expected


def test_delete_range():
    assert refusal(validation.check_delete_range, rpc.DeleteRangeRequest()) == "key is not provided"
    assert refusal(validation.check_delete_range, rpc.DeleteRangeRequest(key=b"k", range_end=b"a")) is None
    assert txn_refusal([delete_operation(b"")]) == "key is not provided"


def test_each_error_is_a_new_object():
    errors = []
    for _ in range(2):
        with pytest.raises(EtcdError) as caught:
            validation.check_put(rpc.PutRequest())
        errors.append(caught.value)
    assert errors[0] is not errors[1]


@pytest.mark.parametrize("list_name", ["success", "failure", "compare"])
def test_each_list_is_bounded(list_name):
    item = rpc.Compare(key=b"k") if list_name == "compare" else range_operation(b"k")
    assert txn_refusal(**{list_name: [item] * 4}, limit=4) is None
    assert txn_refusal(**{list_name: [item] * 5}, limit=4) == "too many operations in txn request"


def test_the_limit_of_a_nested_txn_is_reduced_by_the_longest_outer_list():
    inner = txn_operation(failure=[range_operation(b"k")] * 2)
    assert txn_refusal([inner], [range_operation(b"k")] * 2, limit=4) is None
    assert txn_refusal([inner], [range_operation(b"k")] * 3, limit=4) == "too many operations in txn request"
    assert txn_refusal([txn_operation()], limit=1) is None


def test_the_total_of_all_nested_txns_is_bounded():
    gets = [range_operation(b"k")] * 63
    full = [txn_operation(success=gets, failure=[*gets, gets[0]])] * 64  # with 128 operations each
    assert txn_refusal(full, full, limit=128) is None
    one_more = [rpc.Compare(key=b"k")]
    assert txn_refusal(full, full, compare=one_more, limit=128) == "too many operations in txn request"


def test_order_of_checks_in_a_txn():
    no_key, empty = put_operation(b""), rpc.RequestOp()
    twice = [put_operation(b"k"), put_operation(b"k")]
    assert txn_refusal([empty], compare=[rpc.Compare()]) == "key is not provided"
    assert txn_refusal([empty, no_key]) == "key not found"
    assert txn_refusal([no_key, empty]) == "key is not provided"
    assert txn_refusal(twice, [empty]) == "key not found"
    assert txn_refusal(twice) == txn_refusal((), twice) == "duplicate key given in txn request"


PUT_K = put_operation(b"k")
THREE_OVERLAPPING_DELETES = [
    delete_operation(b"b", b"d"),
    delete_operation(b"a", b"z"),
    delete_operation(b"c", b"e"),
]


@pytest.mark.parametrize(
    ("operations", "is_refused"),
    [
        ([PUT_K, PUT_K], True),
        ([PUT_K, put_operation(b"l")], False),
        ([PUT_K, delete_operation(b"k")], True),
        ([delete_operation(b"k"), PUT_K], True),
        ([delete_operation(b"a", b"k"), PUT_K], False),
        ([delete_operation(b"a", b"k\0"), PUT_K], True),
        ([delete_operation(b"l", b"z"), delete_operation(b"a", b"c"), PUT_K], False),
        ([delete_operation(b"l", b"z"), delete_operation(b"a", b"l"), PUT_K], True),
        ([*THREE_OVERLAPPING_DELETES, PUT_K], True),
        ([*THREE_OVERLAPPING_DELETES, put_operation(b"z")], False),
        ([delete_operation(b"k", b"a"), PUT_K], False),
        ([delete_operation(b"k", b"\0"), PUT_K], False),  # etcd misses this overlap
        ([delete_operation(b"a", b"z"), delete_operation(b"b", b"y")], False),
        ([range_operation(b"k"), PUT_K, range_operation(b"k")], False),
        ([txn_operation(success=[PUT_K], failure=[PUT_K])], False),
        ([txn_operation(success=[PUT_K, PUT_K])], True),
        ([txn_operation(failure=[PUT_K, delete_operation(b"k")])], True),
        ([txn_operation(success=[PUT_K]), txn_operation(failure=[PUT_K])], True),
        ([txn_operation(success=[PUT_K]), PUT_K], True),
        ([txn_operation(failure=[delete_operation(b"k")]), PUT_K], True),
        ([txn_operation(failure=[PUT_K]), delete_operation(b"k")], True),
        ([txn_operation(success=[delete_operation(b"k")], failure=[PUT_K])], False),
        # For sibling transactions the order matters.
        ([txn_operation(success=[delete_operation(b"k")]), txn_operation(success=[PUT_K])], True),
        ([txn_operation(success=[PUT_K]), txn_operation(success=[delete_operation(b"k")])], False),
        ([txn_operation(success=[txn_operation(failure=[PUT_K])]), PUT_K], True),
    ],
)
def test_overlaps(operations, is_refused):
    expected = "duplicate key given in txn request" if is_refused else None
    assert txn_refusal(operations) == expected
    assert txn_refusal(failure=operations) == expected
    assert txn_refusal([txn_operation(success=operations)]) == expected


FROM_A = delete_operation(b"a", b"\0")


@pytest.mark.parametrize("kept", ["ignore_value", "ignore_lease"])
def test_a_put_cannot_keep_what_its_transaction_has_deleted(kept):
    keep = put_operation(b"k", **{kept: True})
    for operations in (
        [FROM_A, keep],
        [FROM_A, txn_operation(failure=[keep])],
        [txn_operation(failure=[FROM_A]), keep],
        [txn_operation(success=[FROM_A, keep])],
    ):
        assert txn_refusal(operations) == txn_refusal((), operations) == "duplicate key given in txn request"
    assert txn_refusal([delete_operation(b"l", b"\0"), keep]) is None
    assert txn_refusal([txn_operation(success=[FROM_A], failure=[keep])]) is None


@pytest.mark.parametrize(
    ("fields", "mistake"),
    [
        ({"target": 5}, "the unknown target 5: give VERSION or CREATE or MOD or VALUE or LEASE"),
        ({"result": 4}, "the unknown result 4: give EQUAL or GREATER or LESS or NOT_EQUAL"),
        ({"value": b"v"}, "the target VERSION and the operand value: give the target VALUE or the operand"),
        ({"value": b""}, "the operand value"),
        ({"lease": 0}, "the operand lease"),
        ({"mod_revision": 7}, "give the target MOD"),
        ({"target": "VALUE", "version": 0}, "the target VALUE and the operand version"),
    ],
)
def test_a_malformed_comparison_is_refused(fields, mistake):
    compare = [rpc.Compare(key=b"k", **fields)]
    assert mistake in txn_refusal([PUT_K], compare=compare)
    assert mistake in txn_refusal(failure=[rpc.RequestOp(request_txn={"compare": compare})])


@pytest.mark.parametrize("fields", [{"target": "MOD"}, {"target": "VALUE"}, {"create_revision": 0}])
def test_a_comparison_that_can_mean_only_one_thing_is_accepted(fields):
    assert txn_refusal([PUT_K], compare=[rpc.Compare(key=b"k", **fields)]) is None


@pytest.mark.parametrize("target", ["VERSION", "CREATE", "MOD"])
def test_the_text_0_with_which_libraries_ask_for_a_missing_key_is_accepted(target):
    def refusal(text):
        return txn_refusal([PUT_K], compare=[rpc.Compare(key=b"k", target=target, value=text)])

    assert refusal(b"0") is None
    assert "the operand value" in refusal(b"1")


def test_success_and_failure_branches_may_overlap():
    assert txn_refusal([PUT_K], [PUT_K]) is None
    assert txn_refusal([PUT_K], [delete_operation(b"k")]) is None
    assert txn_refusal(compare=[rpc.Compare(key=b"k")] * 2) is None


def test_one_overlap_among_many_deletes_and_puts_is_found():
    operations = [delete_operation(b"d%05d" % number) for number in range(8000)]
    operations += [put_operation(b"p%05d" % number) for number in range(8000)]
    assert txn_refusal(operations, limit=20000) is None
    assert txn_refusal([*operations, delete_operation(b"p07000")], limit=20000) is not None


def test_read_only_and_serializable():
    read, local = range_operation(b"k"), range_operation(b"k", serializable=True)
    for success, failure, read_only, serializable in (
        ([], [], True, False),
        ([read], [local], True, False),
        ([local], [local], True, True),
        ([local], [PUT_K], False, False),
        ([delete_operation(b"k")], [], False, False),
        ([txn_operation(success=[local])], [], False, False),
    ):
        request = rpc.TxnRequest(success=success, failure=failure)
        assert validation.check_txn(request, 128) is not read_only
        assert validation.is_serializable(request) is serializable


def test_costs():
    assert validation.put_cost(rpc.PutRequest(key=b"key", value=b"value")) == 264
    nested = txn_operation(success=[put_operation(b"a"), put_operation(b"b")], failure=[put_operation(b"cc")])
    request = rpc.TxnRequest(success=[put_operation(b"k", b"v")], failure=[nested, delete_operation(b"x")])
    assert validation.txn_cost(request) == 2 * 257
    assert validation.txn_cost(rpc.TxnRequest(success=[delete_operation(b"x"), range_operation(b"y")])) == 0
