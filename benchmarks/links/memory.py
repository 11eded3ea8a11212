"""The memory that a snapshot takes. On loopback, where it arrives faster than the receiver can store it."""

from __future__ import annotations

import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.clusters import READY_TIMEOUT_SECONDS, Cluster
from miniraft.client import Client

if TYPE_CHECKING:
    from collections.abc import Sequence

_KEPT_ENTRIES = 10
_FLAGS = (
    f"--snapshot-count={_KEPT_ENTRIES}",
    f"--experimental-snapshot-catchup-entries={_KEPT_ENTRIES}",
    "--strict-reconfig-check=false",
)


def snapshot_megabytes(
    name: str, command: Sequence[str], certificate: Path, size_megabytes: int
) -> tuple[float, float]:
    """Fills a new cluster, replaces a follower, and measures memory while the snapshot is transferred.

    Returns the peak growth in MB of the leader, and of the new member compared with an empty one.
    """
    with Cluster(name, command, certificate, flags=_FLAGS) as cluster:
        cluster.start()
        empty = min(map(_anonymous_megabytes, cluster.process_ids()))
        with Client(
            f"127.0.0.1:{cluster.ports[cluster.leader()].grpc}", timeout=READY_TIMEOUT_SECONDS
        ) as client:
            for number in range(size_megabytes):
                client.idempotent().put(f"data/{number}", os.urandom(1_000_000))
        old_ids = cluster.process_ids()
        leader_id = old_ids[cluster.leader()]
        sender_before = sender_peak = _anonymous_megabytes(leader_id)
        receiver_peak = empty
        with ThreadPoolExecutor(1) as pool:
            replacement = pool.submit(cluster.replacement_seconds)
            while not replacement.done():
                sender_peak = max(sender_peak, _anonymous_megabytes(leader_id))
                for new_id in set(cluster.process_ids()).difference(old_ids):
                    receiver_peak = max(receiver_peak, _anonymous_megabytes(new_id))
                time.sleep(0.01)
            replacement.result()
    return sender_peak - sender_before, receiver_peak - empty


def _anonymous_megabytes(process_id: int) -> float:
    """Returns the memory that the kernel cannot reclaim under a container's limit; 0 after the exit."""
    with suppress(OSError):
        if found := re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{process_id}/status").read_text()):
            return int(found[1]) * 1024 / 1e6
    return 0.0
