"""Damage that the generator produces about once in 500 seeds, written down as evidence."""

import json
from contextlib import closing
from dataclasses import replace

import pytest

from miniraft.common.loss import Loss, Permission
from miniraft.etcd_files.bolt.writer import packed, write_database
from miniraft.etcd_files.salvage.files import File
from miniraft.member.commands import RequestKind
from miniraft.member.proposals import encode_proposal
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.log_pb2 import ProposalHeader
from miniraft.pb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    TxnRequest,
)
from miniraft.raft.entry import Entry, EntryKind
from miniraft.storage.keyspace.encoding import FINISHED_COMPACTION_KEY, revision_key
from miniraft.storage.store import Bucket
from miniraft.tools.rescue.advice import steps
from miniraft.tools.rescue.building import rescue
from miniraft.tools.rescue.evidence import (
    END,
    Database,
    Evidence,
    Log,
    Logged,
    MemberLog,
    SalvagedData,
    State,
    first_place,
    overlaps,
    revision_at,
    span_with,
)
from miniraft.tools.rescue.judging.foreign_pages import widen_gaps
from miniraft.tools.rescue.judging.histories import revision_before_log, sort_out
from miniraft.tools.rescue.reading.buckets import record_of
from miniraft.tools.rescue.reading.databases import read_database

LAST_INDEX = 20


def put(revision, key, lease=0):
    pair = KeyValue(
        key=key, value=b"v", create_revision=revision, mod_revision=revision, version=1, lease=lease
    )
    return record_of(revision_key(revision), pair.SerializeToString(), 0)


def deletion(revision, key):
    return record_of(revision_key(revision) + b"t", KeyValue(key=key).SerializeToString(), 0)


def state_of(file, records, compacted=0, gaps=()):
    return State(
        file=file,
        which="last commit",
        index=LAST_INDEX,
        term=2,
        compacted=compacted,
        finished=compacted,
        revision=max(compacted, revision_at(records[-1].place)),
        gaps=[*gaps],
        buckets={bucket: {} for bucket in Bucket if bucket},
        records=lambda _: iter(records),
        last_puts=records[-1:],
        is_last_commit=True,
    )


def database_of(states, unreached=()):
    def loose(spans):
        return (record for record in unreached if span_with(spans, record.place))

    return Database(
        states[0].file, states, [], loose, max([0, *(revision_at(record.place) for record in unreached)])
    )


def member_with(state):
    log = MemberLog(state.file, is_etcds=True, last_index=LAST_INDEX, commit=LAST_INDEX)
    database = database_of([state])
    return SalvagedData(
        state.file, is_etcds=True, databases=[database], has_database=True, log=log, snap_files={}
    )


@pytest.mark.parametrize("damaged_count", [1, 4])
@pytest.mark.parametrize("is_last_commit", [True, False])
def test_an_intact_member_wins_over_those_whose_gap_it_fills(tmp_path, damaged_count, is_last_commit):
    """The gap has the deletion of `gone`, which the intact member has compacted away."""
    kept = [put(4, b"kept"), put(5, b"last")]
    damaged = state_of("", [put(2, b"gone"), *kept], gaps=[(first_place(3), first_place(4))])
    states = [
        replace(damaged, file=f"damaged {n}", is_last_commit=is_last_commit) for n in range(damaged_count)
    ]
    states.append(state_of("intact", kept, compacted=4))
    saved = rescue(Evidence([*map(member_with, states)], [], Log(lambda _: iter(()))), tmp_path).saved
    assert (saved.listed, saved.doubts, saved.counts["keys"], saved.plan.base.file) == ({}, [], 2, "intact")


@pytest.mark.parametrize(
    ("index", "gaps"), [(LAST_INDEX, [(0, first_place(9)), (first_place(10), END)]), (LAST_INDEX + 1, [])]
)
def test_a_tree_that_lacks_its_last_write_cannot_speak_for_compacted_revisions(index, gaps):
    """It has a page of another commit, and may have more where no gap in the numbers shows them."""
    state, unreached = state_of("db", [put(3, b"old"), put(9, b"new")], compacted=8), put(10, b"newest")
    log = Log(lambda _: iter(()), runs=[(15, LAST_INDEX + 2)], puts={unreached.mark: index})
    widen_gaps(database_of([state], [unreached]), log)
    assert state.gaps == gaps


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
    widen_gaps(database_of(states, unreached), log)
    assert states[0].gaps == [(0, END)] * is_damaged


