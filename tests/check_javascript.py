"""Checks the repository's JavaScript with biome and tsc, as part of `make lint`.

python -m tests.check_javascript [--write]     --write formats the files and applies biome's safe fixes
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[1]
# These have no types, and are not checked. Add no file to this list.
UNCHECKED = {
    "miniraft/learn/playground/snapshot.mjs",
    *(
        f"miniraft/learn/playground/page/{name}"
        for name in ("connection.js", "shell.js", "start.mjs", "tab.js", "worker.js")
    ),
    *(
        f"miniraft/view/page/{name}.js"
        for name in (
            *("app", "ask", "connection", "dom", "events", "guide", "history", "logs", "members"),
            *("picture", "playback", "scenarios", "shell", "timeline", "words"),
        )
    ),
}


def checked_files():
    """The files that tsconfig.json includes, without the unchecked ones."""
    directories = [
        entry
        for entry in ROOT.iterdir()
        if entry.name[0] != "." and entry.name not in ("build", "cluster-data")
    ]
    found = (
        file for directory in directories for kind in ("*.js", "*.mjs") for file in directory.rglob(kind)
    )
    return sorted({file.relative_to(ROOT).as_posix() for file in found} - UNCHECKED)


def type_errors():
    """tsc has to read the unchecked files, which others import; its complaints about them are left out."""
    # The tsc of conda-forge finds its own files only in an activated environment.
    environment = os.environ | {"CONDA_PREFIX": str(Path(shutil.which("tsc")).parents[1])}
    result = subprocess.run(
        ["tsc", "--pretty", "false"], cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True
    )
    errors, is_checked = [], True
    for line in result.stdout.splitlines():
        if not line.startswith(" "):  # an indented line continues the one before
            is_checked = line.partition("(")[0] not in UNCHECKED
        if is_checked:
            errors.append(line)
    return errors if result.stdout or result.returncode == 0 else [f"tsc ended with {result.returncode}"]


def main(words):
    if missing := [name for name in ("biome", "tsc") if shutil.which(name) is None]:
        sys.stderr.write(
            f"JavaScript is not checked without {' and '.join(missing)}: "
            "npm install --global @biomejs/biome@2 typescript@5\n"
        )
        return int(os.environ.get("MINIRAFT_REQUIRE_ALL") == "1")
    biome = subprocess.run(["biome", "check", "--error-on-warnings", *words, *checked_files()], cwd=ROOT)
    errors = type_errors()
    sys.stdout.write("".join(f"{line}\n" for line in errors))
    return int(biome.returncode != 0 or bool(errors))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
