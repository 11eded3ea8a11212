"""A wheel, installed outside the checkout and without the extra, as a user has it."""

import contextlib
import os
import re
import shlex
import subprocess
import sys
import sysconfig
import urllib.request
from pathlib import Path

import pytest

from tests.support.browser import running_browser, wait_for_text
from tests.support.environment import for_downloads
from tests.support.requirements import require
from tests.support.venvs import plain_environment

ROOT = Path(__file__).parents[3]
PIP = ("--quiet", "--disable-pip-version-check", "--no-deps")
pytestmark = [pytest.mark.timeout(1800), pytest.mark.programs]


def run(directory, *words):
    return subprocess.run(words, cwd=directory, env=plain_environment(), capture_output=True, text=True)


@pytest.fixture(scope="module")
def miniraft(tmp_path_factory):
    """The installed program. Its dependencies are links to ours, because installing them takes long."""
    directory = tmp_path_factory.mktemp("wheel")
    build = [sys.executable, "-m", "pip", "wheel", *PIP, ROOT]
    built = subprocess.run(build, cwd=directory, env=for_downloads(), capture_output=True, text=True)
    require(built.returncode == 0, "hatchling, to build a wheel", f"pip said: {built.stderr[-500:]}")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory / "venv"], check=True)
    (packages,) = directory.glob("venv/lib/python*/site-packages")
    for ours in Path(sysconfig.get_path("purelib")).iterdir():
        if not re.search(r"miniraft|wasmsh|\.pth$|__pycache__", ours.name):
            (packages / ours.name).symlink_to(ours)
    python = directory / "venv" / "bin" / "python"
    installed = run(directory, python, "-m", "pip", "install", "--no-compile", *PIP, *directory.glob("*.whl"))
    assert installed.returncode == 0, installed.stderr
    return python.with_name("miniraft")


@contextlib.contextmanager
def serving(directory, *words):
    """Yields the URL that a command prints. It has to end on SIGTERM, and leave no files."""
    environment = plain_environment() | {"TMPDIR": str(directory)}
    with subprocess.Popen(
        words, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True
    ) as process:
        try:
            urls = (re.search(r"http://127\.0\.0\.1:\d\d+/\S*", line) for line in process.stdout)
            yield next(filter(None, urls))[0]
        finally:
            process.terminate()
            process.communicate()
    assert (process.returncode, os.listdir(directory)) == (0, [])  # noqa: PTH208


def test_the_error_installs_the_extra_and_then_the_playground_runs(miniraft, tmp_path):
    refused = run(tmp_path, miniraft, "playground", "--port", "0")
    assert refused.returncode == 1
    assert "a third party's build of Pyodide" in refused.stderr
    remedy = shlex.split(refused.stderr.splitlines()[-1])
    assert Path(remedy[0]).parent == miniraft.parent
    installed = run(tmp_path, *remedy)
    require(installed.returncode == 0, "the extra 'playground'", f"pip said: {installed.stderr[-500:]}")

    with serving(tmp_path, miniraft, "playground", "--port", "0") as url, running_browser() as browser:
        page = browser.new_page()
        page.set_default_timeout(300_000)
        page.goto(url)
        wait_for_text(page, "#leads", "leads in term")

    written = run(tmp_path, miniraft, "playground", "--output", "site")
    assert written.returncode == 0, written.stderr
    assert "a modified build of Pyodide by a third party" in written.stderr
    assert {"index.html", "code.zip", "controls.js"} < {file.name for file in (tmp_path / "site").iterdir()}


def test_the_view_serves_its_page(miniraft, tmp_path, etcd):
    endpoints = f"--endpoints={etcd.host}:{etcd.port}"
    with serving(tmp_path, miniraft, "view", "--plain", "--listen", "0", endpoints) as url:
        root = url.rpartition("/")[0]
        with urllib.request.urlopen(f"{root}/app.js") as answer:
            assert answer.read() == (ROOT / "miniraft" / "view" / "page" / "app.js").read_bytes()
