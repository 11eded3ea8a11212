"""Three instances with an embedded member count under a lock, while they suffer faults.

    python -m tests.embed --seeds 50 --parallel 3
    python -m tests.embed --seeds 50 --parallel 3 --deployments

`counter` is one worker. `director` applies the faults, and checks that no count is lost or doubled and that
no process is left. `deployer` does the same with deployments in place of faults.
"""

import argparse
import shutil
import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.embed.deployer import Deployer, make_releases
from tests.embed.director import Director

EXTRA_FAULTS, BAD_DEPLOYMENTS = 6, 3


def run(releases, seed):
    directory = Path(tempfile.mkdtemp(prefix=f"miniraft-embed-{seed}-"))
    director = Deployer(directory, seed, releases) if releases else Director(directory, seed)
    try:
        found = director.run(BAD_DEPLOYMENTS if releases else EXTRA_FAULTS)
    except Exception:  # noqa: BLE001 (the other seeds go on)
        found = [traceback.format_exc()]
    if found:
        print(f"seed {seed} FAILED after {director.faults}; see {directory}", *found, sep="\n", flush=True)
        return False
    print(f"seed {seed} passed: {director.summary}", flush=True)
    shutil.rmtree(directory)
    return True


def main():
    parser = argparse.ArgumentParser("python -m tests.embed", description=__doc__.partition("\n")[0])
    parser.add_argument("--seeds", type=int, default=50, help="how many (default: 50)")
    parser.add_argument("--first", type=int, default=1, help="the first seed (default: 1)")
    parser.add_argument("--parallel", type=int, default=1, help="seeds at a time (default: 1)")
    parser.add_argument("--deployments", action="store_true", help="needs unshare, nsenter and ip")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as code, ThreadPoolExecutor(options.parallel) as threads:
        releases = make_releases(Path(code)) if options.deployments else None
        passed = sum(threads.map(partial(run, releases), range(options.first, options.first + options.seeds)))
    print(f"{passed} of {options.seeds} seeds passed")
    return 0 if passed == options.seeds else 1


if __name__ == "__main__":
    sys.exit(main())
