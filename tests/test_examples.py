"""What `conftest.py` changes in Hypothesis, through names that a new version may drop."""

import importlib

from hypothesis import given, settings
from hypothesis import strategies as st


def examples():
    drawn = []

    @settings(derandomize=True)  # also with --hypothesis-seed
    @given(st.lists(st.integers(), min_size=5))
    def draw(numbers):
        drawn.append(numbers)

    draw()
    return drawn


def test_examples_do_not_depend_on_the_imported_modules(tmp_path, monkeypatch):
    before = examples()
    (tmp_path / "many_numbers.py").write_text(f"NUMBERS = {list(range(777_000, 777_500))}")
    monkeypatch.syspath_prepend(tmp_path)
    importlib.import_module("many_numbers")
    assert examples() == before
