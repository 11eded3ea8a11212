"""Keeps a service's address in a key below services/SERVICE/ for as long as the program runs.

    python service_discovery.py SERVICE ADDRESS

It uses the cluster that the ETCDCTL_* variables name, and runs until Ctrl-C.

The program mirrors its own key, and puts it again if somebody deletes or changes it. If the lease has ended,
that put raises `LeaseExpiredError`, and the program registers with a new lease. Each lease has its own key:
otherwise a late put could attach the key to an earlier lease, which then expires.
"""

import contextlib
import sys
import time

from miniraft.client import Client, LeaseExpiredError, UnavailableError


def register(client: Client, service: str, address: str, ttl: int = 10) -> None:
    """Keeps a service registered until `ttl` seconds after this program has ended."""
    while True:
        try:
            with client.lease(ttl) as lease:
                name = f"services/{service}/{lease.id:x}"
                with client.mirror(name) as own:
                    while True:
                        seen = own.revision
                        pair = own.get(name)
                        if pair is None or (pair.text, pair.lease) != (address, lease.id):
                            client.idempotent().put(name, address, lease=lease)
                        own.wait_for(seen + 1)
        except (LeaseExpiredError, UnavailableError):
            time.sleep(1)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt), Client.from_env() as client:
        register(client, sys.argv[1], sys.argv[2])
