"""Runs miniraft with the DNS of a pod: `db-N.db.test` is 127.0.0.(N + 10), and there are no other names.

POD_DOMAIN may name another domain than `db.test`. A pod's name in any other is slow to fail.
"""

import os
import re
import socket
import sys
import time

from miniraft.__main__ import main
from miniraft.certs.hosts import is_address


def address_of(ordinal):
    return f"127.0.0.{ordinal + 10}"


def _resolve(host, *more, _parse=socket.getaddrinfo, **named):
    host = os.fsdecode(host)  # the client passes bytes
    if pod := re.fullmatch(r"db-(\d)\.(\w+\.test)", host):
        if pod[2] == os.environ.get("POD_DOMAIN", "db.test"):
            host = address_of(int(pod[1]))
        else:
            time.sleep(5)
    if not is_address(host):
        raise socket.gaierror(socket.EAI_NONAME, "no such name")
    return _parse(host, *more, **named)


if __name__ == "__main__":
    socket.getaddrinfo = _resolve
    sys.exit(main())
