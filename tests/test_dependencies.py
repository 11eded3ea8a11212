"""The dependencies as pyproject.toml declares them. `make test-lowest` runs this with their lower bounds."""

import tomllib
from pathlib import Path

import google_crc32c
from google.protobuf.internal import api_implementation
from packaging.requirements import Requirement

DECLARED = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"][
    "dependencies"
]


def test_each_begins_with_its_lower_bound():
    """That is the form which the Makefile turns into exact versions."""
    assert [text for text in DECLARED if not text.startswith(f"{Requirement(text).name}>=")] == []


def test_no_library_has_fallen_back_to_pure_python():
    assert google_crc32c.implementation == "c"
    assert api_implementation.Type() != "python"


def test_windows_installs_without_the_servers_event_loop():
    def names(system):
        needed = map(Requirement, DECLARED)
        return {one.name for one in needed if not one.marker or one.marker.evaluate({"sys_platform": system})}

    assert names("linux") == names("darwin")
    assert names("linux") - names("win32") == {"lmdb", "lz4", "uvloop"}
