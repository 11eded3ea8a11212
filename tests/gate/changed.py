"""Runs the tests that a change can affect. `make test-changed ARGS='...'` runs it.

Of the files near the change, all tests run, the nightly ones too: those that import a changed module, and
those of its part. Of the files that use it through other modules, only the quick tests run. A change to a
file such as pyproject.toml runs all of `make test-all` but its fresh seeds.
"""

import argparse
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from tests.gate import __main__ as gate
from tests.gate import checkout, stages
from tests.gate.choosing import affects_everything, choose
from tests.gate.running import say


def changed_since(commit: str) -> set[str]:
    """Committed or not. A file that has moved counts under both names."""
    base = checkout.git("merge-base", "--end-of-options", commit, "HEAD").strip()
    new = checkout.git_paths("ls-files", "--others", "--exclude-standard")
    return {*checkout.git_paths("diff", "--name-only", "--no-renames", base), *new}


def stages_for(changed: set[str]) -> list[stages.Stage]:
    """Also says how it chose."""
    if general := sorted(filter(affects_everything, changed)):
        say(f"{general[0]} can affect any test, so all of them run.")
        return [*stages.core_stages(), *stages.nightly_stages()]
    texts = {
        path: Path(path).read_text(errors="replace") for path in checkout.files() if path.endswith(".py")
    }
    near, far = choose(changed, texts)
    by_reason = defaultdict(list)
    for test, reason in sorted(near.items()):
        by_reason[reason].append(test)
    for reason, tests in by_reason.items():
        say("\n  ".join([f"All tests of these ({reason}):", *tests]))
    say(f"The quick tests of {len(far)} more files, which use the change indirectly or read the source.")
    has_javascript = any(path.endswith((".js", ".css")) for path in changed)
    return stages.stages_of(sorted(near), sorted(far), has_javascript=has_javascript)


def main(words: Sequence[str]) -> int:
    parser = argparse.ArgumentParser("python -m tests.gate.changed", description=__doc__)
    parser.add_argument(
        "--since", default="main", help="the branch or commit to compare with (default: main)"
    )
    parser.add_argument("--list", action="store_true", help="only say what would run")
    options = parser.parse_args(words)
    try:
        changed = changed_since(options.since)
    except (OSError, subprocess.CalledProcessError):
        parser.error(f"git cannot compare with {options.since}: in a clone, name a commit with --since")
    if not changed:
        say(f"No file differs from {options.since}, so no test was run. For the last commit: --since HEAD~")
        return 0
    say(f"Changed files since {options.since}: {len(changed)}")
    chosen = stages_for(changed)
    return 0 if options.list else gate.main(["--all"], chosen)


if __name__ == "__main__":
    os.chdir(Path(__file__).parents[2])
    sys.exit(main(sys.argv[1:]))
