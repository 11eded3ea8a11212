"""A short run of the contention test, and that its verdict catches what it should."""

import pytest

from miniraft.client import Event, KeyValue
from tests.client.clusters import PartitionableCluster
from tests.contention.contender import LOCK, TTL_SECONDS, WRITTEN
from tests.contention.director import Director
from tests.contention.verdict import problems

A, B = f"{LOCK}/a", f"{LOCK}/b"


@pytest.mark.slow
def test_eight_processes_and_every_fault_once(tmp_path):
    with (
        PartitionableCluster("miniraft", tmp_path) as cluster,
        Director(cluster, tmp_path, seed=1) as director,
    ):
        assert director.run(lambda: False) == []
    assert {"refused", "child"} <= {note["kind"] for note in director.notes}


def history(*changes):
    """Each change is a key and its value, or None for a deletion."""
    return [
        Event(KeyValue(name.encode(), (value or "").encode(), revision, revision, 1, 0), value is None, None)
        for revision, (name, value) in enumerate(changes, 1)
    ]


def look(at, until=0):
    return {"kind": "look", "key": A, "at": at, "lost": False, "until": until}


REFUSED = {"kind": "refused", "key": A, "at": 10}
MISTAKES = {
    "a wrote at revision 4": (history((A, ""), (B, ""), (A, None), (WRITTEN, A)), []),
    "b wrote at revision 3": (history((A, ""), (B, ""), (WRITTEN, B)), []),
    "b was held with the token 2": (history((A, ""), (B, "")), [{"kind": "held", "key": B, "token": 2}]),
    "a was not reported lost": ([], [REFUSED, look(10.1 + TTL_SECONDS)]),
    "a was gone 1.0 s before": ([], [look(9, until=11), REFUSED]),
    "held outside its block": ([], [{"kind": "left", "lost": False}]),
    "child failed": ([], [{"kind": "forked", "status": 256}]),
}


@pytest.mark.parametrize("complaint", MISTAKES)
def test_the_verdict_names_each_mistake(complaint):
    (found,) = problems(*MISTAKES[complaint], removed=set())
    assert complaint in found
