"""Searches for a seed that shows something rare, beginning with the one that showed it last.

seeds.txt only saves time: if its seed no longer fits, all others are tried. With MINIRAFT_RECORD_SEEDS=1,
a test writes there the seed that it has found.
"""

import fcntl
import os
from pathlib import Path

from tests.support import requirements

RECORD = Path(__file__).with_suffix(".txt")


def any_seed(shows_it, seeds):
    """Like `any(map(shows_it, seeds))`. One seed is recorded for each test."""
    test = requirements.running_test.nodeid
    known = _parse(RECORD.read_text()).get(test, seeds[0])
    for seed in sorted(seeds, key=lambda seed: seed != known):
        if shows_it(seed):
            if seed != known and os.environ.get("MINIRAFT_RECORD_SEEDS") == "1":
                _record(test, seed)
            return True
    return False


def _parse(text):
    rows = (line.split(maxsplit=1) for line in text.splitlines())
    return {test: int(seed) for seed, test in rows}


def _record(test, seed):
    with RECORD.open("r+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)  # other workers record too
        seeds = _parse(file.read()) | {test: seed}
        file.seek(0)
        file.write("".join(f"{seeds[name]:3} {name}\n" for name in sorted(seeds)))
        file.truncate()
