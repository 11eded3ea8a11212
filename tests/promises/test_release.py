"""A release can be named: its version is the same everywhere, and higher than that of earlier ones."""

import json
import subprocess
import tomllib
import urllib.request
from pathlib import Path

import pytest

from miniraft.common.version import RELEASE, SERVER_VERSION
from tests.promises.releases import LAST_RELEASE, LAST_VERSION, RELEASES
from tests.support.etcdctl import run_ours
from tests.support.processes import MINIRAFT
from tests.support.requirements import require
from tests.support.server_under_test import running_server

ROOT = Path(__file__).parents[2]


def test_the_package_has_the_version_and_it_is_higher_than_the_last_release():
    assert tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"] == RELEASE
    page = (ROOT / "docs" / "operating" / "upgrade.md").read_text()
    assert f"This one is {RELEASE}." in page
    assert tuple(map(int, LAST_VERSION.split("."))) < tuple(map(int, RELEASE.split(".")))
    assert f"\n## {RELEASE}\n" in (ROOT / "CHANGELOG.md").read_text()


def test_each_entry_of_the_changelog_begins_with_whom_it_concerns():
    entries = [line for line in (ROOT / "CHANGELOG.md").read_text().splitlines() if line.startswith("- ")]
    assert entries
    assert [entry for entry in entries if not entry.startswith("- **If ")] == []


def test_the_manual_and_the_chart_roll_only_from_the_last_release():
    assert f"older than {LAST_VERSION}, follow" in (ROOT / "docs" / "operating" / "upgrade.md").read_text()
    checks = (ROOT / "chart" / "templates" / "upgrade-checks.yaml").read_text()
    assert f'$oldestToRoll := "{LAST_VERSION}"' in checks


def test_the_manual_rolls_back_to_the_last_release():
    page = (ROOT / "docs" / "operating" / "upgrade.md").read_text()
    assert f"`{LAST_RELEASE}` is {LAST_VERSION}." in page
    assert f"git checkout {LAST_RELEASE}\n" in page


@pytest.mark.programs
def test_each_earlier_release_has_the_version_that_the_list_gives():
    for version, commit in RELEASES:
        shown = subprocess.run(["git", "show", f"{commit}:pyproject.toml"], cwd=ROOT, capture_output=True)
        require(
            shown.returncode == 0, f"the release {commit}", "run the tests in a git clone with its history"
        )
        assert tomllib.loads(shown.stdout.decode())["project"]["version"] == version, commit


@pytest.mark.real_time
def test_the_programs_name_the_release():
    lines = subprocess.run([*MINIRAFT, "--version"], capture_output=True, text=True).stdout.splitlines()
    assert lines[:2] == [f"etcd Version: {SERVER_VERSION}", f"Git SHA: none (miniraft {RELEASE})"]
    assert f"VERSION:\n\tminiraft {RELEASE}\n" in run_ours("--help").out.decode()


@pytest.mark.real_time
def test_a_member_names_the_release_in_its_log_and_its_metrics(tmp_path):
    with (
        running_server(tmp_path, program=MINIRAFT, own_flags=()) as address,
        urllib.request.urlopen(f"http://{address}/metrics") as metrics,
    ):
        assert f'miniraft_version{{version="{RELEASE}"}} 1' in metrics.read().decode()
    log = map(json.loads, (tmp_path / "server.log").read_text().splitlines())
    (start,) = [line for line in log if line["msg"] == "starting"]
    assert (start["version"], start["miniraft-version"]) == (SERVER_VERSION, RELEASE)
