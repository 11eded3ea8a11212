"""Finds the real etcd, for comparison."""

import os
import shutil
from pathlib import Path

from tests.support.requirements import require

_DOWNLOADED = Path(__file__).parents[2] / "build" / "etcd" / "bin"
_REMEDY = "run `make etcd`, or set MINIRAFT_REAL_ETCD to a directory of 3.5, with 3.4 in its ../old/bin"


def real_binary(name: str, old: bool = False) -> Path:
    """Returns the path of etcd, etcdctl or etcdutl; skips (or fails, see `require`) without it.

    Looks in $MINIRAFT_REAL_ETCD or where `make etcd` puts it (3.4: in `../old/bin`), else on PATH.
    """
    if directory := os.environ.get("MINIRAFT_REAL_ETCD") or (_DOWNLOADED.exists() and _DOWNLOADED):
        path = (Path(directory, "..", "old", "bin", name) if old else Path(directory, name)).resolve()
    else:
        path = None if old else shutil.which(name)
    require(path is not None and Path(path).is_file(), f"the real {name}{' of 3.4' if old else ''}", _REMEDY)
    return Path(path)


def early_etcd() -> Path:
    """Returns the path of etcd 3.4.16, which lacks later fixes of watches and authentication."""
    path = _DOWNLOADED.parent / "early" / "bin" / "etcd"
    require(path.is_file(), "etcd 3.4.16", f"run `make etcd`, or put it at {path}")
    return path
