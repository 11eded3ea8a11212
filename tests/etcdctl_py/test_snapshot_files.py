"""`snapshot status` and `snapshot restore`, against the real etcdctl, and a backup and restore drill."""

import contextlib
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from miniraft.cli.console import Console
from miniraft.datadir.disk import DirectoryLock
from miniraft.tools.migrate.etcdutl import commands as etcdutl
from tests.support.etcdctl import assert_equal, run_ours, run_process, run_real, with_key_count
from tests.support.free_ports import free_port
from tests.support.narrow_faults import patch_in_this_thread
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import launch
from tests.support.server_under_test import MINIRAFT, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


def saved(address, path):
    """Saves a snapshot with puts, an overwrite and a deletion in it."""
    for words in (("put", "a", "1"), ("put", "a", "2"), ("put", "b", "1"), ("del", "b")):
        assert run_ours("--endpoints", address, *words).code == 0
    assert run_ours("--endpoints", address, "snapshot", "save", str(path)).code == 0
    return path


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory):
    """A miniraft snapshot, for tests in which the kind of server does not matter."""
    directory = tmp_path_factory.mktemp("snapshot")
    with running_server(directory, program=MINIRAFT) as address:
        return saved(address, directory / "snapshot.db")


@pytest.fixture(scope="module")
def each_snapshot(server, tmp_path_factory):
    """A snapshot of each kind of server."""
    return saved(server, tmp_path_factory.mktemp("snapshot") / "snapshot.db")


@pytest.fixture
def etcdutl_in_process(monkeypatch):
    """Runs etcdutl-py, which does the work, in this process: a subprocess takes ten times as long."""
    monkeypatch.setattr(
        Console, "run", lambda console, words, _: etcdutl.run(words[words.index("snapshot") :], console)
    )


# --- status ---


@pytest.mark.programs
@pytest.mark.usefixtures("etcdutl_in_process")
@pytest.mark.parametrize("output_format", ["simple", "json", "fields", "protobuf", "xml"])
def test_status_is_shown_alike(each_snapshot, output_format):
    words = ("snapshot", "status", str(each_snapshot), "-w", output_format)
    real, ours = run_real(*words), run_ours(*words)
    assert_equal(replace(real, out=with_key_count(real.out, 1)), ours, words)
    assert (ours.code == 0) == (output_format in {"simple", "json", "fields"})


@pytest.mark.programs
def test_status_draws_a_table_of_the_same_values(each_snapshot):
    path = str(each_snapshot)
    metrics = with_key_count(run_real("snapshot", "status", path).out, 1).decode().strip().split(", ")
    ours = run_process("--write-out=table", "snapshot", "status", path)
    rule, head, _, cells, _ = ours.out.decode().splitlines()
    assert set(rule) == {"+", "-"}
    assert [cell.strip() for cell in head.strip("|").split("|")] == [
        *("HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE")
    ]
    assert [cell.strip() for cell in cells.strip("|").split("|")] == metrics


@pytest.mark.programs
def test_the_format_may_come_from_the_variable(snapshot):
    """As everywhere else; the real etcdctl ignores the variable for this one command."""
    words = ("snapshot", "status", str(snapshot))
    ours = run_process(*words, environment={"ETCDCTL_WRITE_OUT": "json"})
    assert ours.out == with_key_count(run_real(*words, "-w", "json").out, 1)


@pytest.mark.programs
@pytest.mark.usefixtures("etcdutl_in_process")
def test_the_status_of_an_empty_store(program, tmp_path):
    path = str(tmp_path / "empty.db")
    with running_server(tmp_path, program=program) as address:
        assert run_ours("--endpoints", address, "snapshot", "save", path).code == 0
    for output_format in ("simple", "json", "fields"):
        words = ("snapshot", "status", path, "-w", output_format)
        assert run_ours(*words).out == with_key_count(run_real(*words).out, 0)


@pytest.mark.programs
@pytest.mark.parametrize("command", ["status", "restore"])
def test_the_deprecation_comes_first_and_names_both_programs(snapshot, tmp_path, command):
    flags = ("--data-dir", str(tmp_path / "data")) if command == "restore" else ()
    words = ("snapshot", command, str(snapshot), *flags)
    ours = run_process(*words)
    first, second = ours.error_text.splitlines()[:2]
    assert ours.code == 0
    assert (first, second) == (
        f"Deprecated: Use `etcdutl snapshot {command}` or `etcdutl-py snapshot {command}` instead.",
        "",
    )
    shared, _, _ = first.partition(" or ")
    assert run_real("snapshot", command).error_text.startswith(shared)


# --- errors ---


