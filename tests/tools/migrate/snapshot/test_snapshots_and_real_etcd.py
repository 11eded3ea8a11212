"""Snapshots of the real etcd restore into miniraft, and the other way round."""

import hashlib
import json
import shutil
import time
from contextlib import closing
from http.client import HTTPConnection

import pytest

from miniraft.common.revision_clock import revision_at
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.etcd_files.snapshot.contents import BoltContents, value_of
from miniraft.etcd_files.snapshot.opening import open_contents
from miniraft.member.membership.member_list import decode_member
from miniraft.storage.store import Bucket
from tests.support.etcdctl import last_error, with_key_count
from tests.support.server_under_test import MINIRAFT, running_etcd, running_server
from tests.support.waiting import until
from tests.tools.migrate.snapshot.conftest import client_of, etcdutl, etcdutl_py, save, serving_miniraft

FORMATS = ("simple", "json", "fields", "table")


def check_same(client, recorded):
    assert client.revision() == recorded.revision
    assert client.everything() == recorded.pairs
    assert client.everything(recorded.earlier_revision) == recorded.earlier_pairs
    assert client.hash(recorded.revision) == recorded.hash


@pytest.fixture(scope="module")
def restored(recorded, tmp_path_factory):
    """A miniraft data directory, restored from etcd's snapshot with its history."""
    directory = tmp_path_factory.mktemp("restored") / "data"
    result = etcdutl_py("snapshot", "restore", recorded.path, "--data-dir", directory, "--bump-revision=0")
    assert result.returncode == 0, result.stderr
    return directory


@pytest.fixture(scope="module")
def exported(restored, tmp_path_factory):
    """A snapshot written by miniraft."""
    path = tmp_path_factory.mktemp("exported") / "snapshot.db"
    result = etcdutl_py("snapshot", "export", restored, path)
    assert result.returncode == 0, result.stderr
    return path


def test_the_reader_finds_the_data_that_etcd_serves(recorded):
    contents = BoltContents(recorded.path)
    contents.verify_hash(lambda *_: None)
    buckets = {
        name: [pair for run in runs for pair in zip(*run, strict=True)] for name, runs in contents.walk()
    }
    stored = {value for _, value in buckets[b"key"]}
    assert stored.issuperset(recorded.pairs)
    assert len(buckets[b"key"]) > len(recorded.pairs)
    assert [key for key, _ in buckets[b"authUsers"]] == [b"ada"]
    assert [key for key, _ in buckets[b"authRoles"]] == [b"reader"]
    assert [key for key, _ in buckets[b"lease"]] == [(77).to_bytes(8, "big")]
    assert decode_member(buckets[b"members"][0][1]).name == "real"


@pytest.mark.parametrize("form", FORMATS)
def test_status_output_is_etcdutls_but_for_the_count_of_keys(recorded, exported, form):
    for path in (recorded.path, exported):
        theirs = etcdutl("snapshot", "status", path, "-w", form)
        ours = etcdutl_py("snapshot", "status", path, "-w", form)
        assert theirs.returncode == 0, theirs.stderr
        expected = with_key_count(_upstream_table(theirs.stdout), len(recorded.pairs))
        assert (ours.stdout, ours.returncode) == (expected, 0)


def _upstream_table(drawn):
    """Some builds draw tables with box characters; upstream's are `+---+`."""
    return drawn.translate(str.maketrans("┌┬┐├┼┤└┴┘─│", "+++++++++-|"))


def test_hashkv_of_every_file_matches_the_server(recorded, restored, exported):
    for path in (recorded.path, restored, exported):
        found = json.loads(etcdutl_py("hashkv", path, "-w", "json").stdout)
        assert (found["hash"], found["compactRevision"]) == recorded.hash
        assert found["hashRevision"] == recorded.revision