@pytest.mark.parametrize(
    ("records", "unreached", "other_commit", "is_damaged"),
    [
        ([put(3, b"a"), put(8, b"last")], [put(2, b"a"), put(4, b"gone")], [], False),
        ([put(2, b"a"), put(3, b"a"), put(8, b"last")], [], [], True),  # from before the compaction
        ([put(2, b"a"), put(8, b"last")], [put(3, b"a")], [], True),
        ([put(2, b"a"), put(8, b"last")], [deletion(3, b"a")], [], True),
        ([put(8, b"last")], [], [put(2, b"a"), put(8, b"last")], True),  # its root is the last leaf
        ([put(8, b"last")], [], [put(2, b"a"), deletion(3, b"a"), put(8, b"last")], False),
        ([put(8, b"last")], [], [put(2, b"a")], False),  # which cannot know what was deleted later
    ],
)
def test_a_tree_that_a_compaction_cannot_have_left(records, unreached, other_commit, is_damaged):
    states = [state_of("db", records, compacted=8), state_of("db", other_commit or records)]
    widen_gaps(database_of(states, [*unreached, records[-1]]), Log(lambda _: iter(())))
    assert states[0].gaps == [(0, first_place(9))] * is_damaged


@pytest.mark.parametrize(
    ("revisions", "gaps"),
    [
        ([3, 7, 9, 10], []),
        ([11, 12], [(0, first_place(11))]),
        ([3, 11], [(first_place(3) + 1, first_place(11))]),
    ],
)
def test_a_gap_after_the_compaction_may_begin_before_it(tmp_path, revisions, gaps):
    """After a lost commit, the page of the root can hold an older last leaf."""
    records = [put(revision, b"%d" % revision) for revision in revisions]
    keys = packed(([record.stored_key for record in records], [record.pair for record in records]))
    meta = packed(([FINISHED_COMPACTION_KEY], [revision_key(8)]))
    with (tmp_path / "db").open("wb") as file:
        write_database(file.write, [(b"key", [keys]), (b"meta", [meta])], page_count=8)
    with closing(File(tmp_path / "db", "db")) as file:
        assert read_database(file, lambda *_: None).states[0].gaps == gaps


@pytest.mark.parametrize(("is_put_again", "is_damaged"), [(False, True), (True, False)])
def test_the_log_shows_a_lost_put_from_before_a_gap(is_put_again, is_damaged):
    lost, gap = put(2, b"lost"), (first_place(7) + 1, first_place(9))
    state = state_of("db", [put(7, b"a"), put(9, b"last")], compacted=8, gaps=[gap])
    writes = [PutRequest(key=b"lost", value=value) for value in (b"v", b"again")[: 1 + is_put_again]]
    proposals = [encode_proposal(0, RequestKind.PUT, write.SerializeToString()) for write in writes]
    entries = [Entry(2, index, EntryKind.NORMAL, data) for index, data in enumerate(proposals, 15)]
    logged = [Logged(entry, is_committed=True, is_etcds=True) for entry in entries]
    log = Log(lambda _: iter(logged), runs=[(15, LAST_INDEX + 1)], puts={lost.mark: 15})
    widen_gaps(database_of([state], [lost]), log)
    assert state.gaps == [(0, first_place(9)) if is_damaged else gap]


def test_failed_writes_do_not_make_older_records_part_of_the_log():
    """Or an intact record would be doubted for differing from a failed put of its key."""
    records = [put(5, b"before"), put(6, b"first"), put(7, b"last")]
    log = Log(lambda _: iter(()), runs=[(15, LAST_INDEX + 1)], puts={records[1].mark: 15})
    log.writes.extend(range(15, LAST_INDEX + 1))
    assert revision_before_log(state_of("db", records), log) == 5


