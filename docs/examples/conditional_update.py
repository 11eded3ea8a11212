"""Changes an existing key in a way that is safe to retry.

    python conditional_update.py KEY VALUE

It uses the cluster that the ETCDCTL_* variables name.
"""

import sys

from miniraft.client import Client, key, put


def set_state(client: Client, name: str, state: str) -> None:
    """Changes an existing key, also during a failover."""
    while (host := client.get(name)) and host.text != state:
        unchanged = key(name).mod_revision == host.mod_revision
        if client.idempotent().transaction(if_=[unchanged], then=[put(name, state)]):
            return


if __name__ == "__main__":
    with Client.from_env() as client:
        set_state(client, sys.argv[1], sys.argv[2])
