"""What pytest selects by itself, and what it lets through from the user's terminal."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
MARKED = "tests/test_markers.py"  # it has quick tests and others

IN_A_WORKER = """
import os
from tests.support.environment import for_downloads

def test_variables():
    assert not {"https_proxy", "FORCE_COLOR", "ETCDCTL_ENDPOINTS"} & set(os.environ)
    assert os.environ["MINIRAFT_BEHIND_PROXY"] == "0"
    assert for_downloads()["https_proxy"] == "http://127.0.0.1:9"
    assert "SSL_CERT_FILE" not in for_downloads()
"""


def run_pytest(*words, **variables):
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *words]
    environment = {"PATH": os.environ["PATH"], **variables}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "is_quick"), [((), True), ((MARKED,), False), (("-m", "not slow"), False), (("-m", ""), False)]
)
def test_without_a_path_or_a_marker_only_the_quick_tests_run(words, is_quick):
    output = run_pytest("--collect-only", f"--override-ini=testpaths={MARKED}", *words)
    assert "test_a_parameter_implies_the_marker[miniraft]" in output
    assert ("test_a_parameter_implies_the_marker[etcd]" not in output) == is_quick
    assert ("only the quick tests" in output) == is_quick


@pytest.mark.slow
def test_only_installers_get_the_users_proxy(tmp_path):
    file = tmp_path / "test_worker.py"
    file.write_text(IN_A_WORKER)
    output = run_pytest(
        *("-p", "tests.conftest", "--numprocesses=1", f"--basetemp={tmp_path / 'inner'}", file),
        https_proxy="http://127.0.0.1:9",
        FORCE_COLOR="1",
        ETCDCTL_ENDPOINTS="127.0.0.1:9",
        MINIRAFT_BEHIND_PROXY="0",
    )
    assert "\x1b[1m1 passed" in output, "pytest itself still uses colour"
