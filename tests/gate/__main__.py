"""Runs the test suite in stages. `make test-core ARGS='...'` and `make test-all ARGS='...'` run it.

First it says which programs are missing. Their tests are skipped; with MINIRAFT_REQUIRE_ALL=1 it stops there.
"""

import argparse
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.gate.running import check_needs, run_stages, say, table
from tests.gate.stages import Stage, core_stages, nightly_stages, seeds_stage


def main(words: Sequence[str], core: Sequence[Stage], others: Sequence[Stage] = ()) -> int:
    stages = [*core, *others]
    names = [stage.name for stage in stages]
    parser = argparse.ArgumentParser(
        "python -m tests.gate",
        description=__doc__,
        epilog=f"stages of the core:\n{_listing(core)}\n\nfurther stages of --all:\n{_listing(others)}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="STAGE", help="run only these")
    parser.add_argument("--all", action="store_true", help="run every stage, and go on after a failure")
    parser.add_argument("--resume", action="store_true", help="leave out those that passed with these files")
    parser.add_argument("--check", action="store_true", help="only say what is missing")
    options = parser.parse_intermixed_args(words)
    if unknown := [name for name in options.names if name not in names]:
        parser.error(f"there is no stage {unknown[0]}; choose from: {', '.join(names)}")
    named = [stage for stage in stages if stage.name in options.names]
    chosen = named or (stages if options.all else core)

    try:
        lacking = check_needs(chosen)
    except subprocess.TimeoutExpired as error:
        command = shlex.join(error.cmd)
        say(f"`{command}` has not answered for {error.timeout:.0f} seconds, so no stage was run.")
        return 1
    if any(lacking.values()) and (options.check or os.environ.get("MINIRAFT_REQUIRE_ALL") == "1"):
        say("No stage was run. Get what is missing, or name the stages that can do without it.")
        return 1
    if options.check:
        say("Nothing is missing.")
        return 0
    began = time.monotonic()
    results = run_stages(chosen, lacking, resume=options.resume, stops_at_failure=not options.all)
    say(f"\n{table(results, time.monotonic() - began)}")
    if all(result.has_passed for result in results):
        return 0
    say(
        "With --resume, the stages that have passed are left out until a file changes. "
        "The reports and logs of failed tests are in build/failures."
    )
    return 1


def _listing(stages: Sequence[Stage]) -> str:
    return "\n".join(f"  {stage.name:<16}{stage.summary}" for stage in stages)


if __name__ == "__main__":
    os.chdir(Path(__file__).parents[2])
    sys.exit(main(sys.argv[1:], core_stages(), [*nightly_stages(), seeds_stage()]))
