"""Which tests a change selects, in a small project."""

import subprocess
from pathlib import Path

import pytest

from tests.gate import changed
from tests.gate.choosing import affects_everything, choose
from tests.support.requirements import require_program

TEXTS = {
    "miniraft/__main__.py": "def main():\n    from miniraft.server import node",
    "miniraft/cli/overview.py": "TABLE = ['miniraft.tools.rescue.command']",
    "miniraft/server/node.py": "from miniraft.http.frames import Frame",
    "miniraft/http/frames.py": "Frame = 1",
    "miniraft/tools/rescue/command.py": "import miniraft.gone",
    "miniraft/client/__init__.py": "import_module(name)",
    "miniraft/client/lazy.py": "pass",
    "tests/support/members.py": "COMMAND = ['-m', 'miniraft']",
    "tests/support/frames.py": "from miniraft.http import frames",
    "tests/http/test_own.py": "pass",
    "tests/a/conftest.py": "from miniraft.client import Client",
    "tests/a/test_helper.py": "import tests.support.frames",
    "tests/b/test_member.py": "'''No rescue.'''\nfrom tests.support.members import COMMAND",
    "tests/b/test_tool.py": "run('miniraft rescue data'); read('docs/page.md')",
    "tests/test_reader.py": "pass",
}


@pytest.mark.parametrize(
    ("path", "near", "far"),
    [
        ("miniraft/http/frames.py", "helper own", "member reader tool"),
        ("miniraft/tools/rescue/command.py", "", "reader tool"),
        ("miniraft/gone.py", "", "reader tool"),
        ("miniraft/client/lazy.py", "", "helper reader"),
        ("miniraft/client/data.json", "", "helper reader"),
        ("tests/support/members.py", "member", "reader"),
        ("tests/a/conftest.py", "helper", "reader"),
        ("tests/http/blocks/one.bin", "own", "reader"),
        ("tests/b/test_tool.py", "tool", "reader"),
        ("tests/b/test_deleted.py", "", "reader"),
        ("docs/page.md", "tool", "reader"),
    ],
)
def test_a_change_selects(path, near, far):
    chosen = [
        sorted(Path(file).stem.removeprefix("test_") for file in files) for files in choose([path], TEXTS)
    ]
    assert chosen == [near.split(), far.split()]


@pytest.mark.parametrize("path", ["pyproject.toml", "Dockerfile", "tests/conftest.py", "unknown/file"])
def test_in_doubt_everything_runs(path):
    assert affects_everything(path)


@pytest.mark.programs
def test_it_sees_commits_edits_moves_and_new_files(tmp_path, monkeypatch):
    require_program("git")
    monkeypatch.chdir(tmp_path)
    script = """
        commit() { git add . && git -c user.name=a -c user.email=a@example.com commit -qm message; }
        git init -q -b main && for name in same edited moved; do echo $name >$name; done && commit
        git checkout -qb work && mv moved committed && commit && echo >>edited && touch new
    """
    subprocess.run(["sh", "-ec", script], check=True)
    assert changed.changed_since("main") == {"moved", "committed", "edited", "new"}
