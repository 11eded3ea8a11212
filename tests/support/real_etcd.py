"""Finds the real etcd, for comparison."""

import os
import shutil
from pathlib import Path

from tests.support.requirements import require

_REMEDY = "install etcd, or set MINIRAFT_REAL_ETCD to the directory its programs are in"


def real_binary(name: str, old: bool = False) -> Path:
    """Returns the path of etcd, etcdctl or etcdutl; skips (or fails, see `require`) without it.

    Looked for in $MINIRAFT_REAL_ETCD (`old`: 3.4's, in `../old/bin` beside it), else on PATH.
    """
    if directory := os.environ.get("MINIRAFT_REAL_ETCD"):
        path = (Path(directory, "..", "old", "bin", name) if old else Path(directory, name)).resolve()
    else:
        path = None if old else shutil.which(name)
    require(path is not None and Path(path).is_file(), f"the real {name}{' of 3.4' if old else ''}", _REMEDY)
    return Path(path)
