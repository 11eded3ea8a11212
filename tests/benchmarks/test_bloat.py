"""The search for bloat generates workloads of all kinds, and a few small ones leave no more than in etcd."""

import pytest

from benchmarks.bloat.__main__ import report
from benchmarks.bloat.aging import age
from benchmarks.bloat.workloads import NAMED, Mix, Writer, generate
from benchmarks.clusters import make_certificate
from benchmarks.environment import systems
from tests.support.real_etcd import real_binary

SLACK_BYTES = 1 << 20  # what a compaction may add to a small file


def test_a_seed_decides_the_requests():
    first, second = (Writer(generate(3, 0.1)) for _ in range(2))
    assert [first.next_round() for _ in range(2)] == [second.next_round() for _ in range(2)]


def test_a_hundred_workloads_are_of_all_kinds():
    texts = " ".join(generate(seed, 20).text for seed in range(100))
    kinds = [kind.replace("_", " ") for kind in Mix._fields]
    assert [
        word for word in (*kinds, "hot", "kept", "random", "objects", "repetitive") if word not in texts
    ] == []


@pytest.mark.programs
def test_aged_databases_are_no_larger_than_etcds(tmp_path):
    makers = systems(real_binary("etcd"), make_certificate(tmp_path), size=1, flags=["--unsafe-no-fsync"])
    pods = NAMED["kubernetes"]._replace(keys=1500, rounds=5)
    results = [age(workload, makers) for workload in (pods, generate(8, 4), generate(12, 4))]
    shown = report(results, 3)
    for result in results:
        assert result.ours.peak <= result.etcd.peak + SLACK_BYTES, shown
        assert result.ours.defragmented <= result.etcd.defragmented, shown
        assert result.ours.in_use == pytest.approx(result.ours.defragmented, rel=0.1), shown
    assert results[0].peak_ratio > 1.3, shown
    assert "1,500 keys, objects" in shown
