"""No file in the user's folder is imported by our processes, whatever its name."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.common.child_python import python_command
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.real_time


ROOT = Path(__file__).parents[2]
NAMES = {*sys.stdlib_module_names, "click", "google", "lmdb", "uvloop", "yaml"}


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    """A folder with a file for nearly every module. One that is imported ends the process."""
    directory = tmp_path_factory.mktemp("users")
    # `python -m` imports these before any code of ours can run. They differ even between patch releases.
    of_runpy = run(directory, sys.executable, "-S", "-c", "import runpy, sys; print(*sys.modules)").split()
    for name in NAMES.difference(of_runpy):
        (directory / f"{name}.py").write_text("import os\nos.write(2, __file__.encode())\nos._exit(99)\n")
    return directory


def run(directory, *words):
    environment = {key: value for key, value in os.environ.items() if not key.startswith(("ETCD", "PYTHON"))}
    done = subprocess.run(
        words, cwd=directory, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS * 3
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        "-m miniraft --help",
        "-metcdctl_py help",
        "-m miniraft.tools.migrate.etcdutl help",
        "-m miniraft.certs --help",
        "-m miniraft.sim --runs 2 --processes 2 --nodes 1 --seconds 1",
    ],
)
def test_a_module_run_as_a_program(directory, words):
    assert run(directory, sys.executable, *words.split())


SCRIPT = """
import io, os, sys
from etcdctl_py.cli import run
from miniraft.cli.console import Console
from miniraft.testing import Etcd, EtcdCluster

def etcdctl(*words):
    console = Console(io.BytesIO(), sys.stdout.buffer, sys.stderr.buffer, dict(os.environ))
    assert run(list(words), console) == 0

def use():
    with EtcdCluster(1) as cluster, Etcd() as etcd:
        for endpoint in (cluster.endpoint("n1"), etcd.endpoint):
            etcdctl("--endpoints", endpoint, "snapshot", "save", sys.argv[1])
    etcdctl("snapshot", "status", sys.argv[1])

class Finder:  # this process is the user's own, and must not find the files itself
    def find_spec(self, name, target=None): ...

sys.path_importer_cache[os.getcwd()] = Finder()
sys.path.insert(0, os.getcwd())  # as pytest and `python script.py` do
use()
"""


def test_the_processes_that_we_start(directory, tmp_path):
    assert " kB" in run(directory, sys.executable, "-P", "-c", SCRIPT, str(tmp_path / "backup.db"))


def test_a_users_own_module_keeps_its_directory(tmp_path):
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "__init__.py").write_text("import miniraft")
    (tmp_path / "mine" / "__main__.py").write_text("import other")
    (tmp_path / "other.py").write_text("print('found')")
    assert run(tmp_path, sys.executable, "-m", "mine") == "found\n"


def test_a_clone_runs_without_being_installed():
    assert "version" in run(ROOT, sys.executable, "-S", "-m", "etcdctl_py", "version")


def test_packages_that_a_program_has_put_on_its_path_are_passed_on(tmp_path, monkeypatch):
    (tmp_path / "bundled-1.dist-info").mkdir()
    (tmp_path / "bundled.py").write_text("print('found')")
    monkeypatch.syspath_prepend(tmp_path)
    assert run(ROOT, *python_command("import bundled")) == "found\n"
