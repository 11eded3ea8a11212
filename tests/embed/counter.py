"""A worker that counts under a lock: python -m tests.embed.counter DIR NAME MEMBERS, and $SECRET.

It notes each outcome in DIR/notes. Files in DIR tell it to hold the GIL, or to stop counting.
"""

import contextlib
import ctypes
import itertools
import json
import logging
import os
import sys
import time
from pathlib import Path

from miniraft.client import EtcdError, put
from miniraft.embed import EmbeddedEtcd

GIL_SECONDS = 4
LOCK_TTL_SECONDS = 2  # less, so that a holder that is held up has lost the lock


def count(client, directory, name, attempt):
    with client.lock("turn", ttl=LOCK_TTL_SECONDS, timeout=5) as lock:
        found = client.get("count")
        number = str(int(found.text) + 1 if found else 1)
        if (order := directory / f"hold-gil-{name}").exists():
            ctypes.PyDLL(None).sleep(GIL_SECONDS)  # a PyDLL does not release it
            order.unlink(missing_ok=True)
        writes = [put("count", number), put(f"counts/{attempt}", number)]
        is_counted = client.transaction(if_=[lock.held], then=writes)
        with (directory / "notes").open("a") as notes:
            notes.write(f"{attempt} {number if is_counted else 'refused'}\n")


def main(directory, name, members):
    director = os.getppid()
    logging.basicConfig(level=logging.INFO, format=f"%(asctime)s {name} %(process)d %(message)s")
    with EmbeddedEtcd(directory / name, name=name, members=members, secret=os.environ["SECRET"]) as etcd:
        (directory / f"entered-{os.getpid()}").touch()
        for number in itertools.count():
            if os.getppid() != director:
                return
            if not (directory / "enough").exists():
                with contextlib.suppress(EtcdError, TimeoutError):
                    count(etcd.client, directory, name, f"{name}-{os.getpid()}-{number}")
            time.sleep(0.2)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], json.loads(sys.argv[3]))
