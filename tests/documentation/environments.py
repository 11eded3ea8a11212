"""A virtual environment for a clone in which the manual's commands are typed."""

import subprocess
import sys
import sysconfig
from pathlib import Path

# As pip begins a script if the path of its Python has a space
_START = """#!/bin/sh\n'''exec' "{}" "$0" "$@"\n' '''"""


def prepare_environment(directory):
    """Creates the clone's .venv in a second, with the clone's code and the packages of this environment."""
    subprocess.run(
        [sys.executable, "-m", "venv", "--without-pip", directory / ".venv"], check=True, timeout=500
    )
    (packages,) = (directory / ".venv").glob("lib/python*/site-packages")
    (packages / "a.pth").write_text(f"{directory}\n{sysconfig.get_path('purelib')}\n")
    programs = directory / ".venv" / "bin"
    for program in Path(sys.executable).parent.iterdir():
        if program.name in ("pip", "pytest", "miniraft", "miniraft-certs", "etcdctl-py", "etcdutl-py"):
            first, _, rest = program.read_text().partition("\n")
            assert first.startswith("#!")
            (programs / program.name).write_text(f"{_START.format(programs / 'python')}\n{rest}")
            (programs / program.name).chmod(0o755)
    (directory / ".venv" / "installed").touch()
    # Without this, the first three members on each page would all compile the code.
    subprocess.run(
        [sys.executable, "-m", "compileall", "-q", "miniraft", "etcdctl_py"], cwd=directory, check=True
    )
