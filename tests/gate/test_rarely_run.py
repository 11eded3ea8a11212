"""Test files without the prefix `test_`, which pytest collects only if they are named, stay runnable."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.gate.long_runs import TESTERS
from tests.gate.stages import nightly_stages

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def files():
    found = [
        path.relative_to(ROOT).as_posix()
        for path in sorted(ROOT.glob("tests/**/*.py"))
        if not path.name.startswith("test_") and re.search(rb"^def test_", path.read_bytes(), re.MULTILINE)
    ]
    assert found
    return found


def test_each_file_belongs_to_a_make_target(files):
    words = (ROOT / "Makefile").read_text().split()
    words += [word for stage in nightly_stages() for word in stage.command]
    words += [word for tester in TESTERS for line in tester.lines for word in line.split()]
    assert [file for file in files if file not in words] == []


@pytest.mark.slow
def test_each_file_is_collected_and_finds_its_fixtures(files):
    command = [sys.executable, "-m", "pytest", "--setup-plan", "-q", *files]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr
    assert [file for file in files if f"{file}::" not in done.stdout] == []
