"""A recorded seed changes the order of a search, and never its result."""

import pytest

from tests.support import seeds

OTHER_TEST = "  4 another test\n"


@pytest.fixture
def record(tmp_path, monkeypatch, request):
    monkeypatch.delenv("MINIRAFT_RECORD_SEEDS", raising=False)
    monkeypatch.setattr(seeds, "RECORD", tmp_path / "seeds.txt")
    seeds.RECORD.write_text(f"{OTHER_TEST}  3 {request.node.nodeid}\n")
    return seeds.RECORD


def search(wanted):
    tried = []
    return seeds.any_seed(lambda seed: tried.append(seed) or seed == wanted, range(1, 5)), tried


def test_the_recorded_seed_is_tried_first_and_then_all_others(record):
    assert search(2) == (True, [3, 1, 2])
    assert search(3) == (True, [3])
    assert search(9) == (False, [3, 1, 2, 4])


def test_a_new_seed_is_recorded_on_request(record, monkeypatch):
    monkeypatch.setenv("MINIRAFT_RECORD_SEEDS", "1")
    search(2)
    assert search(2) == (True, [2])
    assert OTHER_TEST in record.read_text()
