"""Behaviour specific to etcdutl-py. test_snapshots_and_real_etcd.py compares it with etcdutl."""

import gzip
import io
import json
import subprocess
import sys

import pytest

from miniraft.cli.console import Console
from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from miniraft.datadir.disk import DirectoryLock, RealDisk
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.raft.entry import Entry
from miniraft.storage.keyspace.encoding import revision_key, tombstone_key
from miniraft.storage.log.write_ahead_log import open_log
from miniraft.storage.store import Bucket
from miniraft.tools.migrate.etcdutl import commands
from miniraft.tools.migrate.restore import RestoreRequest, restore_snapshot
from tests.etcd_files.bolt.bolt_file import bolt_file
from tests.tools.migrate.snapshot.own_store import exported_snapshot


@pytest.fixture
def data_dir(tmp_path):
    snapshot = exported_snapshot(tmp_path)
    restore_snapshot(RestoreRequest(snapshot=snapshot, data_dir=tmp_path / "data"))
    return tmp_path / "data"


def run(*arguments):
    out, err = io.BytesIO(), io.BytesIO()
    code = commands.run([str(word) for word in arguments], Console(io.BytesIO(), out, err, {}))
    return code, out.getvalue().decode(), err.getvalue().decode()


def test_restore_says_how_to_start_the_member(tmp_path):
    snapshot = exported_snapshot(tmp_path)
    cluster = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380"
    flags = ("--name=a", f"--initial-cluster={cluster}", "--initial-advertise-peer-urls=http://10.0.0.1:2380")
    code, out, err = run("snapshot", "restore", snapshot, *flags, "--data-dir", tmp_path / "my data")
    assert (code, out) == (0, "")
    assert "Restore the same snapshot for b too" in err
    assert "each member's own --name and --initial-advertise-peer-urls" in err
    assert "alarm disarm" in err
    assert "etcd cannot start on it" in err
    last = err.splitlines()[-1]
    assert last.startswith("  miniraft --name=a ")
    assert f"'--data-dir={tmp_path}/my data'" in last
    assert f"--initial-cluster={cluster}" in last
    assert "--initial-cluster-state=existing" in last, "once the data is moved, it must not start empty"


@pytest.mark.parametrize(
    ("file", "flag"),
    [
        ("missing.db", "--name=default"),
        ("cut.db.gz", "--name=default"),
        ("snapshot.db", "--name=not-listed"),
        ("snapshot.db", "--bump-revision=5"),
    ],
)
def test_no_member_starts_after_a_failed_restore_until_it_is_repeated(tmp_path, file, flag):
    snapshot, data_dir = exported_snapshot(tmp_path), tmp_path / "data"
    (tmp_path / "cut.db.gz").write_bytes(gzip.compress(snapshot.read_bytes())[:-100])
    assert run("snapshot", "restore", tmp_path / file, "--data-dir", data_dir, flag)[0] != 0
    with pytest.raises(DataDirectoryError, match="was interrupted, or has failed"):
        DataDirectory(data_dir)
    assert run("snapshot", "restore", snapshot, "--data-dir", data_dir)[0] == 0
    DataDirectory(data_dir).release()


def test_a_restore_that_is_refused_does_not_mark_a_directory_with_data(tmp_path, data_dir):
    assert run("snapshot", "restore", tmp_path / "snapshot.db", "--data-dir", data_dir)[0] != 0
    assert sorted(path.name for path in data_dir.iterdir()) == ["lock", "member"]


def test_restore_prints_no_command_that_listens_on_a_host_name(tmp_path):
    flags = (
        "--initial-cluster=default=http://a.test:2380",
        "--initial-advertise-peer-urls=http://a.test:2380",
    )
    code, _, err = run(
        "snapshot", "restore", exported_snapshot(tmp_path), *flags, "--data-dir", tmp_path / "a"
    )
    assert code == 0
    assert err.splitlines()[-1].startswith("Start the member with its previous flags")


def test_default_data_dir_is_named_after_the_member(tmp_path, monkeypatch):
    snapshot = exported_snapshot(tmp_path)
    monkeypatch.chdir(tmp_path)
    assert run("snapshot", "restore", snapshot)[0] == 0
    assert (tmp_path / "default.etcd" / "member" / "format").exists()


def test_status_does_not_count_the_mark_of_a_bumped_revision_as_a_key(tmp_path):
    pairs = [(revision_key(2), KeyValue(key=b"a").SerializeToString()), (revision_key(1000), b"")]
    (tmp_path / "db").write_bytes(bolt_file({b"key": pairs}))
    status = json.loads(run("snapshot", "status", tmp_path / "db", "-w", "json")[1])
    assert (status["revision"], status["totalKey"]) == (1000, 1)


