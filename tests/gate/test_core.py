"""The core stays short, keeps the tests that core.txt names, and is not held up by a test that hangs."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.gate import core, durations, hangs
from tests.gate.choosing import choose
from tests.gate.stages import stages_of
from tests.support.patience import PATIENCE_SECONDS

ROOT = Path(__file__).parents[2]
# The sum over all workers, which makes about 20 minutes of `.ci/run` on two cores. To add a slow test, take
# another out of core.txt, and do not raise this.
BUDGET_SECONDS = 3100


@pytest.mark.parametrize(
    ("test", "markers", "is_in_core"),
    [
        ("other.py::test", {"real_time", "medium"}, True),
        ("other.py::test", {"slow"}, False),
        ("other.py::test", {"programs"}, False),
        ("part/a.py::test", {"slow"}, True),
        ("part/seeds.py::test[2]", set(), False),
        ("part/seeds.py::test[1]", {"slow"}, True),
    ],
)
def test_the_longest_rule_decides_and_otherwise_the_markers(test, markers, is_in_core):
    rules = {"part/seeds.py::test[1]": True, "part/": True, "part/seeds.py": False}
    assert core.is_in_core(test, markers, rules) == is_in_core


@pytest.fixture(scope="module")
def collected():
    """Whether it is in the core, for every test of the suite."""
    program = """
import pytest
class Plugin:
    def pytest_collection_finish(self, session):
        for item in session.items:
            print("night" if item.get_closest_marker("nightly") else "core", item.nodeid)
raise SystemExit(pytest.main(["--collect-only", "-qq", "-m", ""], [Plugin()]))
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr
    rows = (line.partition(" ") for line in done.stdout.splitlines())
    return {test: level == "core" for level, _, test in rows if level in ("core", "night")}


@pytest.mark.real_time
def test_each_rule_fits_a_test(collected):
    """Otherwise a test would leave the core unnoticed when it is renamed."""
    assert [rule for rule in core.RULES if not any(test.startswith(rule) for test in collected)] == []


@pytest.mark.real_time
def test_the_recorded_times_stay_within_the_budget(collected):
    assert durations.total_seconds(test for test in collected if collected[test]) <= BUDGET_SECONDS


@pytest.mark.real_time
def test_no_test_of_the_core_comes_near_the_limit_for_hangs(collected):
    """Each must also pass on a machine that is half as fast."""
    long = [test for test, seconds in durations.recorded().items() if 2 * seconds > hangs.INTERRUPT_SECONDS]
    assert [test for test in long if collected.get(test)] == []


@pytest.mark.parametrize(
    ("changed", "nightly_file"),
    [
        ("miniraft/compose/health.py", "tests/e2e/test_compose.py"),
        ("miniraft/member/healing/healer.py", "tests/chart/test_life_of_a_release.py"),
        ("miniraft/member/identity/remedies.py", "tests/e2e/test_printed_remedies.py"),
        ("miniraft/view/page/app.js", "tests/learn/cluster/test_web_page.py"),
        ("miniraft/client/connection.py", "tests/contention/test_contention.py"),
        ("miniraft/api/web/gateway.py", "tests/foreign/test_patroni.py"),
        ("docs/operating/backups.md", "tests/documentation/test_commands.py"),
    ],
)
def test_a_change_runs_the_nightly_tests_of_its_part(changed, nightly_file):
    assert (ROOT / changed).exists()
    assert (ROOT / nightly_file).exists()
    near = choose([changed], {nightly_file: "pass"}).near
    _lint, stage = stages_of(sorted(near), [], has_javascript=False)
    assert nightly_file in stage.command
    assert "-m" not in stage.command


HANGING = """
import pytest, time

@pytest.fixture
def hangs_at_its_end():
    yield
    time.sleep(600)

@pytest.mark.real_time
@pytest.mark.timeout(1800)
def test_once(): time.sleep(600)

@pytest.mark.real_time
def test_twice(hangs_at_its_end): time.sleep(600)
"""


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("test", "end_seconds", "words"),
    [
        ("test_once", 600, "Failed: Timeout (>0.2s)"),
        ("test_twice", 1, "test_new.py::test_twice hangs in spite of its timeout"),
    ],
)
def test_a_test_that_hangs_is_ended_and_named(tmp_path, test, end_seconds, words):
    (tmp_path / "conftest.py").write_text(
        "from tests.conftest import hangs, pytest_addoption, pytest_configure\n"
        f"hangs.INTERRUPT_SECONDS, hangs._END_SECONDS = 0.2, {end_seconds}"
    )
    (tmp_path / "test_new.py").write_text(HANGING)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-n1", "--limit-hangs", f"test_new.py::{test}"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
    )
    assert done.returncode != 0
    assert words in done.stdout + done.stderr
