"""Behaviour specific to the LMDB store: its file, its limits and its errors."""

import errno
import os
import random
import resource
import struct
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import lmdb
import pytest

from miniraft.datadir.keyspace import lmdb_commit, lmdb_file, lmdb_store, rewriting
from miniraft.datadir.keyspace.lmdb_file import SMALLEST_MAP_BYTES, checked_runs, verify_store, with_checksum
from miniraft.datadir.keyspace.lmdb_store import MAX_LAYER_OPERATIONS, LmdbStore
from miniraft.datadir.keyspace.packing import MARKER
from miniraft.pb.rpc_pb2 import PutRequest, RangeRequest
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.steps import STEP_BYTES
from miniraft.storage.store import Bucket, StoreDamaged
from tests.support.pages import PAGE_BYTES, SCALE
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.store_commits import commit_all
from tests.support.sync_order import sync_order
from tests.support.values import incompressible


def filled(path, count=2000, **options):
    store = LmdbStore(path, unsafe_no_fsync=True, **options)
    for number in range(count):
        store.put(Bucket.KEY, number.to_bytes(8, "big"), b"v" * 200)
    commit_all(store)
    return store


def test_a_load_may_span_several_transactions(tmp_path, monkeypatch):
    monkeypatch.setattr(rewriting, "LOAD_BYTES", 10_000)
    keys = [number.to_bytes(8, "big") for number in range(500)]
    values = [bytes(number) for number in range(500)]
    runs = [(Bucket.KEY, (keys[start : start + 7], values[start : start + 7])) for start in range(0, 500, 7)]
    store = LmdbStore(tmp_path / "db", unsafe_no_fsync=True)
    store.load(iter([*runs, (Bucket.LEASE, ([b"a"], [b"b"]))]))
    assert list(store.scan(Bucket.KEY)) == list(zip(keys, values, strict=True))
    assert store.get(Bucket.LEASE, b"a") == b"b"
    with pytest.raises(OSError, match="only 0 of 7 pairs"):  # keys must sort after the existing ones
        store.load(iter(runs[:1]))
    store.close()