def test_restore_keeps_everything_but_the_membership(recorded, restored):
    store = LmdbStore(restored / "member" / "snap" / "db")
    contents = BoltContents(recorded.path)
    try:
        for bucket, name in (
            (Bucket.KEY, b"key"),
            (Bucket.LEASE, b"lease"),
            (Bucket.AUTH_USERS, b"authUsers"),
        ):
            theirs = [pair for run in contents.runs(name) for pair in zip(*run, strict=True)]
            assert list(store.scan(bucket)) == theirs
        members = [decode_member(value) for _, value in store.scan(Bucket.MEMBERS)]
        assert [(member.name, member.peer_urls) for member in members] == [
            ("default", ("http://localhost:2380",))
        ]
    finally:
        contents.close()
        store.close()


def test_members_get_the_ids_that_etcdutl_gives_them(recorded, restored, tmp_path):
    assert etcdutl("snapshot", "restore", recorded.path, "--data-dir", tmp_path / "data").returncode == 0
    theirs = BoltContents(tmp_path / "data" / "member" / "snap" / "db")
    store = LmdbStore(restored / "member" / "snap" / "db")
    assert [key for key, _ in store.scan(Bucket.MEMBERS)] == next(theirs.runs(b"members"))[0]
    theirs.close()
    store.close()


def test_miniraft_serves_a_restored_etcd_snapshot(recorded, restored, tmp_path):
    shutil.copytree(restored, tmp_path / "data")
    with serving_miniraft(tmp_path) as client:
        check_same(client, recorded)
        assert client.put(b"new", b"1").header.revision == recorded.revision + 1


def test_etcd_serves_a_restored_miniraft_snapshot(recorded, exported, tmp_path):
    result = etcdutl("snapshot", "restore", exported, "--data-dir", tmp_path / "data")
    assert result.returncode == 0, result.stderr
    with running_etcd(tmp_path) as address, client_of(address) as client:
        check_same(client, recorded)
        assert client.put(b"new", b"1").header.revision == recorded.revision + 1
        client.delete(b"\0", b"\0")  # makes etcd split, merge and free the exported pages
        client.compact(recorded.revision + 2)
        save(address, tmp_path / "again.db")
    status = etcdutl("snapshot", "status", tmp_path / "again.db", "-w", "json")
    assert json.loads(status.stdout)["revision"] == recorded.revision + 2


def cluster_version(address):
    with closing(HTTPConnection(address)) as connection:
        connection.request("GET", "/version")
        return json.load(connection.getresponse())["etcdcluster"]


@pytest.mark.programs
def test_a_snapshot_names_no_version_that_an_etcd_would_refuse(tmp_path):
    """etcd 3.6 stops if the cluster version or the storage version in a restored file is above its own."""
    with running_server(tmp_path, program=MINIRAFT) as address:
        until(lambda: cluster_version(address) == "3.7.0")
        save(address, tmp_path / "saved.db")
    with open_contents(tmp_path / "data") as store:
        assert value_of(store, b"cluster", b"clusterVersion") == b"3.7.0"
    assert etcdutl_py("snapshot", "export", tmp_path / "data", tmp_path / "exported.db").returncode == 0
    for name in ("saved.db", "exported.db"):
        with open_contents(tmp_path / name) as snapshot:
            assert value_of(snapshot, b"cluster", b"clusterVersion") is None
            assert value_of(snapshot, b"meta", b"storageVersion") is None
            assert value_of(snapshot, b"meta", b"term") is not None  # by which 3.6 recognises 3.5's format


def test_exporting_a_snapshot_removes_its_cluster_version(recorded, tmp_path):
    assert etcdutl_py("snapshot", "export", recorded.path, tmp_path / "new.db").returncode == 0
    with open_contents(recorded.path) as old, open_contents(tmp_path / "new.db") as new:
        assert [value_of(snapshot, b"cluster", b"clusterVersion") for snapshot in (old, new)] == [
            b"3.5.0",
            None,
        ]
    assert (
        etcdutl("snapshot", "restore", tmp_path / "new.db", "--data-dir", tmp_path / "data").returncode == 0
    )


