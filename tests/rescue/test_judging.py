"""Damage that the generator draws about once in 500 seeds, written down as evidence."""

from dataclasses import replace

import pytest

from miniraft.pb.kv_pb2 import KeyValue
from miniraft.rescue.building import rescue
from miniraft.rescue.evidence import (
    END,
    Database,
    Evidence,
    Log,
    MemberLog,
    Remains,
    State,
    first_place,
    overlaps,
    revision_at,
    span_with,
)
from miniraft.rescue.judging.foreign_pages import widen_holes
from miniraft.rescue.reading.buckets import record_of
from miniraft.storage.keyspace.encoding import revision_key
from miniraft.storage.store import Bucket

LAST_INDEX = 20


def put(revision, key):
    pair = KeyValue(key=key, value=b"v", create_revision=revision, mod_revision=revision, version=1)
    return record_of(revision_key(revision), pair.SerializeToString(), 0)


def deletion(revision, key):
    return record_of(revision_key(revision) + b"t", KeyValue(key=key).SerializeToString(), 0)


def state_of(file, records, compacted=0, holes=()):
    return State(
        file=file,
        which="last commit",
        index=LAST_INDEX,
        term=2,
        compacted=compacted,
        finished=compacted,
        revision=max(compacted, revision_at(records[-1].place)),
        holes=[*holes],
        buckets={bucket: {} for bucket in Bucket if bucket},
        records=lambda _: iter(records),
        last_puts=records[-1:],
        is_last_commit=True,
    )


def database_of(states, unreached=()):
    def loose(spans):
        return (record for record in unreached if span_with(spans, record.place))

    return Database(
        states[0].file, states, [], loose, max([0, *(revision_at(one.place) for one in unreached)])
    )


def member_with(state):
    log = MemberLog(state.file, is_etcds=True, last_index=LAST_INDEX, commit=LAST_INDEX)
    database = database_of([state])
    return Remains(state.file, is_etcds=True, databases=[database], has_database=True, log=log, snap_files={})


@pytest.mark.parametrize("damaged_count", [1, 4])
@pytest.mark.parametrize("is_last_commit", [True, False])
def test_a_sound_member_wins_over_those_whose_hole_it_fills(tmp_path, damaged_count, is_last_commit):
    """The hole has the deletion of `gone`, which the sound member has compacted away."""
    kept = [put(4, b"kept"), put(5, b"last")]
    damaged = state_of("", [put(2, b"gone"), *kept], holes=[(first_place(3), first_place(4))])
    states = [
        replace(damaged, file=f"damaged {n}", is_last_commit=is_last_commit) for n in range(damaged_count)
    ]
    states.append(state_of("sound", kept, compacted=4))
    saved = rescue(Evidence([*map(member_with, states)], [], Log(lambda _: iter(()))), tmp_path).saved
    assert (saved.listed, saved.doubts, saved.counts["keys"], saved.plan.base.file) == ({}, [], 2, "sound")


@pytest.mark.parametrize(
    ("index", "holes"), [(LAST_INDEX, [(0, first_place(9)), (first_place(10), END)]), (LAST_INDEX + 1, [])]
)
def test_a_tree_that_lacks_its_last_write_cannot_speak_for_compacted_revisions(index, holes):
    """It has a page of another commit, and may have more where no gap in the numbers shows them."""
    state, unreached = state_of("db", [put(3, b"old"), put(9, b"new")], compacted=8), put(10, b"newest")
    log = Log(lambda _: iter(()), runs=[(15, LAST_INDEX + 2)], puts={unreached.mark: index})
    widen_holes(database_of([state], [unreached]), log)
    assert state.holes == holes


@pytest.mark.parametrize(
    ("unreached", "kept_by_other_commit", "has_log", "is_damaged"),
    [
        ([put(8, b"last")], [], True, True),
        ([put(5, b"lost"), deletion(8, b"last")], [put(5, b"lost")], True, True),
        ([put(5, b"lost")], [], False, True),
        ([put(5, b"last"), deletion(8, b"last")], [], False, False),
        ([put(5, b"last")], [], True, False),
    ],
)
def test_a_tree_that_ends_before_its_compaction(unreached, kept_by_other_commit, has_log, is_damaged):
    """Its root may be an old leaf. Or the last revision was a deletion, and etcd 3.4 has dropped it."""
    old = put(3, b"old")
    states = [state_of("db", [old, *more], compacted=8) for more in ([], kept_by_other_commit)]
    log = Log(lambda _: iter(()), runs=[(15, LAST_INDEX + 1)] * has_log)
    widen_holes(database_of(states, unreached), log)
    assert states[0].holes == [(0, END)] * is_damaged


def test_overlapping_spans():
    spans = [(2, 4), (6, 7)]
    for start in range(9):
        for end in range(start + 1, 10):
            assert overlaps(spans, (start, end)) == (not {2, 3, 6}.isdisjoint(range(start, end)))
