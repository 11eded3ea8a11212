"""Every correctness regression of etcd in this list has a test whose name ends with its issue number."""

import ast
import re
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parent.parent
REGRESSIONS = {
    13766: "data inconsistency after a crash under load",
    14370: "a single member loses an acknowledged write",
    14571: "data differs between members after authentication was enabled",
    14685: "inconsistency after a crash while defragmenting",
    15220: "a watch's progress is reported before its events",
    15271: "a watch goes back in time after a partition",
    16798: "no member can be added while another is down",
    17247: "a watch delivers an event twice",
    17529: "a watch starves",
    17780: "the revision drops after a crash while compacting",
    18089: "a watch misses a delete at the compact revision",
    18667: "a transaction with a compacted read is partly applied",
    19179: "a delete is lost at compaction",
    20221: "a watch from a future revision delivers older events",
    20418: "a linearizable read after a pause misses a write",
    20655: "watches created in quick succession miss events",
    21375: "a read is served with the response of a replaced leader",
    21610: "a learner believes it has been removed",
    21694: "a learner whose URLs are updated is treated as a voter",
}


@pytest.fixture(scope="module")
def named():
    """The numbers in the names of test functions that assert something and are not always skipped."""
    texts = (file.read_text() for file in TESTS.rglob("test_*.py"))
    return {number for text in texts if re.search(r"_\d{5}\(", text) for number in numbers_in(text)}


def numbers_in(source):
    return {
        int(number)
        for node in ast.parse(source).body
        if isinstance(node, ast.FunctionDef) and node.name.startswith("test_") and can_fail(node)
        for number in re.findall(r"_(\d{5})(?=_\d{5}|$)", node.name)
    }


def can_fail(function):
    is_disabled = any(
        re.search(r"mark\.(skip|xfail)\b", ast.unparse(decorator)) for decorator in function.decorator_list
    )
    return not is_disabled and any(isinstance(node, ast.Assert) for node in ast.walk(function))


@pytest.mark.parametrize("number", REGRESSIONS)
def test_regression_has_a_test(named, number):
    assert number in named, f"no test's name ends with _{number}: {REGRESSIONS[number]}"


def test_only_a_test_that_can_fail_counts():
    source = """
# def test_comment_10001(): assert x
def test_docstring(): "etcd#10002"; assert x
def helper_10003(): assert x
def test_empty_10004(): pass
@pytest.mark.skip
def test_skipped_10005(): assert x
def test_real_10006_10007(): assert x
"""
    assert numbers_in(source) == {10006, 10007}