def test_an_exported_snapshot_ends_with_its_hash(exported):
    data = exported.read_bytes()
    assert data[-32:] == hashlib.sha256(data[:-32]).digest()
    assert len(data) % 4096 == 32


@pytest.mark.parametrize(
    ("missing_bytes", "message"),
    [(32, "missing hash"), (8192 + 32, "missing hash"), (8192, "expected sha256")],
)
def test_etcdutl_refuses_a_truncated_export(exported, tmp_path, missing_bytes, message):
    """The meta pages are written first, so they are valid even in an incomplete file."""
    cut = tmp_path / "cut.db"
    cut.write_bytes(exported.read_bytes()[:-missing_bytes])
    result = etcdutl("snapshot", "restore", cut, "--data-dir", tmp_path / "data")
    assert result.returncode == 1
    assert message in last_error(result.stderr)


def test_bump_revision_is_exact_on_etcd_and_a_minimum_here(recorded, tmp_path):
    flags = ("--bump-revision", "1000000", "--mark-compacted")
    for run, directory in ((etcdutl, tmp_path / "theirs"), (etcdutl_py, tmp_path / "ours")):
        result = run("snapshot", "restore", recorded.path, "--data-dir", directory / "data", *flags)
        assert result.returncode == 0, result.stderr
    bumped = recorded.revision + 1_000_000
    with running_etcd(tmp_path / "theirs") as address, client_of(address) as client:
        assert (client.revision(), client.everything()) == (bumped, recorded.pairs)
    by_clock = revision_at(time.time())
    with serving_miniraft(tmp_path / "ours") as client:
        assert client.revision() >= by_clock > bumped
        assert client.everything() == recorded.pairs


def test_hash_errors_match_etcdutl(recorded, tmp_path):
    data = recorded.path.read_bytes()
    (tmp_path / "bare.db").write_bytes(data[:-32])
    (tmp_path / "wrong.db").write_bytes(data[:-1] + bytes([data[-1] ^ 1]))
    for name in ("bare.db", "wrong.db"):
        last_lines = []
        for run in (etcdutl, etcdutl_py):
            target = tmp_path / f"data-{run.__name__}"
            result = run("snapshot", "restore", tmp_path / name, "--data-dir", target)
            assert result.returncode == 1
            last_lines.append(last_error(result.stderr))
            shutil.rmtree(target, ignore_errors=True)
        assert last_lines[0] == last_lines[1]


def test_database_of_a_real_data_directory(recorded, tmp_path):
    """A database copied from etcd's data directory has no hash."""
    theirs = tmp_path / "theirs"
    assert etcdutl("snapshot", "restore", recorded.path, "--data-dir", theirs).returncode == 0
    source = theirs / "member" / "snap" / "db"
    result = etcdutl_py("snapshot", "restore", source, "--data-dir", tmp_path / "ours", "--skip-hash-check")
    assert result.returncode == 0, result.stderr
    assert "last acknowledged writes may be missing" in result.stderr
    ours, original = (etcdutl_py("hashkv", path, "-w", "json").stdout for path in (tmp_path / "ours", source))
    assert ours == original


@pytest.mark.programs
def test_usage_errors_match_etcdutl(tmp_path):
    for arguments in (
        ("snapshot", "status"),
        ("snapshot", "status", "/nowhere"),
        ("snapshot", "restore", "x", "--data-dir", tmp_path / "d", "--bump-revision", "5"),
        ("defrag",),
        ("nonsense",),
        ("version", "--nonsense"),
    ):
        results = [etcdutl(*arguments), etcdutl_py(*arguments)]
        assert results[0].returncode == results[1].returncode, arguments
        last = [last_error(result.stderr).replace("etcdutl-py", "etcdutl") for result in results]
        assert last[1] in results[0].stderr, arguments
