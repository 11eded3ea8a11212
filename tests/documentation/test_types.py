"""The Python examples pass `mypy --strict`, each as a file of its own in a user's project."""

import re
import subprocess
import sys

import pytest

from tests.documentation.clones import ROOT
from tests.documentation.pages import blocks

# If the client's types were Any, every example would pass.
MISTAKES = """\
from miniraft.client import AsyncClient, Client, Lock
Client().get("a").text
AsyncClient().put("a", "1").revision
Client().put("a", 1)
lock: Lock = AsyncClient().lock("a")
"""


@pytest.mark.slow
def test_every_example_passes_and_mistakes_are_found(tmp_path):
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md")):
        for block in blocks(page.read_text()):
            if block.kind == "python":
                assert "type: ignore" not in block.text, page
                name = f"{page.stem.replace('-', '_')}_md_{block.line}.py"
                (tmp_path / name).write_text("\n" * block.line + block.text)  # with the page's line numbers
    programs = list((ROOT / "docs" / "examples").rglob("*.py"))
    assert len([*tmp_path.iterdir(), *programs]) >= 25
    (tmp_path / "mistakes.py").write_text(MISTAKES)
    command = [sys.executable, "-m", "mypy", "--strict", "--config-file=", "--no-color-output", "."]
    command += programs
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    wrong = re.findall(r"^(.+): error: ", done.stdout, re.MULTILINE)
    assert wrong == [f"mistakes.py:{line}" for line in (2, 3, 4, 5)], done.stdout + done.stderr
