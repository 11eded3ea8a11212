"""The search for cliffs generates valid requests from all options, and reports what it has measured."""

import re
from contextlib import closing

import pytest

from benchmarks.cliffs.__main__ import main
from benchmarks.cliffs.keyspace import FOLDERS, Revisions
from benchmarks.cliffs.search import fill
from benchmarks.cliffs.sender import Sender
from benchmarks.cliffs.shapes import generate
from benchmarks.clusters import make_certificate
from benchmarks.environment import systems
from benchmarks.loads import LoadError
from benchmarks.results import MINIRAFT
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
