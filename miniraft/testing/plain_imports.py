"""Keeps pytest from compiling miniraft again. Importing this module is enough.

pytest rewrites the assertions in all modules of a distribution that has a plugin. For that it ignores the
bytecode that pip has made, and compiles the whole server from source. That takes longer than starting it, in
every fresh environment, and in every run if the installation is read-only.

The ways out that pytest documents do not help. `--assert=plain` applies to the user's tests too, and a module
with `PYTEST_DONT_REWRITE` in its docstring is still compiled from source.
"""

from __future__ import annotations

import sys
from importlib.machinery import PathFinder
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec
    from types import ModuleType


class _Finder:
    """Finds our modules in Python's usual way, before pytest's import hook is asked."""

    @staticmethod
    def find_spec(
        fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return PathFinder.find_spec(fullname, path, target) if fullname.startswith("miniraft.") else None


if "pytest" in sys.modules:
    sys.meta_path.insert(0, _Finder)