def test_status_shows_a_storage_version_and_counts_live_keys_of_any_file(tmp_path):
    """Like etcdutl 3.6 and later."""
    pairs = [
        (revision_key(2), KeyValue(key=b"a").SerializeToString()),
        (revision_key(3), KeyValue(key=b"b").SerializeToString()),
        (revision_key(4), KeyValue(key=b"b").SerializeToString()),
        (tombstone_key(5, 0), KeyValue(key=b"a").SerializeToString()),
    ]
    buckets = {b"key": pairs, b"meta": [(b"storageVersion", b"3.6.0")]}
    (tmp_path / "db").write_bytes(bolt_file(buckets))
    _, out, _ = run("snapshot", "status", tmp_path / "db", "-w", "json")
    status = json.loads(out)
    assert (status["revision"], status["totalKey"], status["version"]) == (5, 1, "3.6.0")
    assert run("snapshot", "status", tmp_path / "db")[1].endswith(", 5, 1, 25 kB, 3.6.0\n")
    (tmp_path / "db").write_bytes(bolt_file({b"key": pairs}))
    assert run("snapshot", "status", tmp_path / "db")[1].split(", ")[1:3] == ["5", "1"]


@pytest.mark.parametrize("value", [b"\n", b"\xff\xff"])
def test_status_reports_a_value_that_is_no_pair(tmp_path, value):
    (tmp_path / "db").write_bytes(bolt_file({b"key": [(revision_key(2), value)]}))
    code, _, err = run("snapshot", "status", tmp_path / "db")
    assert code == 1
    assert "a value in bucket key is damaged" in err


@pytest.mark.real_time
def test_status_of_empty_databases(tmp_path, etcd):
    """A store without writes, a database without buckets, and an empty file."""
    fresh, bare, nothing = (tmp_path / name for name in ("fresh", "bare", "nothing"))
    fresh.write_bytes(b"".join(etcd.client.maintenance.snapshot()))
    bare.write_bytes(bolt_file({}))
    nothing.write_bytes(b"")
    code, out, _ = run("snapshot", "status", fresh)
    assert (code, out.split(", ")[1]) == (0, "0")
    assert run("snapshot", "status", bare)[0] == 0
    code, out, err = run("snapshot", "status", nothing)
    assert (code, out) == (1, "")
    assert "the file is too short" in err


def test_a_running_members_store_is_not_touched(data_dir, tmp_path):
    lock = DirectoryLock(data_dir)
    for arguments in (
        ("snapshot", "status", data_dir),
        ("hashkv", data_dir / "member" / "snap" / "db"),
        ("snapshot", "export", data_dir, tmp_path / "out.db"),
        ("defrag", "--data-dir", data_dir),
    ):
        code, out, err = run(*arguments)
        assert (code, out) == (1, "")
        assert "another process" in err
    lock.release()
    assert run("snapshot", "status", data_dir)[0] == 0


def test_export_does_not_overwrite_a_file(data_dir, tmp_path):
    (tmp_path / "out.db").write_text("precious")
    code, _, err = run("snapshot", "export", data_dir, tmp_path / "out.db")
    assert code == 1
    assert "exists" in err
    assert (tmp_path / "out.db").read_text() == "precious"


def test_export_warns_about_unapplied_log_entries(data_dir, tmp_path):
    assert "more entries" not in run("snapshot", "export", data_dir, tmp_path / "first.db")[2]
    wal, recovered = open_log(RealDisk(data_dir / "member" / "wal"))
    first = recovered.snapshot.index + 1
    wal.append(None, [Entry(2, first, 0, b""), Entry(2, first + 1, 0, b"")])
    wal.sync()
    wal.close()
    code, _, err = run("snapshot", "export", data_dir, tmp_path / "second.db")
    assert code == 0
    assert "has 2 more entries than its store" in err


def test_export_names_the_quota_that_etcd_needs_if_the_default_is_too_small(data_dir, tmp_path, monkeypatch):
    assert "--quota" not in run("snapshot", "export", data_dir, tmp_path / "first.db")[2]
    size_bytes = (tmp_path / "first.db").stat().st_size
    monkeypatch.setattr("miniraft.tools.migrate.etcdutl.commands._ETCDS_QUOTA_BYTES", size_bytes)
    _, _, err = run("snapshot", "export", data_dir, tmp_path / "second.db")
    assert f"100% of its default quota. Start etcd with --quota-backend-bytes={2 * size_bytes} " in err


