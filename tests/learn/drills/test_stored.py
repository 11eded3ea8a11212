"""What a copy of a member's data has lost."""

import pytest

from miniraft.learn.lab.drills.stored import Losses, losses
from miniraft.pb.kv_pb2 import KeyValue

ORIGINAL = {b"a": KeyValue(value=b"new", mod_revision=50)}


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
    ],
)
def test_only_what_is_older_than_the_original_is_a_loss(copy, expected):
    assert losses(ORIGINAL, copy) == expected
