"""The workflow that publishes the site."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.requirements import require

WORKFLOW = Path(__file__).parents[2] / ".github" / "workflows" / "site.yml"


@pytest.mark.programs
def test_actionlint_accepts_it():
    require(shutil.which("actionlint") is not None, "actionlint", "install it from conda-forge")
    done = subprocess.run(["actionlint", WORKFLOW], capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
