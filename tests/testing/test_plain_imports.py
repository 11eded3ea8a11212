"""pytest rewrites the assertions of a user's tests, and having miniraft installed does not disturb it."""

import os
import subprocess
import sys

import pytest

from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.real_time


# pytest does this by itself for an installed wheel, but not for every editable installation.
PLUGIN = """
import pytest
pytest.register_assert_rewrite("miniraft", "etcdctl_py")
"""
TEST = """
import sys
import pytest

def test_it(etcd):
    with pytest.raises(AssertionError, match="assert 3 == 4"):
        assert len("abc") == 4
    by_pytest = {
        name for name, module in sys.modules.items()
        if name.startswith("miniraft") and type(module.__loader__) is type(__loader__)
    }
    # Other import hooks pass a search on with keywords, as importlib's documentation names them.
    for finder in sys.meta_path:
        assert finder.find_spec("no_such_module", None, target=None) is None
    # These are imported before we can do anything about it.
    assert by_pytest == {"miniraft", "miniraft.testing", "miniraft.testing.plain_imports"}
"""


def test_pytest_compiles_the_users_tests_but_not_the_server(tmp_path):
    (tmp_path / "as_installed.py").write_text(PLUGIN)
    (tmp_path / "test_it.py").write_text(TEST)
    plugins = ["-p", "as_installed", "-p", "miniraft.testing.plugin"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *plugins, "test_it.py"],
        cwd=tmp_path,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def run_beside_us(directory, test, *, before=""):
    """Runs a test that uses none of our fixtures, with warnings as errors."""
    (directory / "as_installed.py").write_text(PLUGIN)
    (directory / "test_it.py").write_text(test)
    words = ["-q", "-W", "error", "-p", "as_installed", "-p", "miniraft.testing.plugin", "test_it.py"]
    done = subprocess.run(
        [sys.executable, "-c", f"{before}\nimport pytest\nraise SystemExit(pytest.main({words}))"],
        cwd=directory,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_program_may_import_us_before_it_starts_pytest(tmp_path):
    run_beside_us(tmp_path, "def test_it(): ...", before="import miniraft, etcdctl_py")


UNRELATED_TEST = """
import sys

def test_it():
    package = sys.modules["miniraft.testing"]
    for name in dir(package):  # as freezegun does with every module
        getattr(package, name)
    ours = {name.removeprefix("miniraft.") for name in sys.modules if name.startswith("miniraft.")}
    assert ours == {"common", "common.system", "testing", "testing.plain_imports", "testing.plugin"}
"""


def test_a_run_without_our_fixtures_imports_only_the_plugin(tmp_path):
    run_beside_us(tmp_path, UNRELATED_TEST)


FAKED_PLATFORM_TEST = """
import sys, pytest

@pytest.fixture
def on_a_mac(monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin" if sys.platform != "darwin" else "linux")

def test_that_fakes_the_platform(on_a_mac, etcd):
    etcd.client.put("a", "b")

def test_that_fakes_nothing(etcd):
    from miniraft.common.system import IS_MACOS
    assert IS_MACOS == (sys.platform == "darwin")
    etcd.client.put("a", "b")
"""


def test_a_test_that_fakes_the_platform_spoils_no_fixture(tmp_path):
    run_beside_us(tmp_path, FAKED_PLATFORM_TEST)
