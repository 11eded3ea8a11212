"""Every script in scripts/ produces its expected output.

MINIRAFT_REWRITE_SCRIPTS=1 rewrites the scripts with the actual output. Review the diff before committing.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.raft.story import ScriptRunner

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.txt"))


def test_there_are_scripts():
    assert len(SCRIPTS) >= 12


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
def test_script(script):
    expected = script.read_text(encoding="utf-8")
    actual = ScriptRunner().run(expected)
    if os.environ.get("MINIRAFT_REWRITE_SCRIPTS") == "1":
        script.write_text(actual, encoding="utf-8")
        return
    assert actual == expected
