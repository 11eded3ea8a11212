"""The container image's default command: one member, with defaults that any ETCD_* variable overrides.

The defaults cannot be flags or ENV lines: as in etcd, a flag and its variable must not both be set.
"""

from __future__ import annotations

import os
import runpy
import sys

from miniraft.server.config.container import DEFAULT_COMMAND_VARIABLE
from miniraft.server.start.root_password import PASSWORD_VARIABLE


def _defaults() -> dict[str, str]:
    defaults = {
        DEFAULT_COMMAND_VARIABLE: "1",  # `config/container.py` chooses the data directory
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
