"""What stops a release, and the workflows. `python -m tests.release rehearse` tries the rest."""

import subprocess

import pytest

from tests.release import steps
from tests.support.requirements import require_program

FILES = {
    "pyproject.toml": '[project]\nversion = "1.2.3"',
    "miniraft/common/version.py": 'RELEASE = "1.2.3"  # a remark',
    "chart/Chart.yaml": 'apiVersion: v2\nversion: 1.2.3\nappVersion: "1.2.3"',
}


@pytest.mark.parametrize("outdated", FILES)
def test_the_tag_and_all_files_must_name_one_version(tmp_path, outdated):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert steps.version_of("v1.2.3", tmp_path) == "1.2.3"
    with pytest.raises(steps.ReleaseError, match=r"the tag 1\.2\.4"):
        steps.version_of("v1.2.4", tmp_path)
    (tmp_path / outdated).write_text(FILES[outdated].replace('"1.2.3"', '"1.2.2"'))
    with pytest.raises(steps.ReleaseError, match=outdated):
        steps.version_of("v1.2.3", tmp_path)


def test_nothing_is_published_while_a_part_is_missing(tmp_path, monkeypatch):
    monkeypatch.setattr(steps, "run", lambda *words, **_: pytest.fail(f"it ran {words}"))
    release = steps.Release("1.2.3", "127.0.0.1:1/owner/name", tmp_path)
    for file in (*release.packages, release.chart, release.image_file("amd64")):
        file.touch()
    with pytest.raises(steps.ReleaseError, match=r"arm64\.tar is missing"):
        steps.publish(release, ["amd64", "arm64"], None)


@pytest.mark.programs
def test_actionlint_accepts_the_workflows():
    require_program("actionlint")
    files = sorted((steps.ROOT / ".github/workflows").iterdir())
    done = subprocess.run(["actionlint", *files], capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
