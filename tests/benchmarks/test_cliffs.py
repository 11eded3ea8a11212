"""The search for cliffs generates valid requests from all options, and reports what it has measured."""

import re
from contextlib import closing

import pytest

from benchmarks.cliffs.__main__ import main
from benchmarks.cliffs.features import Timing, all_tasks, report
from benchmarks.cliffs.keyspace import FOLDERS, Folder, Revisions
from benchmarks.cliffs.search import fill
from benchmarks.cliffs.sender import Sender
from benchmarks.cliffs.shapes import generate
from benchmarks.cliffs.tasks import Target, measure
from benchmarks.clusters import make_certificate
from benchmarks.environment import started, systems
from benchmarks.loads import LoadError
from benchmarks.results import ETCD, MINIRAFT
from miniraft.pb.rpc_pb2 import RangeRequest
from tests.support.real_etcd import real_binary

REVISIONS = Revisions(100, 200)


def test_a_seed_decides_the_shape():
    assert generate(7, FOLDERS, REVISIONS) == generate(7, FOLDERS, REVISIONS)
    assert len({generate(seed, FOLDERS, REVISIONS).text for seed in range(50)}) > 40


def test_a_hundred_shapes_use_the_options_of_the_api():
    texts = " ".join(generate(seed, FOLDERS, REVISIONS).text for seed in range(1, 101))
    options = {field.name for field in RangeRequest.DESCRIPTOR.fields} - {"key", "range_end"}
    others = {
        "prev_kv",
        "lease",
        "revoke",
        "as a user",
        "follower",
        "else",
        "but not get",
        "then txn(",
        "100000×64",
        " of 500×",
    }
    assert [word for word in options | others if word not in texts] == []


@pytest.mark.slow
def test_every_shape_can_be_repeated_and_an_error_ends_the_search(tmp_path):
    folders = FOLDERS[:2]
    with systems(None, make_certificate(tmp_path))[MINIRAFT]() as cluster:
        cluster.start()
        revisions = fill(cluster, folders)
        with closing(Sender(cluster.ports[0].grpc, 2)) as sender:
            for seed in range(60):
                twice = [
                    [*requests, *requests] for requests in generate(seed, folders, revisions).requests[:2]
                ]
                assert sender.repeat(twice, 0) == sum(map(len, twice))
            with pytest.raises(LoadError, match="gRPC status 11"):
                sender.repeat([[RangeRequest(key=b"a", revision=10**9)]], 0)


@pytest.mark.programs
def test_the_worst_shapes_are_printed_in_order(capsys, monkeypatch):
    real_binary("etcd")
    monkeypatch.setattr("benchmarks.cliffs.__main__.interrupt_on_signals", lambda: None)
    assert main(["--shapes", "4", "--worst", "2", "--seconds", "0.01", "--max-keys", "20"]) == 0
    output = capsys.readouterr().out
    ratios = [float(ratio) for ratio in re.findall(r"^\| ([\d.]+) \|", output, re.MULTILINE)]
    assert len(ratios) == 2
    assert 0 < ratios[0] <= ratios[1]
    assert "Of 4 shapes" in output


def test_the_features_with_the_worst_ratio_or_growth_come_first():
    timings = [
        Timing("faster", {MINIRAFT: 1, ETCD: 2}, {MINIRAFT: 10, ETCD: 30}),
        Timing("slower", {MINIRAFT: 4, ETCD: 2}, {MINIRAFT: 20, ETCD: 5}),
        Timing("linear", {MINIRAFT: 1}, {MINIRAFT: 10}),
        Timing("quadratic", {MINIRAFT: 2}, {MINIRAFT: 200}),
    ]
    assert [line for line in report(timings).splitlines() if re.match(r"\| \w+ \| \d", line)] == [
        "| slower | 0.5 | 0.25 | 20 | 5 | 5 |",
        "| faster | 2 | 3 | 10 | 30 | 10 |",
        "| quadratic | 2 | 200 | 100 |",
        "| linear | 1 | 10 | 10 |",
    ]


def test_features_are_compared_with_an_earlier_commit_where_that_was_measured():
    timings = [
        Timing("list", {"8ce5d93": 3, MINIRAFT: 1, ETCD: 2}, {"8ce5d93": 20, MINIRAFT: 10, ETCD: 30}),
        Timing("scan", {MINIRAFT: 1}, {MINIRAFT: 10}),
    ]
    header, _, *rows = report(timings).rpartition("\n\n")[2].splitlines()
    assert header.startswith("| task | 8ce5d93 / miniraft, small |")
    assert rows == ["| list | 3 | 2 | 10 | 20 |"]


@pytest.mark.slow
@pytest.mark.programs
def test_every_feature_runs_on_both_systems(tmp_path):
    folder, tasks = Folder(200, 100, may_have_lease=False), all_tasks()
    with started(systems(real_binary("etcd"), make_certificate(tmp_path), size=1)) as clusters:
        targets = [Target(cluster, folder, fill(cluster, [folder])) for cluster in clusters]
        costs = measure(tasks, targets, 1)
    assert len(costs) == len(tasks)
    assert costs["gRPC: list"][0].keys() == {MINIRAFT, ETCD}
    assert costs["AsyncClient: scan"][0].keys() == {MINIRAFT}
    assert all(time_ms > 0 for rounds in costs.values() for time_ms in rounds[0].values())


@pytest.mark.slow
@pytest.mark.programs
def test_the_chosen_known_gaps_are_printed(capsys, monkeypatch):
    real_binary("etcd")
    monkeypatch.setattr("benchmarks.cliffs.__main__.interrupt_on_signals", lambda: None)
    tasks = [
        "--task",
        "watches of prefixes",
        "--task",
        "small values",
        "--task",
        "newest at an old revision, 500",
    ]
    assert main(["--known", "--rounds", "1", "--scale", "0.05", *tasks]) == 0
    assert re.findall(r"^\| (\w+) [^|]*\| [\d.,]+ / [\d.,]+ \|", capsys.readouterr().out, re.MULTILINE) == [
        "the",
        "hash",
        "create",
    ]
