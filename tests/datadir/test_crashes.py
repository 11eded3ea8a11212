"""A crash between any two steps of any change to a data directory, and again during the start after it.

Before each call that changes or syncs a file, the whole tree is copied: that is what a killed process would
leave. Each copy must open as the old or the new state, without leftovers. `sync_order` checks that a power
loss could leave no other state.
"""

import errno
import os
import shutil
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path

import pytest

from miniraft.datadir import layout
from miniraft.datadir.directory import DataDirectory, DataDirectoryError, new_directory, remove_undecided
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.set_aside import FormerData
from miniraft.datadir.staging import InDoubtError, NotEmptyError, Staging
from miniraft.member.position import load_position, store_position
from miniraft.member.start.fit import check_fit
from miniraft.raft.state import ConfigState, HardState, SnapshotMetadata
from miniraft.storage.store import Bucket, StoreDamaged
from tests.storage.log.log_building import METADATA
from tests.support.pages import PAGE_BYTES
from tests.support.sync_order import sync_order

CALLS = ("fsync", "fdatasync", "pwrite", "rename", "replace", "unlink", "mkdir", "rmdir", "open")
ROOT = Path(__file__).parents[2]
ETCDS_FILES = {"snap/db": bytes(16) + 0xED0CDAED.to_bytes(4, "little"), "snap/1.snap": b"etcd's"}
ETCDS_LOG = {"0000000000000000-0000000000000000.wal": b"etcd's log", "0.tmp": b""}


@pytest.fixture(autouse=True)
def quick_disk(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)  # a copy sees the page cache anyway
    monkeypatch.delattr(os, "posix_fallocate", raising=False)  # the copies stay small


@pytest.fixture(params=["data/member/wal", "log"])
def wal(request):
    return request.param


def contents_of(directory):
    paths = sorted(directory.rglob("*"))
    return [(path.relative_to(directory), path.is_file() and path.read_bytes()) for path in paths]


@contextmanager
def crashes(base):
    """Yields a list that receives a copy of `base` in each state that it passes through."""
    copies, last, is_copying = [], None, False

    def copy():
        nonlocal last, is_copying
        is_copying = True
        if (contents := contents_of(base)) != last:
            last = contents
            copies.append(shutil.copytree(base, base.with_name(f"{base.name}-{len(copies)}")))
        is_copying = False

    def copying(call):
        def wrapped(*arguments, **options):
            if not is_copying:
                copy()
            return call(*arguments, **options)

        return wrapped

    def require_synced_log(_source, target):
        if target.name == "db":
            assert not [name for name in order.unsynced(base) if name.endswith(".wal")]

    with sync_order(base) as order, pytest.MonkeyPatch.context() as patch:
        order.before_rename = require_synced_log
        for name in CALLS:
            if hasattr(os, name):
                patch.setattr(os, name, copying(getattr(os, name)))
        yield copies
        copy()


def at(index):
    return SnapshotMetadata(index, 1, ConfigState((1,)))


def write(store, index):
    with closing(store):
        store.put(Bucket.KEY, b"data", b"as of %d" % index)
        store_position(store, index, 1)
        store.commit_now()


def create(directory, index):
    write(directory.open_keyspace(), index)
    directory.create_log(METADATA, at(index)).close()


@contextmanager
def opened(base, wal):
    directory = DataDirectory(base / "data", base / wal)
    directory.keep()
    try:
        yield directory
    finally:
        directory.release()


def start(base, wal):
    """Opens a directory as a member does; returns the index of its data, or what it lacks."""
    if layout.is_etcds_directory(base / "data"):
        return "etcd's"
    with opened(base, wal) as directory:
        if directory.has_log():
            log, recovered = directory.open_log()
            log.close()
            try:
                store = directory.open_keyspace(recovered)
            except StoreDamaged:
                return "damaged"
            with closing(store):
                state = load_position(store).index
                check_fit(recovered, load_position(store))
                assert store.get(Bucket.KEY, b"data") == b"as of %d" % state
        else:
            directory.open_keyspace().close()
            state = "no log"
    assert os.listdir(directory.snapshots) == ["db"]  # noqa: PTH208
    assert not [path for path in base.rglob("*.tmp") if "etcd" not in str(path.relative_to(base))] or (
        state == "no log" and [path.suffixes[0] for path in base.rglob("*.tmp")] == [".wal"]
    )  # an unfinished first segment, which `create_log` removes
    return state


