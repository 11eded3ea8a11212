"""The README's Python example passes as the test that it says it is."""

import re
import subprocess
import sys

import pytest

from tests.documentation.clones import ENVIRONMENT, ROOT
from tests.documentation.pages import blocks


@pytest.mark.real_time
def test_the_python_example(tmp_path):
    readme = (ROOT / "README.md").read_text()
    (example,) = (block.text for block in blocks(readme) if block.kind == "python")
    name = re.search(r"run `pytest (\S+)`", readme)[1]
    (tmp_path / name).write_text(example)
    command = [sys.executable, "-m", "pytest", name]
    done = subprocess.run(command, cwd=tmp_path, env=ENVIRONMENT, capture_output=True, text=True, timeout=300)
    assert "1 passed" in done.stdout, done.stdout + done.stderr
