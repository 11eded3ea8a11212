"""Eight processes contend for one lock, while they, the lock's key and the members suffer faults.

    python -m tests.contention --minutes 5

`contender` is one process, `director` applies the faults, and `verdict` says what must not happen. The seed
decides the faults and their order; how the processes interleave is up to the machine.
"""

import argparse
import shutil
import sys
import tempfile
import time
from pathlib import Path
from random import SystemRandom

import pytest

from tests.client.clusters import PartitionableCluster
from tests.contention.director import Director
from tests.support.server_under_test import PROGRAMS


def main():
    parser = argparse.ArgumentParser("python -m tests.contention", description=__doc__.partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=5, help="how long at least (default: 5)")
    parser.add_argument("--seed", type=int, help="the seed (default: a random one)")
    parser.add_argument("--etcd", action="store_true", help="test against the real etcd instead of miniraft")
    options = parser.parse_args()
    seed = SystemRandom().randrange(1_000_000_000) if options.seed is None else options.seed
    program = "etcd" if options.etcd else "miniraft"
    try:
        PROGRAMS[program]()
    except (pytest.skip.Exception, pytest.fail.Exception) as missing:
        parser.error(missing.msg)
    directory, began = Path(tempfile.mkdtemp(prefix=f"miniraft-contention-{seed}-")), time.monotonic()
    print(f"{program}, seed {seed}; notes and logs are in {directory} until it has passed", flush=True)
    with PartitionableCluster(program, directory) as cluster, Director(cluster, directory, seed) as director:
        found = director.run(
            lambda: time.monotonic() - began < 60 * options.minutes,
            lambda summary: print(f"{time.monotonic() - began:4.0f} s: {summary}", flush=True),
        )
    if found:
        again = f"python -m tests.contention --seed {seed} --minutes {options.minutes:g}"
        print(*found, f"FAILED. Repeat: {again}{' --etcd' * options.etcd}", sep="\n")
        return 1
    print(f"passed: {director.summary()}; no lease or key is left")
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