def update(key, mod_revision, **write):
    compare = {"key": key, "target": "MOD", "mod_revision": mod_revision}
    return TxnRequest(compare=[compare], success=[write or {"request_put": {"key": key}}])


@pytest.mark.parametrize(
    ("request_", "user", "is_lacking"),
    [
        (PutRequest(key=b"new"), ("root", 7), True),
        (PutRequest(key=b"new"), ("root", 6), False),
        (PutRequest(key=b"new"), ("other", 7), False),
        (PutRequest(key=b"new", lease=1), None, False),
        (update(b"old", 2), None, True),
        (update(b"old", 3), None, False),
        (update(b"new", 0), None, True),
        (update(b"gone", 0), None, False),  # it may have come before the deletion
        (update(b"old", 2, request_delete_range={"key": b"old"}), None, True),
        (DeleteRangeRequest(key=b"old"), None, True),
        (DeleteRangeRequest(key=b"gone"), None, False),
        (DeleteRangeRequest(key=b"never"), None, False),
    ],
)
@pytest.mark.parametrize("has_gap", [False, True])
def test_a_state_that_lacks_its_last_write_is_left_out(request_, user, is_lacking, has_gap):
    """After a lost commit, a tree can be whole and older than its index says."""
    last = put(4, b"last")
    state = state_of("db", [put(2, b"old"), put(3, b"gone"), last, deletion(5, b"gone")])
    if has_gap:  # it hides no later change of `old`, but may have held `new`
        state.gaps, state.finished = [(first_place(2) + 1, first_place(3))], 3
        is_lacking &= request_ != update(b"new", 0)
    state.last_puts, header = [last], b""
    if user:
        state.buckets[Bucket.AUTH] = {b"authEnabled": b"\1", b"authRevision": (7).to_bytes(8, "big")}
        header = ProposalHeader(username=user[0], auth_revision=user[1]).SerializeToString()
    kinds = {PutRequest: RequestKind.PUT, DeleteRangeRequest: RequestKind.DELETE_RANGE}
    data = encode_proposal(
        0, kinds.get(type(request_), RequestKind.TXN), request_.SerializeToString(), header
    )
    logged = Logged(Entry(2, LAST_INDEX, EntryKind.NORMAL, data), is_committed=True, is_etcds=True)
    log = Log(lambda _: iter([logged]), runs=[(15, LAST_INDEX + 1)], puts={last.mark: LAST_INDEX - 2})
    log.writes.append(LAST_INDEX)
    assert [*sort_out(Evidence([member_with(state)], [], log)).left_out] == [state] * is_lacking


@pytest.mark.parametrize(("user", "listed"), [("root", []), ("other", [b"leased"])])
def test_after_a_gap_the_keys_of_a_revocation_that_may_have_been_denied_are_listed(tmp_path, user, listed):
    header = ProposalHeader(username=user).SerializeToString()
    requests = {
        21: (RequestKind.LEASE_GRANT, LeaseGrantRequest(ID=1, TTL=60), b""),
        22: (RequestKind.PUT, PutRequest(key=b"leased", lease=1), b""),
        24: (RequestKind.LEASE_REVOKE, LeaseRevokeRequest(ID=1), header),
    }
    logged = [
        Logged(Entry(2, index, EntryKind.NORMAL, data), is_committed=True, is_etcds=False)
        for index, (kind, request, who) in requests.items()
        for data in [encode_proposal(0, kind, request.SerializeToString(), who)]
    ]
    log = Log(lambda _: iter(logged), runs=[(21, 23), (24, 25)])
    saved = rescue(Evidence([member_with(state_of("db", [put(2, b"kept")]))], [], log), tmp_path).saved
    assert (saved.counts["keys"], [*saved.listed]) == (1, listed)


def test_a_lease_that_is_granted_again_is_in_doubt(tmp_path):
    member = member_with(state_of("db", [put(2, b"leased", lease=1)]))
    saved = rescue(Evidence([member], [], Log(lambda _: iter(()))), tmp_path).saved
    assert (saved.counts["leases"], [doubt.kind for doubt in saved.doubts]) == (1, ["leases"])


