"""Builds the site in `build/site`, from `docs/` and from reference pages that are generated from the code.

    python -m docs.tools.build

Exits with 1 on a broken link, and on a flag, command, metric or variable without a description.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

from docs.tools import client_reference
from docs.tools.reference import PAGES, Undescribed
from miniraft.learn.playground.build import build as build_playground

ROOT = Path(__file__).parents[2]
PREPARED = ROOT / "build" / "docs"
# Pages outside `docs/`, where code hosts expect them.
ELSEWHERE = {"CONTRIBUTING.md": "contributing.md", "CHANGELOG.md": "changelog.md"}
# On a code host these links lead to the source, on the site to what is made from it.
GENERATED = {
    "miniraft/learn/playground/build.py": "playground/index.html",
    "miniraft/client/client.py": "reference/client.md",
}


def with_links_inside(text: str, depth: int) -> str:
    """Points links that leave `docs/` to pages of the site; links without such a page become plain text."""
    up = "../" * depth
    for source, page in (ELSEWHERE | GENERATED).items():
        text = text.replace(f"]({up}../{source}", f"]({up}{page}")
    return re.sub(rf"\[([^\]]+)\]\((?:{re.escape(up)}\.\./|benchmarks/|tests/)[^)]+\)", r"\1", text)


def prepare() -> None:
    """Collects all pages in PREPARED. Raises Undescribed."""
    shutil.rmtree(PREPARED, ignore_errors=True)
    shutil.copytree(ROOT / "docs", PREPARED, ignore=shutil.ignore_patterns("tools"))
    for source, page in ELSEWHERE.items():
        (PREPARED / page).write_text((ROOT / source).read_text().replace("](docs/", "]("))
    for file in PREPARED.rglob("*.md"):
        depth = len(file.relative_to(PREPARED).parts) - 1
        file.write_text(with_links_inside(file.read_text(), depth))
    build_playground(PREPARED / "playground")
    for page, lines in (PAGES | {"reference/client.md": client_reference.page}).items():
        (PREPARED / page).write_text("\n".join(lines()))


def main() -> int:
    """Runs the command; returns its exit code."""
    try:
        prepare()
    except Undescribed as problem:
        sys.stderr.write(f"{problem}\n")
        return 1
    program = shutil.which("zensical", path=str(Path(sys.executable).parent)) or "zensical"
    configuration = shutil.copy(Path(__file__).with_name("mkdocs.yml"), PREPARED.parent)
    command = [program, "build", "--clean", "--strict", "--config-file", str(configuration)]
    return subprocess.run(command, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
