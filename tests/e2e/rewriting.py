"""With --auto-defragment and automatic compaction, rewriting under a small quota needs no operator.

    python -m tests.e2e.rewriting --minutes 10

Three members get a steady load that fits the quota, and every two minutes a burst that does not. The run
fails if writes stay refused, if an acknowledged value is lost, or if two members defragment at once.
"""

import argparse
import itertools
import tempfile
import time
from pathlib import Path

from miniraft.client import NoSpaceError
from tests.e2e.defragmenting import AUTO, DONE, MINIRAFT, events
from tests.support.doctor import FaultyCluster
from tests.support.values import incompressible

QUOTA_BYTES = 16 << 20
FLAGS = (AUTO, "--auto-compaction-retention=10s", f"--quota-backend-bytes={QUOTA_BYTES}", "--log-format=json")
BURST_EVERY_SECONDS = 120
MAX_REFUSED_SECONDS = 90


def rewrite(client, seconds):
    """Returns the bytes written, and how long writes were refused each time."""
    acknowledged, refusals, written_bytes, refused_since = {}, [], 0, None
    began = time.monotonic()
    burst_at = began + BURST_EVERY_SECONDS / 4
    for number in itertools.count():
        now = time.monotonic()
        if now >= began + seconds and refused_since is None:
            break
        key, value = f"key/{number % 20}", incompressible(300_000 if now >= burst_at else 20_000, number)
        try:
            client.idempotent().put(key, value)
        except NoSpaceError:
            refused_since, burst_at = refused_since or now, now + BURST_EVERY_SECONDS
            assert now - refused_since < MAX_REFUSED_SECONDS, "the cluster needs an operator"
        else:
            acknowledged[key] = value
            written_bytes += len(value)
            if refused_since is not None:
                refusals.append(now - refused_since)
                print(f"{now - began:4.0f} s: writes work again after {refusals[-1]:.0f} s", flush=True)
                refused_since = None
        time.sleep(0.1)
    assert {key: client.get(key).value for key in acknowledged} == acknowledged
    return written_bytes, refusals


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--minutes", type=float, default=10)
    seconds = 60 * parser.parse_args().minutes
    with (
        tempfile.TemporaryDirectory() as directory,
        FaultyCluster(Path(directory), MINIRAFT, 3, *FLAGS) as cluster,
    ):
        written_bytes, refusals = rewrite(cluster.client, seconds)
        turns = sorted(
            (start["ts"], end["ts"])
            for member in cluster.members
            for start, end in zip(events(member, "defragmenting"), events(member, DONE), strict=False)
        )
    assert refusals, "the quota was never reached: run for longer"
    assert all(turn[1] <= later[0] for turn, later in itertools.pairwise(turns)), "two defragmented at once"
    print(
        f"No operator was needed: {written_bytes / QUOTA_BYTES:.0f} times the quota written, "
        f"{len(turns)} defragmentations, {len(refusals)} alarms of at most {max(refusals):.0f} s."
    )


if __name__ == "__main__":
    main()
