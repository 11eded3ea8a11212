"""Searches deeper than `test_search.py`. A violation prints its execution, for `Cluster.replay`."""

import argparse
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from random import Random

from tests.search.conditions import CONDITIONS, notice
from tests.search.explore import search, walk
from tests.search.scenarios import SCENARIOS

_WALKS, _WALK_STEPS = 10, 12


def breadth_first(names, seconds):
    """What one scenario leaves of its time goes to the later ones."""
    until = time.process_time() + seconds
    for position, name in enumerate(names):
        outcome = search(SCENARIOS[name], seconds=(until - time.process_time()) / (len(names) - position))
        print(f"{name}: {outcome}", flush=True)
        yield not outcome.violation


def random_walks(names, seconds, seed):
    random, until = Random(seed), time.process_time() + seconds
    while time.process_time() < until:
        name = random.choice(names)
        outcome = walk(SCENARIOS[name], random, _WALKS, _WALK_STEPS)
        print(f"{name}: {outcome if outcome.violation else f'{outcome.states:,} states visited'}", flush=True)
        yield not outcome.violation


def take_out(names):
    with ProcessPoolExecutor(1, max_tasks_per_child=1) as processes:  # pytest runs once in a process
        for name, noticed in zip(names, processes.map(notice, names), strict=True):
            print(f'without "{name}": {noticed or "NOTHING NOTICES"}', flush=True)
            yield bool(noticed)


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.search", description=__doc__)
    parser.add_argument("words", nargs="*", help="only the scenarios or conditions with one of these")
    parser.add_argument("--minutes", type=float, default=30, help="of CPU time, in all (default 30)")
    parser.add_argument("--seed", type=int, help="take random steps, further than breadth first gets")
    parser.add_argument(
        "--conditions", action="store_true", help="take out each condition, and see who notices"
    )
    options = parser.parse_args()
    known = CONDITIONS if options.conditions else SCENARIOS
    names = [name for name in known if any(word in name for word in options.words or [""])]
    if not names:
        parser.error(f"no name has these words. The names are: {'; '.join(known)}")
    if options.conditions:
        results = take_out(names)
    elif options.seed is None:
        results = breadth_first(names, options.minutes * 60)
    else:
        results = random_walks(names, options.minutes * 60, options.seed)
    return [*results].count(False) > 0


if __name__ == "__main__":
    sys.exit(main())
