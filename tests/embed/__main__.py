"""Three instances with an embedded member count under a lock, while they suffer faults.

    python -m tests.embed --seeds 50 --parallel 3

`counter` is one worker. `director` applies the faults, and checks that no count is lost or doubled and that
no process is left.
"""

import argparse
import shutil
import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.embed.director import Director

EXTRA_FAULTS = 6


def run(seed):
    folder = Path(tempfile.mkdtemp(prefix=f"miniraft-embed-{seed}-"))
    director = Director(folder, seed)
    try:
        found = director.run(EXTRA_FAULTS)
    except Exception:  # noqa: BLE001 (the other seeds go on)
        found = [traceback.format_exc()]
    if found:
        print(f"seed {seed} FAILED after {director.faults}; see {folder}", *found, sep="\n", flush=True)
        return False
    print(f"seed {seed} passed: {director.summary}", flush=True)
    shutil.rmtree(folder)
    return True


def main():
    parser = argparse.ArgumentParser("python -m tests.embed", description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", type=int, default=50, help="how many (default: 50)")
    parser.add_argument("--first", type=int, default=1, help="the first seed (default: 1)")
    parser.add_argument("--parallel", type=int, default=1, help="seeds at a time (default: 1)")
    options = parser.parse_args()
    with ThreadPoolExecutor(options.parallel) as threads:
        passed = sum(threads.map(run, range(options.first, options.first + options.seeds)))
    print(f"{passed} of {options.seeds} seeds passed")
    return 0 if passed == options.seeds else 1


if __name__ == "__main__":
    sys.exit(main())
