"""Prints the settings below config/, at once and after each change.

    python dynamic_configuration.py

It uses the cluster that the ETCDCTL_* variables name, writes nothing, and runs until Ctrl-C.
"""

import contextlib
from collections.abc import Callable

from miniraft.client import Client, prefix


def follow_configuration(client: Client, apply: Callable[[dict[str, str]], None]) -> None:
    """Calls `apply` with all settings, immediately and after each change."""
    with client.mirror(prefix("config/")) as config:
        while True:
            seen = config.revision
            apply({name.decode(): pair.text for name, pair in config.items()})
            config.wait_for(seen + 1)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt), Client.from_env() as client:
        follow_configuration(client, lambda settings: print(settings, flush=True))