def test_runs_of_large_values_are_short_and_those_of_small_values_beside_them_are_not(tmp_path):
    large, small = [bytes(STEP_BYTES // 2)] * 20, [b"v"] * 1000
    with lmdb.open(str(tmp_path), map_size=1 << 26) as environment, environment.begin(write=True) as writing:
        table = environment.open_db(None, writing)
        for number, value in enumerate([*small, *large, *small]):
            key = number.to_bytes(8, "big")
            writing.put(key, with_checksum(key, value), db=table)
        runs = [(len(keys), len(joined)) for keys, _, joined in checked_runs(writing, table, Bucket.KEY, "")]
    assert sum(count for count, _ in runs) == 2020
    assert len(runs) < 50
    assert max(size_bytes for _, size_bytes in runs) < 2 * STEP_BYTES


def test_the_file_is_made_for_its_owner_only_and_without_leftovers(tmp_path):
    path = tmp_path / "member" / "snap" / "db"
    path.parent.mkdir(parents=True)
    (path.parent / "db.tmp").write_bytes(b"of a crash")
    LmdbStore(path).close()
    assert [file.name for file in path.parent.iterdir()] == ["db"]
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda content: b"", "it is empty"),
        (lambda content: b"not a store" * 1000, "not written by this program, or is damaged"),
        (lambda content: bytes(len(content)), "not written by this program, or is damaged"),
        (lambda content: content[: len(content) // 2], "it was truncated to"),
        (lambda content: content[: 2 * PAGE_BYTES], f"it was truncated to {2 * PAGE_BYTES} bytes"),
    ],
    ids=["empty", "text", "zeros", "half", "meta pages only"],
)
def test_a_damaged_file_is_refused_and_left_unchanged(tmp_path, damage, reason):
    path = tmp_path / "db"
    filled(path).close()
    damaged = damage(path.read_bytes())
    path.write_bytes(damaged)
    with pytest.raises(StoreDamaged, match=reason) as raised:
        LmdbStore(path)
    assert str(path) in str(raised.value)
    assert "miniraft rescue" in str(raised.value)
    assert path.read_bytes() == damaged


def test_another_lmdb_file_is_refused(tmp_path):
    lmdb.open(str(tmp_path / "db"), subdir=False, lock=False).close()
    with pytest.raises(StoreDamaged, match="no readable table key"):
        LmdbStore(tmp_path / "db")


def test_verify_finds_a_damaged_page(tmp_path):
    path = tmp_path / "db"
    filled(path).close()
    assert verify_store(path) == []
    content = bytearray(path.read_bytes())
    content[10 * PAGE_BYTES : 11 * PAGE_BYTES] = random.Random(1).randbytes(PAGE_BYTES)
    path.write_bytes(content)
    assert verify_store(path)
    path.write_bytes(b"nothing")
    assert verify_store(path)


def test_the_map_grows_before_it_is_full(tmp_path, monkeypatch):
    monkeypatch.setattr(lmdb_store, "SMALLEST_MAP_BYTES", 1 << 20)
    store = LmdbStore(tmp_path / "db", map_bytes=1 << 20, unsafe_no_fsync=True)
    for number in range(200):
        store.put(Bucket.KEY, number.to_bytes(8, "big"), incompressible(50_000))
        if number % 20 == 19:
            commit_all(store)
    assert store.size_bytes() > 10_000_000
    assert len(list(store.scan(Bucket.KEY))) == 200
    store.close()


@pytest.mark.parametrize("fill", [False, True])
def test_a_full_map_is_a_full_disk_and_loses_nothing_committed(tmp_path, monkeypatch, fill):
    path = tmp_path / "db"
    filled(path, count=10).close()
    monkeypatch.setattr(LmdbStore, "_grow_map_for", lambda self, changed_bytes: True)
    store = LmdbStore(path, map_bytes=1 << 20)
    for number in range(100):
        store.put(Bucket.LEASE, number.to_bytes(8, "big"), bytes(50_000))
    commit = store.begin_commit()
    if fill:
        commit.open()
        commit.fill(budget_seconds=60)
    with pytest.raises(OSError, match="the store failed") as raised:
        commit.write()
    assert raised.value.errno == errno.ENOSPC
    assert raised.value.filename == str(path)
    for use in (
        lambda: store.get(Bucket.KEY, b"a"),
        lambda: store.put(Bucket.KEY, b"a", b""),
        store.begin_commit,
    ):
        with pytest.raises(OSError, match="unusable after an error") as raised:
            use()
        assert raised.value.errno == errno.ENOSPC
    store.close()
    monkeypatch.undo()
    store = LmdbStore(path)
    assert len(list(store.scan(Bucket.KEY))) == 10
    assert list(store.scan(Bucket.LEASE)) == []
    store.close()


@pytest.mark.real_time
@needs_linux("limits the address space")
def test_a_limited_address_space_gets_a_smaller_map(tmp_path):
    script = (
        "import resource, sys; from pathlib import Path\n"
        "from miniraft.datadir.keyspace.lmdb_store import LmdbStore\n"
        "resource.setrlimit(resource.RLIMIT_AS, (4 << 30, 4 << 30))\n"
        "LmdbStore(Path(sys.argv[1])).close()\n"
        "print('opened')\n"
    )
    finished = subprocess.run(
        [sys.executable, "-c", script, str(tmp_path / "db")],
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        cwd=Path(__file__).parents[3],
    )
    assert finished.stdout == "opened\n", finished.stderr


def test_a_file_size_limit_in_a_commit_is_an_error_and_nothing_committed_is_lost(tmp_path):
    """A write that fails in the middle of LMDB's commit, as on a full disk."""
    path = tmp_path / "db"
    store = filled(path, count=2000)
    before = list(store.scan(Bucket.KEY))
    for number in range(100):
        store.put(Bucket.LEASE, number.to_bytes(8, "big"), bytes(50_000))
    commit = store.begin_commit()
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (path.stat().st_size + 100_000, limits[1]))
    try:
        with pytest.raises(OSError, match="the store failed") as raised:
            commit.write()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert raised.value.errno in (errno.EFBIG, errno.EIO, errno.ENOSPC)
    store.close()
    assert verify_store(path) == []
    store = LmdbStore(path)
    assert list(store.scan(Bucket.KEY)) == before
    assert list(store.scan(Bucket.LEASE)) == []
    store.close()