def states_after(copies, wal, *, twice=False):
    """Returns the states in which the copies start, without repetitions. `twice`: that start crashes too."""
    states = []
    for copy in copies:
        with crashes(copy) if twice else sync_order(copy) as again:
            state = start(copy, wal)
        if twice:
            assert {start(copy, wal) for copy in again} == {state}
        if states[-1:] != [state]:
            states.append(state)
    return states


@pytest.fixture
def base(tmp_path):
    (tmp_path / "base").mkdir()
    return tmp_path / "base"


def test_the_first_start(base, wal):
    with crashes(base) as copies, opened(base, wal) as directory:
        create(directory, 5)
    assert states_after(copies, wal) == ["no log", 5]


def test_a_defragmentation(base):
    with opened(base, "log") as directory:
        create(directory, 5)
        with closing(directory.open_keyspace()) as store, crashes(base) as copies:
            directory.defragment(store)
    assert any(list(copy.rglob("db.defragmented.tmp")) for copy in copies)
    assert states_after(copies, "log", twice=True) == [5]


@pytest.mark.parametrize("before", [5, "damaged"])
def test_the_installation_of_another_members_keyspace(base, before):
    with opened(base, "log") as directory:
        create(directory, 5)
        if before == "damaged":
            directory.store_file.write_bytes(b"?" * 9000)
        incoming = layout.next_incoming_file(directory.snapshots, 2)
        write(LmdbStore(incoming), 9)
        log, _ = directory.open_log()
        with closing(log), crashes(base) as copies:
            directory.install(incoming, at(9), log)
        assert b"as of 9" in directory.store_file.read_bytes()
    assert states_after(copies, "log", twice=True) == [before, 9]


@pytest.mark.medium
def test_a_new_directory(base, wal):
    with crashes(base) as copies, new_directory(base / "data", base / wal) as directory:
        create(directory, 7)
    for copy in copies:  # instead of a start, it is built again
        again = shutil.copytree(copy, copy.with_name(f"{copy.name}-again"))
        try:
            with new_directory(again / "data", again / wal) as directory:
                create(directory, 8)
        except NotEmptyError:
            assert start(again, wal) == 7
        else:
            assert start(again, wal) == 8
    for copy in copies:
        if {path.name for path in copy.glob("data/*")} == {"lock", "restoring.tmp"}:
            with pytest.raises(DataDirectoryError, match="was interrupted"):
                start(copy, wal)
            shutil.rmtree(copy / "data" / "restoring.tmp")  # as the error advises
    assert states_after(copies, wal) == ["no log", 7]


def test_a_new_directory_is_synced_even_if_it_was_built_without_syncs(base, wal):
    with sync_order(base), new_directory(base / "data", base / wal) as directory:
        write(LmdbStore(directory.store_file, unsafe_no_fsync=True), 7)
        with closing(directory.create_log(METADATA, at(7))) as log:
            log.append(HardState(2, 0, 7), ())
    assert not list(base.rglob("*.tmp"))
    assert start(base, wal) == 7


def write_etcds(base, wal):
    for directory, files in ((base / "data" / "member", ETCDS_FILES), (base / wal, ETCDS_LOG)):
        for name, data in files.items():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(data)


def replace_etcds(base, wal, index=7):
    remove_undecided(base / "data", base / wal)
    with new_directory(base / "data", base / wal, set_aside="member.etcd") as directory:
        create(directory, index)


def assert_etcds_is_kept(base, wal):
    kept = base / "data" / "member.etcd"
    log = base / "log" / "member.etcd" if wal == "log" else kept / "wal"
    assert {name: (kept / name).read_bytes() for name in ETCDS_FILES} == ETCDS_FILES
    assert {path.name: path.read_bytes() for path in log.iterdir()} == ETCDS_LOG


