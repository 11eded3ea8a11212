"""What a copy of a member's data has lost."""

import pytest

from miniraft.learn.lab.drills.stored import History, Losses, history_in, losses
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.testing import EtcdCluster

ORIGINAL = History({b"a": KeyValue(value=b"new", mod_revision=50)}, {(b"a", 50), (b"b", 40)}, 30)


@pytest.mark.parametrize(
    ("copy", "expected"),
    [
        ({b"a": (b"new", 50)}, Losses([], [], [])),
        ({}, Losses([b"a"], [], [])),
        ({b"a": (b"old", 40)}, Losses([], [b"a"], [])),
        ({b"a": (b"new", 40)}, Losses([], [], [])),
        ({b"a": (b"written since", 60)}, Losses([], [], [])),
        ({b"a": (b"new", 50), b"b": (b"deleted", 40)}, Losses([], [], [b"b"])),
        ({b"a": (b"new", 50), b"b": (b"created since", 60)}, Losses([], [], [])),
        ({b"a": (b"new", 50), b"c": (b"created since, without a bump", 45)}, Losses([], [], [])),
        ({b"a": (b"new", 50), b"b": (b"created again, without a bump", 45)}, Losses([], [], [])),
        ({b"a": (b"new", 50), b"c": (b"deleted and compacted", 20)}, Losses([], [], [b"c"])),
    ],
)
def test_only_what_is_older_than_the_original_is_a_loss(copy, expected):
    assert losses(ORIGINAL, copy) == expected


@pytest.mark.real_time
def test_the_history_has_the_puts_of_deleted_keys_until_they_are_compacted(tmp_path):
    with EtcdCluster(1) as cluster:
        client = cluster.client
        client.put("compacted", "1")
        client.delete("compacted")
        client.put("kept", "2")
        client.compact(4, physical=True)
        client.put("deleted", "3")
        client.delete("deleted")
        with client.maintenance.snapshot() as chunks:
            (tmp_path / "snapshot.db").write_bytes(b"".join(chunks))
    history = history_in(tmp_path / "snapshot.db")
    assert list(history.records) == [b"kept"]
    assert history.puts == {(b"kept", 4), (b"deleted", 5)}
    assert history.compact_revision == 4
