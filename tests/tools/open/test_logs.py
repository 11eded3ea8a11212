"""Replays of logs that are built here: several segments, purges, overwritten entries, leaders' snapshots."""

from contextlib import closing
from random import Random

import pytest

from miniraft.datadir.disk import RealDisk
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.etcd_files import FilesError
from miniraft.etcd_files.snapshot.export import write_snapshot
from miniraft.etcd_files.snapshot.store_contents import StoreContents
from miniraft.member.commands import RequestKind
from miniraft.member.position import store_position
from miniraft.member.proposals import encode_proposal
from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.pb import rpc_pb2 as pb
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.raft.entry import Entry
from miniraft.raft.state import ConfigState, HardState, SnapshotMetadata
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import LogRefused, read_log
from miniraft.storage.log.write_ahead_log import create_log
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.steps import run
from miniraft.storage.store import Bucket
from miniraft.tools.open.evidence import first_difference
from miniraft.tools.open.opening import OpenRequest, fill
from tests.tools.migrate.in_place.etcd_wal import Wal

CONFIG = ConfigState((1,))


def put(index, term):
    return pb.PutRequest(key=b"key", value=b"%d/%d" % (index, term))


class EtcdLog:
    """Entry 1 is empty; each later one puts "index/term"."""

    def __init__(self, directory):
        self._directory, self._wal, self._firsts, self._last = directory, Wal().entries(1, 1, 1, b""), [0], 1
        directory.mkdir()

    def write(self, term, first, last, commit):
        for index in range(first, last + 1):
            request = etcd.Request(put=put(index, term).SerializeToString())
            self._wal.entries(term, index, index, request.SerializeToString())
        self._wal.state(term, commit)
        self._last = last
        for sequence, (begin, data) in enumerate(zip(self._firsts, self._wal.segments, strict=True)):
            (self._directory / f"{sequence:016x}-{begin:016x}.wal").write_bytes(data)
        self._wal.cut()
        self._firsts.append(last + 1)

    def snapshot(self, index, term):
        self._wal.marker(index, term)

    def close(self):
        pass


class OwnLog:
    """The same in miniraft's format. Each write gets a segment of its own."""

    def __init__(self, directory, segment_bytes=200):
        self._wal = create_log(
            RealDisk(directory),
            WalMetadata(9, 1),
            SnapshotMetadata(1, 1, CONFIG),
            segment_bytes=segment_bytes,
        )
        self._snapshot = None
        self.close = self._wal.close

    def write(self, term, first, last, commit):
        entries = [
            Entry(
                term, index, 0, encode_proposal(index, RequestKind.PUT, put(index, term).SerializeToString())
            )
            for index in range(first, last + 1)
        ]
        self._wal.append(None, entries, self._snapshot)
        self._wal.append(HardState(term, 0, commit), ())
        self._wal.sync()

    def snapshot(self, index, term):
        self._snapshot = SnapshotMetadata(index, term, CONFIG)


@pytest.fixture(params=[EtcdLog, OwnLog])
def log(request, tmp_path):
    with closing(request.param(tmp_path / "log")) as built:
        yield built


def backup(directory, index, term=2):
    with closing(LmdbStore(directory / "source")) as store:
        keyspace = Keyspace(store)
        for number in range(2, index + 1):
            keyspace.put(put(number, 2))
        store_position(store, index, term)
        store.commit_now()
    with closing(StoreContents(directory / "source")) as contents:
        write_snapshot(contents, directory / f"{index}.db")
    (directory / "source").unlink()
    return directory / f"{index}.db"


def replayed(directory, path=None, to_revision=None, release=None):
    """Returns the values in the order of their revisions, and what the user is told."""
    (directory / "store").unlink(missing_ok=True)
    with closing(LmdbStore(directory / "store", unsafe_no_fsync=True)) as store:
        opened = fill(store, OpenRequest(path, directory / "log", to_revision, release=release), directory)
        values = [KeyValue.FromString(pair).value.decode("latin-1") for _, pair in store.scan(Bucket.KEY)]
        return " ".join(values), str(opened.lines)


