"""Runs in a pod: writes new keys until it is stopped, and prints each one that was acknowledged."""

import itertools
import secrets
import sys
import time

from miniraft.client import Client, NoSpaceError, OutcomeUnknownError, UnavailableError

run = secrets.token_hex(3)
with Client.from_env(timeout=3) as client:
    for number in itertools.count():
        key = f"written/{run}/{number}"
        try:
            client.put(key, "")
        except (NoSpaceError, OutcomeUnknownError, UnavailableError) as error:
            print("failed:", error, file=sys.stderr, flush=True)
        else:
            print(key, flush=True)
        time.sleep(0.1)