@pytest.mark.real_time
def test_a_large_batch_moves_to_the_thread_when_the_time_budget_is_spent(tmp_path):
    """The thread makes the remaining puts, as part of the same commit."""
    store = LmdbStore(tmp_path / "db", unsafe_no_fsync=True)
    for number in range(20_000):
        store.put(Bucket.KEY, number.to_bytes(8, "big"), b"v")
    assert store.pending_operations() == 20_000
    commit = store.begin_commit()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(commit.open).result()
        commit.fill(budget_seconds=0.0002)
        writing = thread.submit(commit.write)
        while not writing.done():  # concurrent reads see everything
            assert store.get(Bucket.KEY, (19_999).to_bytes(8, "big")) == b"v"
        writing.result()
    commit.finish()
    assert len(list(store.scan(Bucket.KEY))) == 20_000
    store.close()


def test_the_loop_is_blocked_only_for_the_time_budget(tmp_path, monkeypatch):
    made = []
    original = lmdb_store.make_changes

    def counted(*arguments):
        for step in original(*arguments):
            made.append(step)
            yield step

    clock = iter(range(1000))
    monkeypatch.setattr(lmdb_store, "make_changes", counted)
    monkeypatch.setattr(lmdb_commit, "perf_counter", lambda: next(clock))
    store = LmdbStore(tmp_path / "db", unsafe_no_fsync=True)
    for number in range(20_000):
        store.put(Bucket.KEY, number.to_bytes(8, "big"), b"v")
    commit = store.begin_commit()
    commit.open()
    commit.fill(budget_seconds=5)
    assert 3 <= len(made) <= 5
    commit.write()
    commit.finish()
    assert len(made) == -(-MAX_LAYER_OPERATIONS // 250) + -(-(20_000 - MAX_LAYER_OPERATIONS) // 250)
    assert len(list(store.scan(Bucket.KEY))) == 20_000
    store.close()


@pytest.mark.real_time
def test_reads_are_stable_while_commits_reuse_pages(tmp_path):
    """Repeatedly reads commit N while N+1 is written, and compares with a model."""
    random_ = random.Random(1)
    store = filled(tmp_path / "db", count=500)
    model = {number.to_bytes(8, "big"): b"v" * 200 for number in range(500)}
    for _ in range(60):
        for _ in range(100):
            key = random_.randrange(500).to_bytes(8, "big")
            if random_.random() < 0.3:
                store.delete(Bucket.KEY, key)
                model.pop(key, None)
            else:
                model[key] = random_.randbytes(random_.choice([20, 400, 5000]))
                store.put(Bucket.KEY, key, model[key])
        commit = store.begin_commit()
        thread = threading.Thread(target=commit.write)
        thread.start()
        while thread.is_alive():
            key = random_.randrange(500).to_bytes(8, "big")
            assert store.get(Bucket.KEY, key) == model.get(key)
        thread.join()
        assert dict(store.scan(Bucket.KEY)) == model
        commit.finish()
        assert dict(store.scan(Bucket.KEY)) == model
    store.close()
    assert verify_store(tmp_path / "db") == []


@pytest.mark.real_time
def test_closing_waits_for_a_running_commit_and_abandons_one_not_written(tmp_path):
    store = filled(tmp_path / "db", count=10)
    store.put(Bucket.META, b"a", b"1")
    commit = store.begin_commit()
    store.close()
    with pytest.raises(ValueError, match="its store closed"):
        commit.write()
    store = LmdbStore(tmp_path / "db")
    assert store.get(Bucket.META, b"a") is None
    store.put(Bucket.META, b"a", b"1")
    for number in range(3000):
        store.put(Bucket.LEASE, number.to_bytes(8, "big"), bytes(1000))
    thread = threading.Thread(target=store.begin_commit().write)
    thread.start()
    while store._commit is not None and not store._commit._running.locked() and thread.is_alive():
        pass
    store.close()
    thread.join()
    store = LmdbStore(tmp_path / "db")
    assert store.get(Bucket.META, b"a") == b"1"
    store.close()


def test_a_flipped_bit_is_never_served_as_data(tmp_path):
    """For any flipped bit, a read returns the written data or an error with recovery instructions."""
    path = tmp_path / "db"
    store = LmdbStore(path, unsafe_no_fsync=True)
    keyspace = Keyspace(store)
    for number in range(400):
        keyspace.put(PutRequest(key=b"%04d" % (number * 37 % 400), value=b"%d" % number * 60 * SCALE))
    commit_all(store)
    request = RangeRequest(key=b"\0", range_end=b"\0")
    expected = keyspace.range(request)
    store.close()
    intact = path.read_bytes()
    random_ = random.Random(1)
    errors = []
    for _ in range(100):
        damaged = bytearray(intact)
        damaged[random_.randrange(len(intact))] ^= 1 << random_.randrange(8)
        path.write_bytes(damaged)
        store = None
        try:
            store = LmdbStore(path, unsafe_no_fsync=True)
            assert Keyspace(store).range(request) == expected
        except StoreDamaged as error:
            errors.append(str(error))
        finally:
            if store is not None:
                store.close()
    assert len(errors) > 50  # the others hit unused space
    assert all(str(path) in error and "miniraft rescue" in error for error in errors)


def test_a_damaged_store_refuses_further_use(tmp_path):
    path = tmp_path / "db"
    store = filled(path, count=5)
    store.close()
    content = path.read_bytes()
    path.write_bytes(content.replace(b"v" * 200, b"v" * 100 + b"w" + b"v" * 99))
    store = LmdbStore(path)
    with pytest.raises(StoreDamaged, match="the checksum of 0000000000000000 in the table key is wrong"):
        store.get(Bucket.KEY, bytes(8))
    for use in (lambda: store.get(Bucket.META, b"a"), lambda: store.put(Bucket.META, b"a", b"")):
        with pytest.raises(StoreDamaged):
            use()
    store.close()


def test_a_copy_is_a_valid_store_readable_only_by_its_owner(tmp_path):
    store = filled(tmp_path / "db")
    store.committed_state().copy_to(tmp_path / "copy")
    assert (tmp_path / "copy").stat().st_mode & 0o777 == 0o600
    assert verify_store(tmp_path / "copy") == []
    with pytest.raises(FileNotFoundError):
        store.committed_state().copy_to(tmp_path / "no folder" / "copy")
    store.close()


def test_commits_continue_during_a_copy(tmp_path, monkeypatch):
    """The copy contains the state at its start, even if later commits reuse pages."""
    store = filled(tmp_path / "db")
    before = list(store.scan(Bucket.KEY))
    store.put(Bucket.META, b"a", b"1")
    commit = store.begin_commit()
    with pytest.raises(ValueError, match="while a commit is running"):
        store.committed_state()
    commit.write()
    commit.finish()
    state = store.committed_state()
    for round_ in range(30):
        for number in range(round_, 2000, 7):
            store.put(Bucket.KEY, number.to_bytes(8, "big"), b"%d" % round_ * 100)
        store.delete(Bucket.KEY, (round_ * 3).to_bytes(8, "big"))
        commit_all(store)
    state.copy_to(tmp_path / "copy")
    copy = LmdbStore(tmp_path / "copy")
    assert list(copy.scan(Bucket.KEY)) == before
    assert copy.get(Bucket.META, b"a") == b"1"
    copy.close()
    with pytest.raises(ValueError, match="used already"):
        state.copy_to(tmp_path / "again")
    store.close()


def test_the_map_does_not_grow_during_a_copy(tmp_path):
    store = filled(tmp_path / "db", map_bytes=SMALLEST_MAP_BYTES)
    state = store.committed_state()
    for number in range(20):
        store.put(Bucket.LEASE, b"%d" % number, bytes(1_000_000))
    assert store.begin_commit() is None
    state.abandon()
    commit_all(store)
    assert store.get(Bucket.LEASE, b"7") == bytes(1_000_000)
    store.close()


def test_a_copy_that_fails_leaves_nothing_behind(tmp_path):
    store = filled(tmp_path / "db")
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (50_000, limits[1]))
    try:
        with pytest.raises(OSError, match="the store failed"):
            store.committed_state().copy_to(tmp_path / "copy")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert os.listdir(tmp_path) == ["db"]  # noqa: PTH208
    assert store.get(Bucket.KEY, bytes(8)) == b"v" * 200
    store.close()