def segment_with(directory, text):
    return next(path for path in sorted((directory / "log").glob("*.wal")) if text in path.read_bytes())


def test_overwritten_and_uncommitted_entries_are_left_out(log, tmp_path):
    log.write(2, 2, 6, commit=3)
    log.write(3, 4, 4, commit=3)
    log.write(4, 5, 8, commit=6)
    values, said = replayed(tmp_path)
    assert values == "2/2 3/2 4/3 5/4 6/4"
    assert "2 left out" in said


def test_a_members_own_snapshot_hides_no_entries(log, tmp_path):
    log.write(2, 2, 5, commit=5)
    log.snapshot(4, 2)
    log.write(2, 6, 6, commit=6)
    assert replayed(tmp_path)[0] == "2/2 3/2 4/2 5/2 6/2"


def test_entries_that_a_leaders_snapshot_has_replaced_are_never_served(log, tmp_path):
    log.write(2, 2, 7, commit=3)
    log.snapshot(6, 3)
    log.write(3, 7, 8, commit=8)
    with pytest.raises(FilesError, match=r"lacks entries 4 to 6 \(the member got a snapshot .* --to-rev 3 "):
        replayed(tmp_path)
    assert replayed(tmp_path, to_revision=3)[0] == "2/2 3/2"
    values, said = replayed(tmp_path, backup(tmp_path, 6, term=3))
    assert values.endswith("6/2 7/3 8/3")
    assert "only ids and positions show" in said


def test_purged_and_missing_segments(log, tmp_path):
    for first in range(2, 30, 4):
        log.write(2, first, first + 3, commit=first + 3)
    first_kept = segment_with(tmp_path, b"10/2")
    for path in (tmp_path / "log").glob("*.wal"):
        if path < first_kept:
            path.unlink()
    values, said = replayed(tmp_path)
    assert values == " ".join(f"{index}/2" for index in range(10, 30))
    assert "only to entry 10'), ('PARTIAL'" in said
    with pytest.raises(FilesError, match="does not go back to the beginning, only to entry 10"):
        replayed(tmp_path, to_revision=12)
    with pytest.raises(FilesError, match=r"lacks entries 9 to 9 .* a newer backup"):
        replayed(tmp_path, backup(tmp_path, 8))
    whole = " ".join(f"{index}/2" for index in range(2, 30))
    assert replayed(tmp_path, backup(tmp_path, 9))[0] == whole

    segment_with(tmp_path, b"14/2").unlink()
    with pytest.raises(FilesError, match=r"has a gap: the file after \S+ is missing"):
        replayed(tmp_path, tmp_path / "9.db")
    for index in (18, 27):  # the gap is before these
        assert replayed(tmp_path, backup(tmp_path, index))[0] == whole


def test_a_log_that_is_older_than_the_backup_or_has_another_term(log, tmp_path):
    log.write(2, 2, 5, commit=5)
    with pytest.raises(FilesError, match="the log ends with entry 5, before the backup"):
        replayed(tmp_path, backup(tmp_path, 6))
    with pytest.raises(FilesError, match="term 3 in the backup, but 2 in the log"):
        replayed(tmp_path, backup(tmp_path, 4, term=3))


def test_a_cut_segment_is_an_end_only_if_it_is_the_last(log, tmp_path):
    log.write(2, 2, 5, commit=5)
    log.write(2, 6, 9, commit=9)
    log.write(2, 10, 13, commit=13)
    cut = segment_with(tmp_path, b"8/2")
    cut.write_bytes(cut.read_bytes().partition(b"8/2")[0])
    with pytest.raises(FilesError, match="damaged"):
        replayed(tmp_path)
    for path in (tmp_path / "log").glob("*.wal"):
        if path > cut:
            path.unlink()
    values, said = replayed(tmp_path)
    assert values == "2/2 3/2 4/2 5/2"
    assert "ends with an incomplete record" in said