@pytest.mark.parametrize(
    "runs", [[], [(LAST_INDEX + 5, LAST_INDEX + 6)]], ids=["no log", "a log after a gap"]
)
def test_of_two_members_that_lost_their_end_the_one_with_more_is_taken(tmp_path, runs):
    records = [put(revision, b"key %d" % revision) for revision in range(2, 10)]
    little = state_of("little", records[:1], gaps=[(first_place(3), END)])
    gaps = [(first_place(2), first_place(3)), (first_place(10), END)]
    members = [member_with(little), member_with(state_of("much", records[1:], gaps=gaps))]
    saved = rescue(Evidence(members, [], Log(lambda _: iter(()), runs)), tmp_path).saved
    assert saved.plan.base.file == "much"
    assert saved.counts["keys"] == 8  # the other member fills its first gap


def test_first_members_that_etcd_has_stored_again_are_not_taken_at_their_word(tmp_path):
    """n1 has lost its log, and restarted. n3 was removed, n4 has joined, and 5 has no name."""
    listed = [{"id": n, "name": f"n{n}", "peerURLs": [f"http://n{n}"]} for n in (1, 2, 3, 4)]
    listed[3]["clientURLs"] = ["http://n4:2379"]
    listed.append({"id": 5, "peerURLs": ["http://n5"]})
    state = state_of("db", [put(2, b"key")])
    state.buckets[Bucket.MEMBERS] = {b"%x" % member["id"]: json.dumps(member).encode() for member in listed}
    state.buckets[Bucket.MEMBERS_REMOVED] = {b"3": b"removed"}
    member = member_with(state)
    member.log = MemberLog("log", is_etcds=True, member_id=1, last_index=3, commit=3)
    outcome = rescue(Evidence([member], [], Log(lambda _: iter(()))), tmp_path)
    advised = steps(outcome, tmp_path / "out.db", {}, Loss(Permission.RECOVER))
    assert [step.member for step in advised if step.action == "restore"] == ["n1", "n2", "n4", "5"]
    assert "--initial-cluster=n1=http://n1,n2=http://n2,n4=http://n4 instead" in advised[0].sentence


def test_a_removed_member_keeps_its_directory_until_the_keys_are_checked(tmp_path):
    state = state_of("db", [put(2, b"key")])
    listed = [{"id": n, "name": f"n{n}", "peerURLs": [f"http://n{n}"]} for n in (2, 3)]
    state.buckets[Bucket.MEMBERS] = {b"%x" % member["id"]: json.dumps(member).encode() for member in listed}
    state.buckets[Bucket.MEMBERS_REMOVED] = {b"1": b"removed"}
    member = member_with(state)
    member.log = MemberLog("log", is_etcds=True, member_id=1, last_index=3, commit=3)
    outcome = rescue(Evidence([member], [], Log(lambda _: iter(()))), tmp_path)
    (addition,) = (step for step in steps(outcome, None, {}) if step.action == "add")
    assert "may have writes that the cluster lacks" in addition.sentence.partition("must be empty")[0]


def test_the_restore_lists_the_members_by_name(tmp_path):
    state = state_of("db", [put(2, b"key")])
    state.buckets[Bucket.MEMBERS] = {
        b"%x" % number: json.dumps({"id": number, "name": name, "peerURLs": [f"http://{name}"]}).encode()
        for number, name in enumerate(("n2", "n3", "n1"), 1)
    }
    outcome = rescue(Evidence([member_with(state)], [], Log(lambda _: iter(()))), tmp_path)
    advised = steps(outcome, tmp_path / "out.db", {}, Loss(Permission.RECOVER))
    assert [step.member for step in advised if step.action == "restore"] == ["n1", "n2", "n3"]


def test_overlapping_spans():
    spans = [(2, 4), (6, 7)]
    for start in range(9):
        for end in range(start + 1, 10):
            assert overlaps(spans, (start, end)) == (not {2, 3, 6}.isdisjoint(range(start, end)))