@pytest.mark.programs
@pytest.mark.usefixtures("etcdutl_in_process")
@pytest.mark.parametrize(
    "words",
    [
        "status",
        "status a b",
        "status nothing-here",
        "restore",
        "restore a b",
        "restore FILE --data-dir TAKEN",
        "restore FILE --data-dir NEW --bump-revision 5",
        "restore FILE --data-dir NEW --mark-compacted",
    ],
)
def test_errors_are_equal(snapshot, tmp_path, monkeypatch, words):
    (tmp_path / "taken").mkdir()
    (tmp_path / "taken" / "file").touch()
    monkeypatch.chdir(tmp_path)
    names = {"FILE": str(snapshot), "TAKEN": "taken"}
    real, ours = (
        run("snapshot", *[names.get(word, new if word == "NEW" else word) for word in words.split()])
        for run, new in ((run_real, "theirs"), (run_ours, "ours"))
    )
    assert_equal(real, ours, words)
    assert ours.code != 0


@pytest.mark.programs
@pytest.mark.parametrize(
    "words",
    [
        "status FILE --bump-revision 1",
        "restore FILE --bump-revision=-1",
        "restore FILE --initial-memory-map-size=x",
        "restore FILE --mark-compacted=x",
    ],
)
def test_bad_flags_give_the_same_error(words):
    real, ours = (run("snapshot", *words.split()) for run in (run_real, run_ours))
    assert (ours.code, ours.last_error) == (real.code, real.last_error)
    assert ours.out == b""


@pytest.mark.programs
@pytest.mark.usefixtures("etcdutl_in_process")
@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("nothing-here --data-dir data", "nothing-here: no such file or directory"),
        ("FILE --data-dir data --name other", 'couldn\'t find local name "other" in the initial cluster'),
    ],
)
def test_restore_errors_name_the_same_cause(snapshot, tmp_path, monkeypatch, words, cause):
    monkeypatch.chdir(tmp_path)
    words = ["snapshot", "restore", *words.replace("FILE", str(snapshot)).split()]
    real, ours = (run(*words) for run in (run_real, run_ours))
    assert ours.code == real.code == 1
    assert cause in ours.last_error
    assert cause in real.last_error


@pytest.mark.programs
def test_a_file_name_is_not_parsed_as_a_flag_and_the_working_directory_is_not_imported(
    snapshot, tmp_path, monkeypatch
):
    (tmp_path / "-w").write_bytes(snapshot.read_bytes())
    for name in ("json.py", "miniraft.py"):
        (tmp_path / name).write_text("raise SystemExit(99)")
    monkeypatch.chdir(tmp_path)
    ours = run_ours("snapshot", "status", "--", "-w")
    assert (ours.code, ours.out) == (0, with_key_count(run_real("snapshot", "status", str(snapshot)).out, 1))


# --- restore ---


def test_restore_passes_on_every_flag(each_snapshot, tmp_path):
    """The report ends with the command that starts the member, and the log is in --wal-dir."""
    bare = tmp_path / "copied.db"
    bare.write_bytes(each_snapshot.read_bytes()[:-32])
    peer, cluster = "http://127.0.0.1:7", "b=http://127.0.0.1:8,a=http://127.0.0.1:7"
    data, log = tmp_path / "my data", tmp_path / "log"
    flags = (
        *("--data-dir", str(data), f"--wal-dir={log}", "--name=a", "--initial-cluster", cluster),
        *("--initial-cluster-token", "salt", f"--initial-advertise-peer-urls={peer}", "--skip-hash-check"),
        *("--bump-revision=0x3e8", "--mark-compacted", "--initial-memory-map-size", "20", "-w", "xml"),
    )
    before = int(run_ours("snapshot", "status", str(each_snapshot)).out.split(b", ")[1])
    ours = run_ours("snapshot", "restore", str(bare), *flags)
    assert (ours.code, ours.out) == (0, b""), ours.error_text
    assert list(log.iterdir())
    assert f"revision {before + 1000}" in ours.error_text
    start = ours.error_text.splitlines()[-1]
    expected = (f"'--data-dir={data}'", f"--wal-dir={log}", "--name=a", cluster, "token=salt", peer)
    assert all(text in start for text in expected), start


# --- the drill ---


