"""Under gevent and eventlet the fixture works, and a member in a thread fails with the cause."""

import subprocess
import sys

import pytest

from tests.support.patience import PATIENCE_SECONDS

PATCHES = {
    "gevent": "import gevent.monkey; gevent.monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
    "only queues": "import gevent.monkey; gevent.monkey.patch_all(thread=False)",
}
TESTS = """
import pytest
from miniraft.testing import Etcd, ServerError

def test_fixture(etcd):
    etcd.client.put("key", "value")
    etcd.restart()
    assert etcd.client.get("key").text == "value"

def test_class():
    with pytest.raises(ServerError, match="gevent or eventlet"), Etcd():
        pass
"""
# A member starts its last thread for its first commit. A thread that starts after the patch would hang
# with a lock that Python needs to exit, and whether that happens would depend on timing.
PATCH_LATE = """
import threading, time
from miniraft.testing import Etcd

with Etcd():
    while not any(thread.name.startswith("store") and thread.is_alive() for thread in threading.enumerate()):
        time.sleep(0.01)
    """

pytestmark = pytest.mark.slow


def run_python(directory, *words):
    command = [sys.executable, *words]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=PATIENCE_SECONDS)


@pytest.mark.parametrize("patch", PATCHES)
def test_a_patch_in_conftest(patch, tmp_path):
    (tmp_path / "conftest.py").write_text(PATCHES[patch])
    (tmp_path / "test_it.py").write_text(TESTS)
    done = run_python(tmp_path, "-m", "pytest", "-q")
    assert done.returncode == 0, done.stdout


@pytest.mark.parametrize("patch", ["gevent", "eventlet"])
def test_a_patch_while_the_member_runs(patch, tmp_path):
    done = run_python(tmp_path, "-c", PATCH_LATE + PATCHES[patch])
    assert "ServerError: gevent or eventlet" in done.stderr
