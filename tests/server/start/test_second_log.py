"""A restore without the member's --wal-dir leaves a log in the data directory, which the old log hides."""

import shutil
import subprocess

import pytest

from miniraft.datadir.mixtures import explain_hidden_log
from miniraft.server.server import start_server
from miniraft.tools.migrate.restore import RestoreRequest, restore_snapshot
from tests.promises.stored import files_in, unpack
from tests.support.processes import MINIRAFT
from tests.support.servers import single_config
from tests.support.waiting import run_with_timeout


@pytest.mark.real_time
@pytest.mark.parametrize("default_directory", ["missing", "empty", "a link", "another log"])
def test_a_restart_warns_only_of_a_log_that_it_does_not_use(tmp_path, logged, default_directory):
    async def scenario():
        config = single_config(tmp_path, wal_dir=str(used), unsafe_no_fsync=True)
        await (await start_server(config)).stop()
        {
            "missing": lambda: None,
            "empty": default.mkdir,
            "a link": lambda: default.symlink_to(used),
            "another log": lambda: shutil.copytree(used, default),
        }[default_directory]()
        await (await start_server(config)).stop()

    used, default = tmp_path / "wal", tmp_path / "m1" / "member" / "wal"
    run_with_timeout(scenario())
    warnings = [message for level, message, _ in logged if level == "warn" and "--wal-dir" in message]
    assert len(warnings) == (default_directory == "another log")


SEGMENTS = {"miniraft": b"MRWL", "etcd": bytes([4, 0, 0, 0, 0, 0, 0, 0x84])}  # their first bytes


@pytest.mark.parametrize("program", SEGMENTS)
@pytest.mark.parametrize("in_wal_dir", [*SEGMENTS, "empty", "missing"])
def test_only_a_log_of_the_same_program_may_hide_another(tmp_path, program, in_wal_dir):
    root, wal = tmp_path / "data", tmp_path / "wal"
    hidden = root / "member" / "wal"
    hidden.mkdir(parents=True)
    if program == "miniraft":
        (root / "member" / "format").write_text("miniraft 7\n")
    if in_wal_dir != "missing":
        wal.mkdir()
    if in_wal_dir in SEGMENTS:
        (wal / "0.wal").write_bytes(SEGMENTS[in_wal_dir])
    assert not explain_hidden_log(root, wal)
    (hidden / "0.wal").write_bytes(SEGMENTS[program])
    assert (f"there is one in {hidden}" in explain_hidden_log(root, wal)) == (in_wal_dir != program)
    assert not explain_hidden_log(root, hidden)


@pytest.mark.real_time
def test_a_member_that_was_restored_without_its_wal_dir_is_told_so(tmp_path):
    root = tmp_path / "data"
    restore_snapshot(RestoreRequest(unpack("7", tmp_path / "backup") / "snapshot.db", root))
    restored = files_in(root)
    urls = [f"--listen-{port}-urls=http://127.0.0.1:0" for port in ("client", "peer")]
    flags = [
        f"--data-dir={root}",
        f"--wal-dir={root}/wal",
        "--advertise-client-urls=http://127.0.0.1:0",
        *urls,
    ]
    ended = subprocess.run([*MINIRAFT, *flags], capture_output=True, text=True)
    assert ended.returncode == 1
    assert f"there is one in {root}/member/wal" in ended.stderr
    assert "member remove" not in ended.stderr
    assert files_in(root) == restored
