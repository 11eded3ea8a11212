"""The container image's default command: one member, with defaults that any ETCD_* variable overrides.

The defaults cannot be flags or ENV lines: as in etcd, a flag and its variable must not both be set.
"""

from __future__ import annotations

import os
import runpy
import sys
from pathlib import Path

from miniraft.server.start.root_password import PASSWORD_VARIABLE

_DATA = Path("/var/lib/miniraft/data")
_BITNAMI_DATA = Path("/bitnami/etcd/data")


def _defaults() -> dict[str, str]:
    # Files written for Bitnami's image mount a volume there, and name no data directory.
    has_bitnami_volume = any(map(Path.is_mount, (_BITNAMI_DATA, *_BITNAMI_DATA.parents[:-1])))
    defaults = {
        "ETCD_DATA_DIR": str(_BITNAMI_DATA if has_bitnami_volume and not _DATA.exists() else _DATA),
        "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
        "ETCD_ADVERTISE_CLIENT_URLS": "http://127.0.0.1:2379",
    }
    if not os.environ.get("ETCD_LISTEN_CLIENT_URLS"):  # whoever chooses the ports may need this one
        defaults["ETCD_LISTEN_METRICS_URLS"] = "http://127.0.0.1:2381"
    return defaults


def main() -> None:
    """Runs the member, and exits with its code."""
    for name in ("ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"):
        if os.environ.get(name) and not os.environ.get(PASSWORD_VARIABLE):
            sys.stderr.write(
                f"miniraft: only Bitnami's image reads {name}, so this member would serve without "
                f"authentication. Mount a file with the password, and set {PASSWORD_VARIABLE} to its path\n"
            )
            sys.exit(1)
    for name, value in _defaults().items():
        os.environ[name] = os.environ.get(name) or value
    runpy.run_module("miniraft", run_name="__main__")


if __name__ == "__main__":
    main()
