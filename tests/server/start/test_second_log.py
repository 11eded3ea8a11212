"""A restore without the member's --wal-dir leaves a log in the data directory, which the old log hides."""

import shutil

import pytest

from miniraft.server.server import start_server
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
