"""`make test` fits into the memory of a small machine or container."""

import os

import pytest

from tests.gate.workers import worker_count


@pytest.mark.parametrize(
    ("machine_mib", "limit", "count"),
    [(16384, "max", 4), (16384, 2 << 30, 2), (1900, "max", 2), (512, "max", 1)],
)
def test_the_smaller_of_the_two_counts(tmp_path, monkeypatch, machine_mib, limit, count):
    (tmp_path / "limit").write_text(f"{limit}\n")
    with monkeypatch.context() as patches:
        patches.setattr(os, "sysconf", {"SC_PHYS_PAGES": machine_mib * 256, "SC_PAGE_SIZE": 4096}.get)
        assert worker_count([tmp_path / "missing", tmp_path / "limit"]) == count
