"""A few seeds of `histories.py`."""

import pytest

from tests.tools.open.histories import run_history

REAL = pytest.mark.programs


@pytest.mark.slow
@pytest.mark.parametrize(
    ("system", "seed"),
    [
        *(("miniraft", seed) for seed in (0, 5)),
        *(pytest.param("3.5", seed, marks=REAL) for seed in (0, 5)),
        pytest.param("3.4", 2, marks=REAL),
    ],
)
def test_the_opened_past_is_what_a_watcher_recorded(tmp_path, system, seed):
    _, counts = run_history(tmp_path, system, seed)
    assert counts["revisions"] > 10
    assert counts["refused"] > 10
