"""Creates a fresh clone of the repository, and runs pages of the documentation in it."""

import os
import subprocess
import sys
from pathlib import Path

from tests.documentation.typist import chosen_shell
from tests.support.requirements import require_program

ROOT = Path(__file__).parents[2]
_OURS = ("ETCD", "MINIRAFT", "PYTHON", "VIRTUAL_ENV", "MAKE", "COMPOSE", "PYTEST")
ENVIRONMENT = {key: value for key, value in os.environ.items() if not key.startswith(_OURS)}


def make_clone(directory):
    """Clones the repository, including uncommitted changes."""
    subprocess.run(["git", "clone", "--quiet", ROOT, directory], check=True, timeout=300)
    changed = subprocess.run(["git", "diff", "HEAD", "--binary"], cwd=ROOT, capture_output=True, check=True)
    if changed.stdout:
        subprocess.run(
            ["git", "apply", "--whitespace=nowarn"], cwd=directory, input=changed.stdout, check=True
        )


def run_typist(clone, environment, *arguments, wrapper=(), shell="bash"):
    program = [*wrapper, sys.executable, "-m", "tests.documentation.typist"]
    page, *section = arguments
    return subprocess.run(
        [*program, ROOT / page, clone, *section],
        env=environment | {"PYTHONPATH": str(ROOT), "MINIRAFT_SHELL": shell},
        capture_output=True,
        text=True,
        timeout=1700,
        cwd=ROOT,
    )


def type_in(clone, environment, *arguments, wrapper=(), shell=""):
    """Runs a page or one section of it, by default in zsh, and restores the clone."""
    shell = shell or chosen_shell("zsh")
    require_program(shell)
    try:
        done = run_typist(clone, environment, *arguments, wrapper=wrapper, shell=shell)
    finally:
        subprocess.run(
            ["git", "clean", "-xdfq", "--exclude=.venv", "--exclude=__pycache__"], cwd=clone, check=True
        )
    assert done.returncode == 0, done.stdout + done.stderr
