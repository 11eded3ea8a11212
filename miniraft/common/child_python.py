"""Commands that start another Python with the same miniraft as this one."""

from __future__ import annotations

import os
import sys

import miniraft


def module_command(module: str, *arguments: str) -> list[str]:
    """Returns the command that runs a module as `python -m` would, with this process's miniraft.

    `python_command` describes its `sys.path`.
    """
    return python_command(f"import runpy; runpy.run_module({module!r}, None, '__main__', True)", *arguments)


def python_command(statement: str, *arguments: str) -> list[str]:
    """Returns the command that runs a statement in a new Python, with the same miniraft as this one.

    Its `sys.path` has none of the user's directories, where a `queue.py` would shadow Python's: neither the
    working directory nor what a script or pytest has added. Directories of installed packages are kept.
    """
    directory = os.path.dirname(miniraft.__path__[0])  # noqa: PTH120 (pathlib is slow to import)
    installed = [entry for entry in sys.path if _has_installed_packages(entry)]
    start = (
        f"import sys; sys.path.insert(0, {directory!a}); import miniraft, etcdctl_py; del sys.path[0]; "
        f"sys.path += [entry for entry in {installed!a} if entry not in sys.path]; "
    )
    inherited = ["-E"] if sys.flags.ignore_environment else []
    if sys.flags.no_user_site:
        inherited.append("-s")
    return [sys.executable, "-P", *inherited, "-c", start + statement, *arguments]


def _has_installed_packages(directory: str) -> bool:
    try:
        with os.scandir(directory) as entries:
            return any(entry.name.endswith(".dist-info") for entry in entries)
    except OSError:
        return False
