"""One combination of the operations test, and that its verdict catches what it should."""

import pytest

from miniraft.client import Event, KeyValue, UnavailableError
from tests.operations.application import history_problems
from tests.operations.schedule import run
from tests.support.patience import PATIENCE_SECONDS


@pytest.mark.slow
@pytest.mark.programs
@pytest.mark.timeout(8 * PATIENCE_SECONDS)
def test_every_operation_on_one_etcd(tmp_path):
    """With a TTL that a busy machine does not use up."""
    run("early-etcd", 1, "direct", tmp_path, ttl=30, conditions=("distant", "restricted"))


MISTAKES = {  # the version and value of each event, and the writer's outcomes
    "missed or repeated": ([(1, b"a"), (3, b"c")], {}),
    "applied twice": ([(1, b"a"), (2, b"a")], {}),
    "although it raised": ([(1, b"a")], {"a": UnavailableError}),
    "has no event": ([(1, b"a")], {"b": 1}),
}


@pytest.mark.parametrize("complaint", MISTAKES)
def test_the_verdict_names_each_mistake(complaint):
    puts, outcomes = MISTAKES[complaint]
    events = [Event(KeyValue(b"key", value, 1, version, version, 0), False, None) for version, value in puts]
    (found,) = history_problems(events, outcomes)
    assert complaint in found