def hide_an_entry(page):
    """Shortens the page's list of entries by one."""
    (end,) = struct.unpack_from("<H", page, 12)
    struct.pack_into("<H", page, 12, end - 2)


def duplicate_an_entry(page):
    """Makes the second slot of the list point to the first entry."""
    page[18:20] = page[16:18]


@pytest.mark.parametrize("damage", [hide_an_entry, duplicate_an_entry])
def test_a_page_that_hides_an_entry_is_found_though_all_checksums_are_right(tmp_path, damage):
    """A hidden entry may be the newest revision of a key: the one before would be served in its place."""
    path = tmp_path / "db"
    filled(path).close()
    content = bytearray(path.read_bytes())
    offset = content.index(b"v" * 200) // PAGE_BYTES * PAGE_BYTES
    page = content[offset : offset + PAGE_BYTES]
    damage(page)
    path.write_bytes(content[:offset] + page + content[offset + PAGE_BYTES :])
    store = LmdbStore(path)
    with pytest.raises(StoreDamaged, match=r"out of order|entries, but \d+ were written"):
        list(store.scan(Bucket.KEY))
    with pytest.raises(StoreDamaged):
        store.get(Bucket.META, b"a")
    store.close()


@pytest.mark.parametrize(
    ("name", "value", "found"),
    [("__version__", "4.0.0", "version 4.0.0"), ("version", lambda subpatch: (0, 9, 33, 0), "built without")],
)
def test_an_lmdb_that_may_not_do_what_the_store_needs_is_refused(tmp_path, monkeypatch, name, value, found):
    monkeypatch.setattr(f"lmdb.{name}", value)
    with pytest.raises(OSError, match=f"lmdb is {found}.*pip install"):
        LmdbStore(tmp_path / "db")
    assert not list(tmp_path.iterdir())


