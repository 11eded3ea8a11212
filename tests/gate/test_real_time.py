"""No test in real time gets into `make test` unnoticed, and a failure is easy to report."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.gate.real_time import SMOKE_TESTS
from tests.support.patience import PATIENCE_SECONDS

ROOT = Path(__file__).parents[2]
MAX_SMOKE_LINES = 12

SETTINGS = """
[pytest]
addopts = -p tests.conftest -p no:cacheprovider
markers =
    real_time
    medium
    slow
    programs
    nightly
    smoke
"""
KINDS = """
import asyncio, contextlib, socket, subprocess, threading, time
import pytest, uvloop
from miniraft.sim.programs.virtual_time import VirtualLoop
from miniraft.sim.world import Scheduler

@pytest.fixture(scope="module")
def process():
    subprocess.run(["true"])

@pytest.mark.real_time
def test_marked(process): time.sleep(0)

def test_process(process): pass
def test_thread(): threading.Thread().start()
def test_sleep(): time.sleep(0)
def test_asyncio(): asyncio.run(asyncio.sleep(0))
def test_uvloop(): uvloop.run(asyncio.sleep(0))

def test_connection():
    with socket.create_server(("127.0.0.1", 0)) as server, contextlib.suppress(BaseException):
        socket.create_connection(server.getsockname()).close()

def test_virtual_time():
    with contextlib.closing(VirtualLoop(Scheduler())) as loop:
        loop.run_until_complete(asyncio.sleep(0))
"""
WITH_A_LOG = """
import pytest

@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    (tmp_path_factory.mktemp("cluster") / "n1.log").write_text("the last words of n1")

@pytest.mark.parametrize("name", ["it's right", "it's wrong"])
def test_cluster(cluster, name):
    assert "right" in name
"""


def run_in(directory, *command):
    (directory / "pytest.ini").write_text(SETTINGS)
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS
    )
    return done.stdout.splitlines()


@pytest.mark.real_time
def test_each_kind_of_real_time_fails_without_the_marker(tmp_path):
    (tmp_path / "test_kinds.py").write_text(KINDS)
    lines = run_in(tmp_path, sys.executable, "-m", "pytest", "-vvrfp", "test_kinds.py")
    summary = [line for line in lines if line.startswith(("FAILED", "PASSED"))]
    outcomes = {line.split()[1].partition("::")[2]: line for line in summary}
    assert {name for name, line in outcomes.items() if line.startswith("PASSED")} == {
        "test_virtual_time",
        "test_marked",
    }
    for name, sign in {
        "test_process": "starts a process",
        "test_thread": "starts a thread",
        "test_sleep": "sleeps",
        "test_asyncio": "runs an event loop on the real clock",
        "test_uvloop": "runs an event loop on the real clock",
        "test_connection": "opens a connection",
    }.items():
        assert sign in outcomes[name]


@pytest.mark.real_time
@pytest.mark.parametrize("workers", [0, 1])
def test_the_output_ends_with_the_failed_test_its_logs_and_a_command_that_repeats_it(tmp_path, workers):
    (tmp_path / "test_logs.py").write_text(WITH_A_LOG)
    *_, test, directory, _, command = run_in(tmp_path, sys.executable, "-m", "pytest", f"-n{workers}")
    assert test.strip() == "test_logs.py::test_cluster[it's wrong]"
    saved = tmp_path / directory.strip()
    assert [log.read_text() for log in saved.rglob("n1.log")] == ["the last words of n1"]
    assert 'assert "right" in name' in (saved / "report.txt").read_text()
    assert any("= 1 failed in " in line for line in run_in(tmp_path, *shlex.split(command)))


def test_the_exceptions_are_few_and_exist():
    assert len(SMOKE_TESTS) <= MAX_SMOKE_LINES
    for line in SMOKE_TESTS:
        file, _, function = line.partition("::")
        assert f"def {function}" in (ROOT / file).read_text(), line