@pytest.mark.parametrize("system", ["etcd", "miniraft"])
def test_zeros_inside_the_last_segment_are_not_its_end(tmp_path, system):
    directory = tmp_path / "log"
    with closing(EtcdLog(directory) if system == "etcd" else OwnLog(directory, 1 << 16)) as log:
        for first, last in (
            [(2, 300)] if system == "etcd" else ((revision, revision) for revision in range(2, 101))
        ):
            log.write(2, first, last, commit=last)
    (segment,) = directory.glob("*.wal")
    whole = segment.read_bytes()
    for start in range(1024, 1200, 8):
        segment.write_bytes(whole[:start] + bytes(4096) + whole[start + 4096 :])
        with pytest.raises(FilesError, match="damaged"):
            replayed(tmp_path)
        if system == "miniraft":  # as a member reads it at its start
            with pytest.raises(LogRefused, match="shows that it had been synced"):
                read_log(RealDisk(directory))


def keyspace_of(changes, compacted=0):
    """`changes`: a letter puts that key, a capital deletes it."""
    store = MemoryStore()
    keyspace = Keyspace(store)
    for letter in changes:
        if letter.islower():
            keyspace.put(pb.PutRequest(key=letter.encode()))
        else:
            run(keyspace.delete_range_in_steps(pb.DeleteRangeRequest(key=letter.lower().encode())))
    if compacted:
        keyspace.compact(pb.CompactionRequest(revision=compacted))
    return store, keyspace


@pytest.mark.parametrize("is_finished", [False, True])
@pytest.mark.parametrize(
    ("theirs", "compacted", "difference"),
    [
        ("abAcb", 0, 0),
        ("abAcb", 5, 0),
        ("xbXcb", 5, 0),  # no trace of it is left
        ("abAxb", 0, 5),
        ("abAxb", 6, 6),
        ("abAc", 4, 6),
        ("abAcbb", 4, 7),
        ("abxcb", 6, 6),  # they have more keys
        ("aaAcb", 5, 5),  # they lack one
    ],
)
def test_the_comparison_with_a_compacted_database(theirs, compacted, difference, is_finished):
    store, keyspace = keyspace_of(theirs, compacted)
    while is_finished and keyspace.compact_step(100):
        pass
    _, ours = keyspace_of("abAcb")
    assert first_difference(ours, store.scan(Bucket.KEY), max(1, compacted), 6, may_go_on=False) == difference


def test_a_transaction_that_releases_of_etcd_apply_differently(tmp_path):
    alarm = pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE")
    nested = pb.TxnRequest(success=[{"request_txn": {"success": [{"request_put": put(4, 2)}]}}])
    wal = Wal()
    for index, request in enumerate([{"put": put(1, 2)}, {"alarm": alarm}, {"txn": nested}], 1):
        fields = {name: message.SerializeToString() for name, message in request.items()}
        wal.entries(2, index, index, etcd.Request(**fields).SerializeToString())
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / f"{0:016x}-{0:016x}.wal").write_bytes(wal.state(2, 3).segments[0])
    with pytest.raises(FilesError, match=r"entry 3, but older ones apply it.*--etcd-version.*--to-rev 2"):
        replayed(tmp_path)
    assert replayed(tmp_path, release=(5, 32))[0] == "1/2 4/2"
    assert replayed(tmp_path, release=(5, 33))[0] == "1/2"


@pytest.mark.medium
def test_damage_anywhere_in_a_db_file_gives_a_refusal_or_a_result_but_no_crash(log, tmp_path):
    log.write(2, 2, 12, commit=12)
    whole, random, refusals = backup(tmp_path, 9).read_bytes()[:-32], Random(1), 0
    used = [offset for offset, byte in enumerate(whole) if byte]
    for offset in random.sample(used, 60):
        (tmp_path / "db").write_bytes(whole[:offset] + random.randbytes(1) + whole[offset + 1 :])
        try:
            replayed(tmp_path, tmp_path / "db")
        except FilesError as error:
            refusals += "\n" not in str(error)
    assert refusals > 10
