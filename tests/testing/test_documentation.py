"""Runs the code examples of docs/programming/testing.md verbatim."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.real_etcd import real_binary

PAGE = (Path(__file__).parents[2] / "docs" / "programming" / "testing.md").read_text()
EXAMPLES = re.findall(r"^```python\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)


def run(directory, *examples, options=()):
    """Runs code as a user's tests. Returns pytest's exit code and output."""
    for number, code in enumerate(examples):
        (directory / f"test_{number}.py").write_text(code)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--color=no", *options, "."]
    ended = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    assert ended.stderr == ""
    return ended.returncode, ended.stdout


pytestmark = [pytest.mark.timeout(600), pytest.mark.slow]


def test_every_example_passes(tmp_path):
    code, output = run(tmp_path, *EXAMPLES)
    assert code == 0, output
    tests = sum(example.count("\ndef test_") + example.startswith("def test_") for example in EXAMPLES)
    assert f"{tests} passed" in output


WHICH_PROGRAM = """
from urllib.request import urlopen

def test_one_member(etcd):
    assert b"go_goroutines" in urlopen(f"{etcd.url}/metrics").read()
    etcd.client.put("key", "value")
    etcd.stop()
    assert not etcd.running
    etcd.start()
    assert etcd.client.get("key").text == "value"
    etcd.reset()
    assert etcd.client.get("key") is None
    assert etcd.client.put("key", "value").revision == 2

def test_cluster(etcd_cluster):
    assert b"go_goroutines" in urlopen(f"{etcd_cluster.url('n1')}/metrics").read()
"""


@pytest.mark.programs
def test_an_option_runs_the_fixtures_on_the_real_etcd(tmp_path):
    with_fixtures = [example for example in EXAMPLES if "(etcd_cluster:" in example]
    options = [f"--etcd-program={real_binary('etcd')}"]
    code, output = run(tmp_path, *with_fixtures, WHICH_PROGRAM, options=options)
    assert code == 0, output
    assert "4 passed, 2 skipped" in output


def test_a_missing_program_is_named(tmp_path):
    command = [sys.executable, "-m", "pytest", "--etcd-program=no-such-etcd"]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert ended.returncode == pytest.ExitCode.USAGE_ERROR
    assert "--etcd-program=no-such-etcd: there is no such program" in ended.stderr


def test_the_described_bug_is_found_and_replayed(tmp_path):
    (right,) = [example for example in EXAMPLES if "simulate(" in example]
    few, many = "simulate(two_shops, runs=10)", "simulate(two_shops, runs=300)"
    assert "if_=[lock.held], " in right
    assert few in right
    wrong = right.replace("if_=[lock.held], ", "").replace(few, many)
    code, output = run(tmp_path, wrong)
    assert code == 1, output
    assert "assert sold.count(True) <= 50" in output
    again = re.search(r"simulate\(two_shops, seed=\d+, runs=1\)", output)[0]
    code, repeated = run(tmp_path, wrong.replace(many, again))
    assert code == 1, repeated

    def error_lines(text):
        return [re.sub("0x[0-9a-f]+", "", line) for line in text.splitlines() if line.startswith("E")]

    assert error_lines(repeated) == error_lines(output)
