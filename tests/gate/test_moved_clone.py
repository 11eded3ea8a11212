"""`make` installs again in a clone that was moved or copied, and only there."""

import os
import shutil
import subprocess
import venv

import pytest

from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require_program

pytestmark = pytest.mark.programs


@pytest.fixture(params=[".venv/installed", ".venv/installed-test", "build/lowest/installed"])
def target(request):
    return request.param


@pytest.fixture
def clone(tmp_path, pytestconfig, target):
    require_program("make")
    directory = tmp_path / "Ada's projects"
    venv.create((directory / target).parent, symlinks=True)
    for name in ("Makefile", "pyproject.toml", "constraints.txt"):
        shutil.copy(pytestconfig.rootpath / name, directory)
    (directory / target).touch()
    return directory


def planned_commands(directory, target):
    command, environment = ["make", "--dry-run", "--silent", target], {"PATH": os.environ["PATH"]}
    return subprocess.check_output(
        command, cwd=directory, env=environment, text=True, timeout=PATIENCE_SECONDS
    )


@pytest.mark.parametrize("program", [("mv",), ("cp", "-a")], ids=["moved", "copied"])
def test_the_environment_of_a_relocated_clone_is_replaced(clone, target, program):
    elsewhere = clone.with_name("elsewhere")
    subprocess.run([*program, clone, elsewhere], check=True)
    commands = planned_commands(elsewhere, target)
    assert commands.index("rm -rf") < commands.index("-m venv") < commands.index("pip install")


def test_an_environment_is_kept_while_its_path_leads_to_it(clone, target):
    assert planned_commands(clone, target) == ""
    moved = clone.rename(clone.with_name("elsewhere"))
    clone.symlink_to(moved)
    assert planned_commands(moved, target) == ""
