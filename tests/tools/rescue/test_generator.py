"""A few seeds of `generator.py`."""

import pytest

from tests.tools.rescue.generator import run_cluster

pytestmark = [pytest.mark.slow, pytest.mark.programs]


@pytest.mark.parametrize(("system", "seeds"), [("3.5", range(4, 12)), ("miniraft", range(40, 45))])
def test_what_is_called_complete_is_and_all_that_differs_is_reported(system, seeds):
    totals = run_cluster(system, [*seeds], compare=False)
    assert not totals.pop("failed", 0)
    assert sum(count for (*_, name), count in totals.items() if name == "seeds") == len(seeds)
    assert any(name == "complete" for *_, name in totals)