def modules_loaded_by(*words):
    script = (
        "import io, sys; from miniraft.cli.console import Console;"
        "from miniraft.tools.migrate.etcdutl.commands import run;"
        "assert not run(sys.argv[1:], Console(*(io.BytesIO() for _ in '012'), {})); print(*sys.modules)"
    )
    command = [sys.executable, "-c", script, *words]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()


@pytest.mark.real_time
def test_status_imports_neither_the_member_nor_the_client(tmp_path):
    """Scripts check each backup with it, and imports are most of its run time."""
    loaded = modules_loaded_by("snapshot", "status", exported_snapshot(tmp_path))
    assert "miniraft.etcd_files.snapshot.status" in loaded
    assert {"asyncio", "miniraft.client", "miniraft.member.member", "miniraft.server"}.isdisjoint(loaded)
    assert {"dataclasses", "lmdb", "miniraft.pb", "miniraft.storage.keyspace.keyspace"}.isdisjoint(loaded)


@pytest.mark.real_time
def test_restore_imports_nothing_that_only_a_running_member_needs(tmp_path):
    snapshot = exported_snapshot(tmp_path)
    loaded = modules_loaded_by("snapshot", "restore", snapshot, "--data-dir", tmp_path / "restored")
    assert "miniraft.tools.migrate.restore" in loaded
    assert {"asyncio", "ssl"}.isdisjoint(loaded)
    assert {"miniraft.member.member", "miniraft.storage.keyspace.keyspace"}.isdisjoint(loaded)


def test_status_checks_the_hash(tmp_path):
    snapshot = exported_snapshot(tmp_path)
    data = bytearray(snapshot.read_bytes())
    offset = data.index(b"value")
    data[offset] ^= 1  # the structure stays valid
    snapshot.write_bytes(data)
    code, out, err = run("snapshot", "status", snapshot)
    assert (code, out) == (1, "")
    assert "expected sha256" in err


def test_defrag_shrinks_the_store_and_keeps_its_data(data_dir):
    database = data_dir / "member" / "snap" / "db"
    store = LmdbStore(database)
    for number in range(200):
        store.put(Bucket.AUTH_ROLES, b"role%d" % number, bytes(20_000))
    store.commit_now()
    for number in range(200):
        store.delete(Bucket.AUTH_ROLES, b"role%d" % number)
    store.commit_now()
    kept = list(store.scan(Bucket.KEY))
    store.close()
    before = database.stat().st_size
    code, _, err = run("defrag", "--data-dir", data_dir)
    assert code == 0, err
    assert database.stat().st_size < before / 5
    store = LmdbStore(database)
    assert list(store.scan(Bucket.KEY)) == kept
    store.close()


def test_defrag_rejects_a_missing_database_and_an_etcd_database(tmp_path):
    code, _, err = run("defrag", "--data-dir", tmp_path)
    assert code == 1
    assert f"Error: Failed to defragment etcd data[{tmp_path}] (stat " in err
    (tmp_path / "member" / "snap").mkdir(parents=True)
    (tmp_path / "member" / "snap" / "db").write_bytes(b"")
    assert "use etcd's etcdutl" in run("defrag", "--data-dir", tmp_path)[2]


def test_migrate_says_what_to_do(data_dir):
    assert run("migrate", "--data-dir", data_dir, "--target-version", "3.6")[0] == 0
    for version, message in (("3.6.1", 'expected "X.Y"'), ("3.4", 'Minimal "3.5"')):
        code, _, err = run("migrate", "--data-dir", data_dir, "--target-version", version)
        assert code == 128
        assert message in err


def test_hashkv_at_a_revision(data_dir):
    code, out, _ = run("hashkv", data_dir, "--rev", "50")
    assert code == 0
    assert out.endswith(", 50, 20\n")
    code, _, err = run("hashkv", data_dir, "--rev", "10")
    assert code == 1
    assert "compacted" in err


@pytest.mark.programs
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish", "powershell"])
def test_completion(shell):
    code, out, _ = run("completion", shell)
    assert code == 0
    assert "etcdutl-py __complete" in out
    if shell == "bash":
        assert subprocess.run(["bash", "-n"], input=out, text=True).returncode == 0


def test_completes_commands_and_flags():
    assert run("__complete", "snapshot", "re")[1].startswith("restore")
    assert "--bump-revision\t" in run("__complete", "snapshot", "restore", "--b")[1]
    assert run("__complete", "ha")[1].startswith("hashkv")
