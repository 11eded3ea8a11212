"""The record of durations, and the order of the files."""

import json
import os
import subprocess
import sys

import pytest

from tests.gate import durations


def test_a_long_file_begins_early_and_the_others_keep_their_order():
    short = {f"short{number}": 1 for number in range(100)}
    files = durations.order(short | {"medium": 10, "long": 50}, workers=4)
    assert files[0] == "long"
    assert 40 < files.index("medium") < 60
    assert [file for file in files if file in short] == list(short)


def test_the_record_keeps_what_did_not_run_and_drops_what_is_quick_or_gone(tmp_path):
    record, test = tmp_path / "record", "tests/gate/durations.py::update"
    record.write_text(f"9 {test}[kept]\n9 {test}[quick]\n9 {test}_gone\n9 gone.py::test\n")
    durations.update({f"{test}[quick]": 0.2, f"{test}[a b]": 30.2}, record)
    assert durations.recorded(record) == {f"{test}[kept]": 9, f"{test}[a b]": 30}


@pytest.mark.slow
def test_a_run_with_workers_notes_the_tests_that_passed(tmp_path):
    (tmp_path / "conftest.py").write_text("from tests.conftest import pytest_configure")
    (tmp_path / "test_new.py").write_text(
        "import pytest, time\n@pytest.mark.slow\ndef test_a(): time.sleep(0.1)\ndef test_b(): pytest.skip()"
    )
    environment = os.environ | {"PYTHONPATH": str(durations.ROOT)}
    subprocess.run([sys.executable, "-m", "pytest", "-n1", "."], cwd=tmp_path, env=environment, check=True)
    noted = json.loads((tmp_path / ".pytest_cache/v/miniraft/durations").read_text())
    assert list(noted) == ["test_new.py::test_a"]
    assert noted["test_new.py::test_a"] >= 0.1
