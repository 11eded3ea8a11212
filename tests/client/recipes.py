"""The programs on the manual's page of recipes."""

import runpy
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
PAGE = (DOCS / "programming" / "client.md").read_text()


def example(title):
    """Returns the path of the program for a heading of the page."""
    return DOCS / "examples" / f"{title.lower().replace(' ', '_')}.py"


def recipe(title):
    """Returns the functions of that program."""
    return runpy.run_path(str(example(title)))
