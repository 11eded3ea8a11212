"""A start that fails for a file, a permission or a value ends in one line with cause and remedy."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest

from miniraft.testing import Etcd
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require

pytestmark = pytest.mark.real_time


ANY_PORT = "http://127.0.0.1:0"
URL_FLAGS = ("listen-client", "advertise-client", "listen-peer", "initial-advertise-peer")
# Without its capabilities, root is subject to permissions.
UNPRIVILEGED = ("setpriv", "--bounding-set=-all", "--inh-caps=-all") if os.geteuid() == 0 else ()


@pytest.fixture(scope="module")
def used_directory(tmp_path_factory, other_programs):
    require(
        not UNPRIVILEGED or shutil.which("setpriv"), "setpriv", "install util-linux, or do not run as root"
    )
    directory = tmp_path_factory.mktemp("used")
    with Etcd(folder=directory) as etcd:
        etcd.client.put("a", "b")
    return next(directory.rglob("member")).parent


def last_line(directory, preparation, *flags):
    command = [*UNPRIVILEGED, sys.executable, "-m", "miniraft", "--data-dir=my data", *flags]
    command += [f"--{flag}-urls={ANY_PORT}" for flag in URL_FLAGS]
    result = subprocess.run(
        ["sh", "-c", f'{preparation}\nexec "$@"', "-", *command],
        cwd=directory,
        env={key: value for key, value in os.environ.items() if not key.startswith("ETCD")},
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
    )
    assert result.returncode == 1
    assert "Traceback" not in result.stderr
    last = json.loads(result.stderr.splitlines()[-1])
    return f"{last['error']} ({last['fix']})" if "fix" in last else last["error"]


@pytest.mark.parametrize(
    "change",
    ["0 .", "0 member/snap", "0 member/snap/db", "0 member/wal/*", "a-w member/wal", "0 member/format"],
)
def test_a_missing_permission_and_its_remedy(used_directory, tmp_path, change):
    shutil.copytree(used_directory, tmp_path / "my data")
    line = last_line(tmp_path, f"(cd 'my data' && chmod {change})")
    assert "permission denied" in line.lower()
    subprocess.run(re.search(r"(chown .*)\)$", line)[1], shell=True, check=True, cwd=tmp_path)
    fixed = [tmp_path / "my data", *(tmp_path / "my data").rglob("*")]
    assert all(path.stat().st_mode & 0o600 == 0o600 for path in fixed)


@pytest.mark.parametrize(
    ("preparation", "flag", "cause", "remedy"),
    [
        ("touch log", "--wal-dir=log", "Not a directory", "--wal-dir"),
        ("ln -s loop loop", "--data-dir=loop", "symbolic links", "correct the symbolic link"),
        (
            "mkdir parent; chmod 500 parent",
            "--data-dir=parent/a",
            "Permission denied",
            "mkdir -p parent/a; chown",
        ),
        # The limit would also truncate cached bytecode.
        ("export PYTHONDONTWRITEBYTECODE=1; ulimit -f 8", "--name=a", "File too large", "ulimit -f"),
        ("touch log; chmod 0 log", "--log-outputs=log", "Permission denied", "write to it"),
        ("", "--name=\udcff", "--name is not UTF-8", "write"),
        ("", "--initial-cluster=default=http://a..b:1", "a..b", "--initial-advertise-peer-urls"),
    ],
)
def test_other_causes(tmp_path, preparation, flag, cause, remedy):
    line = last_line(tmp_path, preparation, flag)
    assert cause in line
    assert remedy in line.partition(cause)[2]