def assert_nothing_old_is_used(copy, wal):
    """While etcd could run on a directory, all its files are there, and a migration begins again."""
    expected = 7
    if (copy / "data" / "member" / "snap" / "1.snap").exists():
        assert {name: (copy / wal / name).read_bytes() for name in ETCDS_LOG} == ETCDS_LOG
        assert start(copy, wal) == "etcd's"
        replace_etcds(copy, wal, expected := 8)
    assert start(copy, wal) == expected
    assert_etcds_is_kept(copy, wal)


@pytest.mark.medium
def test_a_new_directory_in_place_of_another(base, wal):
    write_etcds(base, wal)
    with crashes(base) as copies:
        replace_etcds(base, wal)
    assert states_after(copies, wal) == ["etcd's", 7]
    for copy in copies:
        assert_nothing_old_is_used(copy, wal)


@contextmanager
def failing_rename(number, error):
    """Lets one rename fail, counted from the first one of the finished data."""
    rename, numbers = Path.rename, count()

    def fail(source, target):
        if next(numbers) == number:
            raise error
        return rename(source, target)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "rename", fail)
        yield


@pytest.mark.parametrize("has_etcds", [False, True])
def test_a_rename_that_fails_changes_nothing(base, wal, has_etcds):
    if has_etcds:
        write_etcds(base, wal)
    else:
        Staging(base / "data", None).mark()  # which a failure must not remove
    before = contents_of(base)
    renames = 2 + has_etcds + (wal == "log") * (1 + has_etcds * len(ETCDS_LOG))
    for number in range(renames):
        with (
            failing_rename(number, OSError(errno.EXDEV, "it failed")),
            pytest.raises(OSError, match="it failed"),
            new_directory(base / "data", base / wal, set_aside="member.etcd" * has_etcds) as directory,
        ):
            create(directory, 7)
        assert contents_of(base) == before, number


@pytest.mark.medium
def test_a_crash_while_the_renames_are_undone(base):
    write_etcds(base, "log")
    with crashes(base) as copies, failing_rename(5, SystemExit()), pytest.raises(SystemExit):
        replace_etcds(base, "log")
    assert states_after(copies, "log") == ["etcd's", 7, "etcd's"]
    for copy in copies:
        assert_nothing_old_is_used(copy, "log")


def interrupt_migration(base, wal, before_rename):
    write_etcds(base, wal)
    with failing_rename(before_rename, SystemExit()), pytest.MonkeyPatch.context() as patch:
        patch.setattr(Staging, "undo", lambda _: None)
        with pytest.raises(SystemExit):
            replace_etcds(base, wal)


def test_an_earlier_release_had_moved_the_old_log_first(base):
    interrupt_migration(base, "log", 1)
    (base / "data" / "restored.tmp" / "old-log-in-place").unlink()
    (base / "log" / "member.etcd").mkdir()
    for name in ETCDS_LOG:
        (base / "log" / name).rename(base / "log" / "member.etcd" / name)
    with pytest.raises(InDoubtError, match="start with the same --wal-dir"):
        remove_undecided(base / "data", None)
    replace_etcds(base, "log", 8)
    assert start(base, "log") == 8
    assert_etcds_is_kept(base, "log")


@pytest.mark.parametrize("is_wanted", [False, True])
def test_new_data_is_in_doubt_if_the_old_was_removed(base, wal, is_wanted):
    """As to add the member again, after etcd has run for a while."""
    interrupt_migration(base, wal, 1)
    shutil.rmtree(base / "data" / "member")
    for name in ETCDS_LOG:
        (base / wal / name).unlink(missing_ok=True)
    with pytest.raises(
        DataDirectoryError, match=r"Remove that directory; or, .* create the directory .*member.etcd"
    ):
        start(base, wal)
    if is_wanted:
        (base / "data" / "member.etcd").mkdir()
    else:
        shutil.rmtree(base / "data" / "restored.tmp")
    assert start(base, wal) == (7 if is_wanted else "no log")


