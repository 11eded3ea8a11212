"""A command that a signal stops leaves no temporary file behind."""

import gzip
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from miniraft.certs.directory import CertificateDirectory
from miniraft.common.stopping import cleaning_up_before_stopping
from miniraft.common.whole_file import whole_file
from miniraft.datadir.directory import DataDirectory, DataDirectoryError
from tests.support.etcdctl import run_ours, running
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import MINIRAFT, running_server
from tests.support.terminal import Terminal
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def _with_default_handlers():
    """Under nohup or in the background, the commands would inherit that a signal is ignored."""
    ignored = [n for n in (signal.SIGINT, signal.SIGHUP) if signal.getsignal(n) == signal.SIG_IGN]
    for number in ignored:
        signal.signal(number, lambda *_: None)
    yield
    for number in ignored:
        signal.signal(number, signal.SIG_IGN)


def python(program, *arguments, **options):
    command = [sys.executable, "-c", program, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, **options)


@pytest.mark.real_time
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP"])
def test_a_stopped_save_removes_only_its_own_file(tmp_path, name):
    backups = tmp_path / "backups"
    backups.mkdir()
    others = {"latest.db": b"earlier", "latest.db.0123456789abcdef.part": b"of an overlapping run"}
    for file, content in others.items():
        (backups / file).write_bytes(content)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        flags = (
            f"--endpoints=127.0.0.1:{silent.getsockname()[1]}",
            "--dial-timeout=1h",
            "--command-timeout=1h",
        )
        with running(tmp_path, *flags, "snapshot", "save", str(backups / "latest.db")) as save:
            until(lambda: len(list(backups.iterdir())) == 3, "the temporary file")
            save.process.send_signal(signal.Signals[name])
            assert save.process.wait(PATIENCE_SECONDS) == -signal.Signals[name]
            assert save.out + save.err == b""
    assert {file.name: file.read_bytes() for file in backups.iterdir()} == others


@pytest.fixture(scope="module")
def stopped_member(tmp_path_factory):
    """A directory with a member's data, and its snapshot in an archive."""
    directory = tmp_path_factory.mktemp("member")
    with running_server(directory, program=MINIRAFT) as address:
        assert run_ours("--endpoints", address, "put", "a", "1").code == 0
        saved = run_ours("--endpoints", address, "snapshot", "save", str(directory / "saved.db"))
        assert saved.code == 0
    (directory / "saved.db.gz").write_bytes(gzip.compress((directory / "saved.db").read_bytes()))
    return directory


# Runs a module as a program, which gets SIGHUP as soon as it has written a file into the current directory.
_STOPPED_WHILE_WRITING = """
import os, runpy, signal, sys
from miniraft.common import system
system.sync = lambda _: any(map(os.path.isfile, os.listdir())) and signal.raise_signal(signal.SIGHUP)
runpy.run_module(sys.argv.pop(1), None, "__main__")
"""


@pytest.mark.real_time
@pytest.mark.parametrize(
    "line",
    [
        "miniraft certs --out=.",
        "miniraft.tools.migrate.etcdutl snapshot export ARCHIVE exported.db",
        "miniraft rescue DATA --output=rescued.db",
    ],
)
def test_other_commands_leave_no_file_and_no_scratch_directory(stopped_member, tmp_path, line):
    data = next(stopped_member.rglob("member")).parent
    places = {"ARCHIVE": stopped_member / "saved.db.gz", "DATA": data}
    words = [places.get(word, word) for word in line.split()]
    done = python(_STOPPED_WHILE_WRITING, *words, cwd=tmp_path, env=os.environ | {"TMPDIR": str(tmp_path)})
    assert done.returncode == -signal.SIGHUP, done.stderr
    assert list(tmp_path.iterdir()) == []


_TWO_SIGNALS = """
import signal
from miniraft.common.stopping import cleaning_up_before_stopping
signal.signal(signal.SIGHUP, signal.SIG_IGN)
with cleaning_up_before_stopping():
    try:
        signal.raise_signal(signal.SIGHUP)
        print("ignored", flush=True)
        signal.raise_signal(signal.SIGTERM)
    finally:
        signal.raise_signal(signal.SIGTERM)
        print("cleaned up", flush=True)
"""


@pytest.mark.real_time
def test_nohup_is_respected_and_a_second_signal_does_not_interrupt_the_cleanup():
    done = python(_TWO_SIGNALS)
    assert (done.returncode, done.stdout) == (-signal.SIGTERM, "ignored\ncleaned up\n")


_SIGNAL_IN_A_FINALIZER = """
import signal, sys, time
from miniraft.common.stopping import cleaning_up_before_stopping
class Broken:
    def __del__(self):
        raise ValueError("another error")
class Interrupted:
    def __del__(self):
        signal.raise_signal(signal.Signals[sys.argv[1]])
with cleaning_up_before_stopping(), cleaning_up_before_stopping():
    try:
        Broken()
        Interrupted()
        time.sleep(3600)
    finally:
        print("cleaned up", flush=True)
"""


