"""Stored data opens, whole: what each release wrote is served by today's member and read by etcdutl-py."""

import json

import pytest

from miniraft.datadir.layout import FORMAT
from miniraft.datadir.upgrade import STEPS
from miniraft.testing import Etcd
from miniraft.tools.migrate.etcdutl.commands import run
from tests.promises.contents import Caller, data_of, membership_of
from tests.promises.stored import BUMPED, FORMATS, expected, files_in, unpack
from tests.support.etcdctl import run_ours
from tests.tools.rescue.operating import rescued

each_format = pytest.mark.parametrize("number", FORMATS)
each_directory = pytest.mark.parametrize("name", ["killed", "joined"])


def serving(root):
    return Etcd(f"--data-dir={root}", "--log-level=error", folder=root.parent)


def etcdutl(*words):
    outcome = run_ours(*map(str, words), run=run)
    assert outcome.code == 0, outcome
    return outcome


def test_each_earlier_format_has_test_data_and_steps_that_lead_to_todays():
    for number in range(1, int(FORMAT.split()[1])):
        assert str(number) in FORMATS
        found = f"miniraft {number}\n"
        while found != FORMAT:
            _, found = STEPS[found]


@pytest.mark.real_time
@each_format
@each_directory
def test_a_member_serves_all_that_the_release_did_and_goes_on(number, name, tmp_path):
    root = unpack(number, tmp_path) / name
    with serving(root) as etcd:
        assert {"data": data_of(etcd.url), "membership": membership_of(etcd.url)} == expected(number, name)
        Caller(etcd.url, "alice")("kv/put", key=b"alice/after", value=b"the upgrade")
        Caller(etcd.url, "root")("maintenance/defragment")
        before = data_of(etcd.url)
        etcd.restart()
        assert data_of(etcd.url) == before
    assert (root / "member" / "format").read_text() == FORMAT
    assert [path.name for path in (root / "member" / "snap").iterdir()] == ["db"]


@each_format
@pytest.mark.parametrize(
    ("source", "answers"), [("snapshot.db", "snapshot"), ("copy.db", "snapshot"), ("joined", "joined")]
)
@pytest.mark.slow
def test_a_snapshot_a_copied_keyspace_and_a_directory_can_be_restored(number, source, answers, tmp_path):
    unpack(number, tmp_path)
    (tmp_path / "killed" / "member" / "snap" / "db").rename(tmp_path / "copy.db")
    without_hash = [] if source == "snapshot.db" else ["--skip-hash-check"]
    flags = ("--data-dir", tmp_path / "restored", "--bump-revision=0", *without_hash)
    etcdutl("snapshot", "restore", tmp_path / source, *flags)
    with serving(tmp_path / "restored") as etcd:
        assert data_of(etcd.url) == expected(number, answers)["data"]


@each_format
@pytest.mark.parametrize(("name", "answers"), [("killed", "snapshot"), ("joined", "joined")])
def test_etcdutl_reads_a_directory_without_changing_it(number, name, answers, tmp_path):
    root = unpack(number, tmp_path) / name
    data, before = expected(number, answers)["data"], files_in(root)
    exported = etcdutl("snapshot", "export", root, tmp_path / "exported.db")
    assert ("more entries than its store" in exported.error_text) == (name == "killed")
    for source in (root, root / "member" / "snap" / "db", tmp_path / "exported.db"):
        status = json.loads(etcdutl("snapshot", "status", source, "-w", "json").out)
        hashed = json.loads(etcdutl("hashkv", source, "-w", "json").out)
        assert (status["revision"], hashed["hash"]) == (data["revision"], data["hash"])
    assert "Nothing to do" in etcdutl("migrate", "--data-dir", root, "--target-version", "3.6").error_text
    assert files_in(root) == before


@each_format
@each_directory
@pytest.mark.slow
def test_etcdutl_defragments_a_directory(number, name, tmp_path):
    root = unpack(number, tmp_path) / name
    is_earlier = (root / "member" / "format").read_text() != FORMAT
    assert ("upgraded the data directory" in etcdutl("defrag", "--data-dir", root).error_text) == is_earlier
    with serving(root) as etcd:
        assert data_of(etcd.url) == expected(number, name)["data"]


@pytest.mark.real_time
def test_a_restored_directory_of_format_7_is_bumped_at_its_first_start(tmp_path):
    restored = expected("6", "snapshot")["data"]
    with serving(unpack(BUMPED, tmp_path) / "marked") as etcd:
        bumped = int(Caller(etcd.url, "root")("kv/put", key=b"after")["header"]["revision"]) - 1
        served = data_of(etcd.url)
    assert min(map(int, served["history"])) == bumped > 10**9
    assert served["history"][str(bumped)] == restored["history"][str(restored["revision"])]
    assert all(served[part] == restored[part] for part in ("leases", "users", "roles"))


@pytest.mark.real_time
def test_a_bump_in_a_log_of_format_7_is_replayed_by_a_member_and_by_rescue(tmp_path):
    root, answers = unpack(BUMPED, tmp_path) / "bumped", expected(BUMPED, "bumped")
    code, report = rescued(root, "--output", tmp_path / "rescued.db")
    assert (code, report["revision"]) == (0, answers["data"]["revision"]), report
    with serving(root) as etcd:
        assert {"data": data_of(etcd.url), "membership": membership_of(etcd.url)} == answers