class ControlPlane:
    """One member with TLS for its clients, started as a static pod starts it."""

    def __init__(self, directory, ca):
        self.directory = directory
        self.ca_file = ca.cert_file
        self.pair = ca.issue("controlplane")
        self.client = f"https://127.0.0.1:{free_port()}"
        self.peer = f"http://127.0.0.1:{free_port()}"

    @contextlib.contextmanager
    def running(self, data_dir):
        command = [
            *(sys.executable, "-m", "miniraft", "--name=controlplane", f"--data-dir={data_dir}"),
            *(f"--listen-client-urls={self.client}", f"--advertise-client-urls={self.client}"),
            *(f"--listen-peer-urls={self.peer}", f"--initial-advertise-peer-urls={self.peer}"),
            *(f"--initial-cluster=controlplane={self.peer}", "--client-cert-auth=true"),
            *(f"--cert-file={self.pair.cert_file}", f"--key-file={self.pair.key_file}"),
            f"--trusted-ca-file={self.ca_file}",
        ]
        process = launch(command, self.directory / "member.log")
        try:
            self._wait(process)
            yield
        finally:
            process.terminate()
            try:
                process.wait(PATIENCE_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def _wait(self, process):
        def log():
            return (self.directory / "member.log").read_text(errors="replace")[-2000:]

        def serves():
            assert process.poll() is None, log()
            return self.etcdctl("get", "x", check=False).code == 0

        until(serves, log)

    def etcdctl(self, *words, check=True):
        """Runs etcdctl-py with the flags that Kubernetes courses use."""
        flags = (
            *(f"--endpoints={self.client}", f"--cacert={self.ca_file}"),
            *(f"--cert={self.pair.cert_file}", f"--key={self.pair.key_file}"),
        )
        outcome = run_process(*words[:2], *flags, *words[2:], environment={"ETCDCTL_API": "3"})
        assert outcome.code == 0 or not check, outcome.error_text
        return outcome


@pytest.mark.slow
def test_the_backup_and_restore_drill(tmp_path, ca):
    """Put, save, status, lose the data, restore with --data-dir alone, start on it as before, get."""
    machine = ControlPlane(tmp_path, ca)
    backup, restored = str(tmp_path / "backup.db"), str(tmp_path / "etcd-from-backup")
    with machine.running(tmp_path / "etcd"):
        machine.etcdctl("put", "pod", "running")
        assert machine.etcdctl("snapshot", "save", backup).out.decode() == f"Snapshot saved at {backup}\n"
        status = run_process("snapshot", "status", backup, "--write-out=table")
        assert "TOTAL KEYS" in status.out.decode()
        assert machine.etcdctl("del", "pod").out == b"1\n"
    outcome = machine.etcdctl("snapshot", "restore", backup, f"--data-dir={restored}")
    assert Path(restored, "member", "wal").is_dir(), outcome.error_text
    with machine.running(restored):
        assert machine.etcdctl("get", "pod").out == b"pod\nrunning\n"
        machine.etcdctl("put", "pod", "again")


@pytest.mark.programs
def test_a_snapshot_goes_to_standard_output(server, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    expected = run_real("snapshot", "status", str(saved(server, tmp_path / "file.db"))).out
    ours = run_process("--endpoints", server, "snapshot", "save", "-")
    assert ours.code == 0, ours.error_text
    assert [path.name for path in tmp_path.iterdir()] == ["file.db"]
    Path("piped.db").write_bytes(ours.out)
    assert run_real("snapshot", "status", "piped.db").out == expected
    assert run_real("snapshot", "restore", "piped.db").code == 0, "it checks the hash at the end"


def test_a_snapshot_does_not_go_to_a_terminal():
    words = ("--endpoints", f"127.0.0.1:{free_port()}", "snapshot", "save", "-")
    ends = os.openpty()
    try:
        done = subprocess.run(
            [sys.executable, "-m", "etcdctl_py", *words], stdout=ends[1], stderr=subprocess.PIPE
        )
    finally:
        for end in ends:
            os.close(end)
    assert done.returncode == 5
    assert b"standard output is a terminal" in done.stderr


def test_a_new_volume_can_be_restored_to_and_defragmented(snapshot, tmp_path):
    (tmp_path / "lost+found").mkdir()
    assert (
        run_ours("snapshot", "restore", str(snapshot), "--data-dir", str(tmp_path), run=etcdutl.run).code == 0
    )
    assert (tmp_path / "lost+found").is_dir()
    ours = run_ours("defrag", "--data-dir", str(tmp_path), environment={"ETCDCTL_ENDPOINTS": "unix:///none"})
    assert ours.code == 0, ours.error_text
    assert "Defragmented" in ours.error_text


def test_defrag_waits_for_the_directory_as_long_as_timeout_says(snapshot, tmp_path, monkeypatch):
    assert (
        run_ours("snapshot", "restore", str(snapshot), "--data-dir", str(tmp_path), run=etcdutl.run).code == 0
    )
    words, lock = ("defrag", "--data-dir", str(tmp_path)), DirectoryLock(tmp_path)
    for flags in ((), ("--timeout=200ms",)):
        assert "another process" in run_ours(*words, *flags, run=etcdutl.run).last_error
    patch_in_this_thread(monkeypatch, etcdutl.time, "sleep", lambda _: lock.release())
    assert "Defragmented" in run_ours(*words, "--timeout=0", run=etcdutl.run).error_text


def test_a_pipe_is_refused_with_advice(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    assert "save it to a file first" in run_ours("snapshot", "status", str(tmp_path / "pipe")).error_text