@pytest.mark.parametrize(("unwanted", "state"), [("member", 7), ("restored.tmp", "etcd's")])
def test_new_data_is_in_doubt_if_etcd_has_begun_anew(base, unwanted, state):
    interrupt_migration(base, wal := "data/member/wal", 2)
    write_etcds(base, wal)
    with pytest.raises(InDoubtError, match="Move the one that you do not want"):
        replace_etcds(base, wal)
    shutil.rmtree(base / "data" / unwanted)
    assert start(base, wal) == state


def test_a_keyspace_that_was_received_for_a_deleted_log_is_not_used(base):
    with opened(base, "log") as directory:
        write(LmdbStore(directory.received_file(at(5))), 5)
        create(directory, 5)
        directory.store_file.write_bytes(b"?" * 9000)
    assert start(base, "log") == "damaged"


def test_new_data_is_not_put_in_place_without_its_log(base, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Staging, "finish", lambda _: None)
        with new_directory(base / "data", base / "log") as directory:
            create(directory, 7)
    with pytest.raises(DataDirectoryError, match="start with the same --wal-dir"):
        DataDirectory(base / "data")
    with pytest.raises(DataDirectoryError, match="start with the same --wal-dir"):
        DataDirectory(base / "data", base / "another log")
    assert start(base, "log") == 7


@pytest.mark.parametrize("has_renamed", [False, True])
def test_a_defragmentation_whose_rename_fails(base, monkeypatch, has_renamed):
    def put_in_place(copy):
        if has_renamed:
            copy.replace(directory.store_file)
        raise OSError("the disk failed")

    with opened(base, "log") as directory:
        create(directory, 5)
        monkeypatch.setattr(directory, "put_in_place", put_in_place)
        with closing(directory.open_keyspace()) as store:
            with pytest.raises(OSError, match="the disk failed"):
                directory.defragment(store)
            assert (store.failure is not None) is has_renamed
            assert not list(base.rglob("*.tmp"))
            if not has_renamed:
                store.put(Bucket.LEASE, b"later", b"v")
                store.commit_now()
                assert b"later" in directory.store_file.read_bytes()
    assert start(base, "log") == 5


def test_only_the_data_directory_spells_the_keyspaces_path_or_opens_it():
    sources = [
        path
        for path in (ROOT / "miniraft").rglob("*.py")
        if not {"datadir", "storage"} & {*path.relative_to(ROOT).parts}
    ]
    words = ('"snap" / "db"', "LmdbStore(", ".prepare_defragmented(", "create_file(")
    assert [(path.name, word) for path in sources for word in words if word in path.read_text()] == []


def test_data_that_was_set_aside_does_not_come_back(base, wal):
    with opened(base, wal) as directory:
        create(directory, 5)
    with sync_order(base):
        FormerData(base / "data", base / wal if wal == "log" else None).set_aside()
    assert start(base, wal) == "no log"


def test_a_new_log_does_not_overwrite_one_that_was_made_since(base, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Staging, "finish", lambda _: None)
        with new_directory(base / "data", base / "log") as directory:
            create(directory, 7)
    (segment,) = directory.wal.glob("*.wal")
    (base / "log" / segment.name).write_bytes(b"made since")
    with pytest.raises(DataDirectoryError, match="both hold a log"):
        start(base, "log")


def test_other_files_beside_the_old_log_stay_in_place(base):
    write_etcds(base, "log")
    (base / "log" / "notes.txt").touch()
    replace_etcds(base, "log")
    assert (base / "log" / "notes.txt").exists()


def test_a_received_keyspace_with_a_corrupt_page_is_not_put_in_place(base):
    with opened(base, "log") as directory:
        create(directory, 5)
        content = directory.store_file.read_bytes()
        offset = content.index(b"as of 5") // PAGE_BYTES * PAGE_BYTES
        directory.received_file(at(5)).write_bytes(
            content[:offset] + bytes(PAGE_BYTES) + content[offset + PAGE_BYTES :]
        )
        directory.store_file.unlink()
    assert start(base, "log") == "damaged"
