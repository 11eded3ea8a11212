"""`make test` fits into the memory of a small machine or container."""

import os

import pytest

from tests.gate.workers import worker_count


@pytest.mark.parametrize(
    ("cpus", "machine_mib", "limit", "count"),
    [
        (8, 16384, "max", 4),
        (2, 16384, "max", 2),
        (8, 16384, 2 << 30, 2),
        (8, 1900, "max", 2),
        (8, 512, "max", 1),
    ],
)
def test_the_smallest_limit_counts(tmp_path, monkeypatch, cpus, machine_mib, limit, count):
    (tmp_path / "limit").write_text(f"{limit}\n")
    with monkeypatch.context() as patches:
        patches.setattr(os, "sysconf", {"SC_PHYS_PAGES": machine_mib * 256, "SC_PAGE_SIZE": 4096}.get)
        patches.setattr(os, "cpu_count", lambda: cpus)
        assert worker_count([tmp_path / "missing", tmp_path / "limit"]) == count