@pytest.mark.real_time
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP"])
def test_a_signal_stops_the_command_even_where_python_discards_exceptions(name):
    done = python(_SIGNAL_IN_A_FINALIZER, name)
    assert (done.returncode, done.stdout) == (-signal.Signals[name], "cleaned up\n")
    assert done.stderr.count("Exception ignored") == 1
    assert "ValueError: another error" in done.stderr


@pytest.mark.real_time
def test_a_discarded_sigterm_that_acts_as_ctrl_c_stops_a_command_in_the_background():
    in_background = "import signal; signal.signal(signal.SIGINT, signal.SIG_IGN)"
    program = _SIGNAL_IN_A_FINALIZER.replace("stopping()", "stopping(KeyboardInterrupt)")
    done = python(in_background + program, "SIGTERM")
    assert done.stdout == "cleaned up\n"
    assert done.stderr.endswith("KeyboardInterrupt\n")


@pytest.mark.real_time
def test_the_handlers_are_restored_and_any_thread_may_write():
    def handler_afterwards():
        with cleaning_up_before_stopping():
            pass
        return signal.getsignal(signal.SIGTERM), sys.unraisablehook

    before = signal.getsignal(signal.SIGTERM), sys.unraisablehook
    with ThreadPoolExecutor() as pool:
        assert pool.submit(handler_afterwards).result() == handler_afterwards() == before


# Runs etcdutl-py, which gets a signal while it copies the keys.
_STOPPED_WHILE_RESTORING = """
import signal, sys
from miniraft.etcd_files import packed
from miniraft.tools.migrate import restore
from miniraft.tools.migrate.etcdutl.__main__ import main
number = signal.Signals[sys.argv.pop(1)]
stop = lambda *_: signal.raise_signal(number)
if sys.argv.pop(1) == "unpacking":
    packed.taken = stop
else:
    restore.seed_store = stop
main()
"""


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("name", "step"), [("SIGTERM", "unpacking"), ("SIGTERM", "copying"), ("SIGHUP", "copying")]
)
def test_a_stopped_restore_prevents_a_start_and_removes_what_it_has_unpacked(
    stopped_member, tmp_path, name, step
):
    words = ("snapshot", "restore", stopped_member / "saved.db.gz", f"--data-dir={tmp_path / 'data'}")
    done = python(_STOPPED_WHILE_RESTORING, name, step, *words, env=os.environ | {"TMPDIR": str(tmp_path)})
    assert done.returncode == -signal.Signals[name], done.stderr
    assert list(tmp_path.iterdir()) == [tmp_path / "data"]
    with pytest.raises(DataDirectoryError, match="was interrupted"):
        DataDirectory(tmp_path / "data")


def test_library_code_installs_no_handler(tmp_path, monkeypatch):
    """It would replace one that `signal` cannot see, such as that of `faulthandler.register`."""
    installed = []
    monkeypatch.setattr(signal, "getsignal", lambda _: signal.SIG_DFL)
    monkeypatch.setattr(signal, "signal", lambda number, _: installed.append(number))
    with CertificateDirectory(tmp_path).locked(), whole_file(tmp_path / "file", replace=False):
        pass
    monkeypatch.undo()
    assert installed == []


@pytest.mark.slow
def test_a_backup_whose_terminal_is_closed_removes_its_file(tmp_path):
    (tmp_path / "backups").mkdir()
    with running_server(tmp_path, program=MINIRAFT) as address:
        words = ("miniraft", "backup", ".", f"--endpoints={address}")
        done = python(_STOPPED_WHILE_WRITING, *words, cwd=tmp_path / "backups")
    assert done.returncode == -signal.SIGHUP, done.stderr
    assert list((tmp_path / "backups").iterdir()) == []


# Runs `miniraft`, which gets SIGTERM in a finalizer once it has downloaded a snapshot.
_STOPPED_WHILE_VERIFYING = """
import runpy, signal, time
from miniraft.tools.backup import command
class Interrupted:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)
def verify(_):
    Interrupted()
    time.sleep(3600)
command._verify = verify
runpy.run_module("miniraft", None, "__main__")
"""


@pytest.mark.slow
def test_a_backup_that_is_stopped_after_its_download_ends_and_says_that_nothing_was_saved(tmp_path):
    with running_server(tmp_path, program=MINIRAFT) as address:
        words = ("backup", str(tmp_path / "backups"), f"--endpoints={address}")
        with Terminal(sys.executable, "-c", _STOPPED_WHILE_VERIFYING, *words) as terminal:
            assert terminal.finish() == -signal.SIGTERM
    assert terminal.text.splitlines()[-2:] == ["Saving: 100%", "Interrupted. No backup was saved."]
    assert list((tmp_path / "backups").iterdir()) == []
