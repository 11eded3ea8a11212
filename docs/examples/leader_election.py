"""Works while it leads the election `scheduler`. Start several copies, and stop the one that leads.

    python leader_election.py NAME

It uses the cluster that the ETCDCTL_* variables name, and runs until Ctrl-C.
"""

import contextlib
import sys
import time
from collections.abc import Callable

from miniraft.client import Client, Leadership, LeaseExpiredError, OutcomeUnknownError, UnavailableError


def lead(client: Client, name: str, work: Callable[[Leadership], None], ttl: int = 10) -> None:
    """Calls `work` in a loop while this program leads, and campaigns while it does not."""
    while True:
        try:
            with client.election("scheduler").campaign(name, ttl=ttl) as leadership:
                while not leadership.lost:
                    work(leadership)
        except (LeaseExpiredError, OutcomeUnknownError, UnavailableError):
            time.sleep(1)


def announce(leadership: Leadership) -> None:
    """Stands for the work that only one program may do at a time."""
    print("leading with the token", leadership.token, flush=True)
    leadership.wait_lost(1)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt), Client.from_env() as client:
        lead(client, sys.argv[1], announce)