def test_a_file_that_counts_as_open_is_waited_for_and_never_called_damaged(tmp_path, monkeypatch):
    first, pauses = LmdbStore(tmp_path / "db"), []
    monkeypatch.setattr(lmdb_file, "pause_thread", pauses.append)
    with pytest.raises(OSError, match="open already") as refused:
        LmdbStore(tmp_path / "db")
    assert not isinstance(refused.value, StoreDamaged)
    monkeypatch.setattr(lmdb_file, "pause_thread", lambda _: first.close())  # as another thread would
    LmdbStore(tmp_path / "db").close()


def test_a_new_file_survives_a_power_loss(tmp_path):
    with sync_order(tmp_path):
        LmdbStore(tmp_path / "new" / "db").close()


def test_a_value_of_another_bucket_is_never_taken_for_a_packed_one(tmp_path):
    value = bytes([MARKER]) * 30
    with closing(LmdbStore(tmp_path / "db")) as store:
        store.put(Bucket.KEY, bytes(17), bytes(100_000))
        store.put(Bucket.META, b"k", value)
        store.commit_now()
        assert store.has_packed_values
        assert store.get(Bucket.META, b"k") == value
        assert store.get_all(Bucket.META, [b"k"]) == [value]
        assert list(store.scan(Bucket.META)) == [(b"k", value)]


@pytest.mark.parametrize("is_loaded", [False, True])
def test_the_map_grows_enough_for_one_large_write(tmp_path, is_loaded):
    keys, values = [b"k"], [bytes(3 << 20)]
    with closing(LmdbStore(tmp_path / "db", map_bytes=1 << 20, unsafe_no_fsync=True)) as store:
        if is_loaded:
            store.load(iter([(Bucket.LEASE, (keys, values))]))
        else:
            store.append(Bucket.LEASE, keys, values)
            store.commit_now()
        assert 3 << 20 < store.size_in_use_bytes() <= store.size_bytes()
        assert store.size_bytes() == (tmp_path / "db").stat().st_size


def test_a_file_that_lacks_only_its_last_page_is_refused(tmp_path):
    path = tmp_path / "db"
    filled(path, count=100).close()
    os.truncate(path, path.stat().st_size - PAGE_BYTES)
    with pytest.raises(StoreDamaged, match="it was truncated"):
        LmdbStore(path)


def test_reclaiming_waits_for_a_reader_unless_a_client_waits_for_it(tmp_path):
    with closing(filled(tmp_path / "db", count=2)) as store:
        state = store.committed_state()
        store.drop([bytes(8)], is_last=True)
        store.commit_now()
        assert not store.can_reclaim()
        store.is_drop_awaited = True
        assert store.can_reclaim()
        store.is_drop_awaited = False
        state.abandon()
        assert store.can_reclaim()
