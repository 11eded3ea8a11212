"""Finds a Python to run the member with. The program itself may run in uWSGI, or be frozen.

The member uses the program's interpreter. A frozen program has none: first call
`multiprocessing.set_executable("/path/to/python")` with one that has miniraft installed.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from miniraft.common.child_python import python_command
from miniraft.embed.directory import EmbedError

_NAMES = ("python", "pypy", "platform-python")
_UWSGI_HOOKS = {"py-call-uwsgi-fork-hooks", "py-call-fork-hooks"}


def check_host() -> None:
    """Raises EmbedError if this process cannot start and supervise a member."""
    _find_python()
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid") or not _UWSGI_HOOKS.isdisjoint(uwsgi.opt):
        return
    # A worker would wait for ever for the GIL, to hand it to a thread that only its parent has.
    if uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid()):
        raise EmbedError(
            "uWSGI will fork this process without telling Python, and then its workers can hang: start uWSGI "
            "with --lazy-apps, or with --py-call-uwsgi-fork-hooks"
        )


def member_command(statement: str, *arguments: str) -> list[str]:
    """Returns the command that imports the module `member`, and runs a statement. Raises EmbedError."""
    python, statement = _find_python(), f"from miniraft.embed import member; {statement}"
    if _is_frozen():  # its modules are in no directory, so that Python needs a miniraft of its own
        return [python, "-P", "-c", statement, *arguments]
    return [python, *python_command(statement, *arguments)[1:]]


def _find_python() -> str:
    own = sys.executable or ""
    spawn = sys.modules.get("multiprocessing.spawn")  # imported by `set_executable`
    named = os.fsdecode(spawn.get_executable() or "") if spawn else ""
    if named and named != own:
        candidates = [named]
    elif _is_frozen():
        candidates = []
    else:
        version = f"python{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"
        candidates = [own] if Path(own).name.lower().startswith(_NAMES) else []
        candidates += [str(Path(prefix, "bin", version)) for prefix in (sys.prefix, sys.base_exec_prefix)]
    for candidate in candidates:
        if Path(candidate).is_file() and os.access(candidate, os.X_OK):
            return candidate
    reason = (
        f"there is none at {' or '.join(dict.fromkeys(candidates))}" if candidates else f"{own} is frozen"
    )
    raise EmbedError(
        f"the member needs a Python, and {reason}: name one that has miniraft installed, with "
        'multiprocessing.set_executable("/path/to/python")'
    )


def _is_frozen() -> bool:
    return bool(getattr(sys, "frozen", False)) or "__compiled__" in globals()  # the latter is Nuitka's
