"""The dependencies as pyproject.toml declares them. `make test-lowest` runs this with their lower bounds."""

import sys
import tomllib
from pathlib import Path

import google_crc32c
import pytest
from google.protobuf.internal import api_implementation
from packaging.requirements import Requirement

from miniraft.client import Client

DECLARED = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"][
    "dependencies"
]


def test_each_begins_with_its_lower_bound():
    """That is the form which the Makefile turns into exact versions."""
    assert [text for text in DECLARED if not text.startswith(f"{Requirement(text).name}>=")] == []


def test_no_library_has_fallen_back_to_pure_python():
    assert google_crc32c.implementation == "c"
    assert api_implementation.Type() != "python"


def needed(system, machine):
    markers = {"sys_platform": system, "platform_machine": machine}
    return [
        requirement
        for requirement in map(Requirement, DECLARED)
        if not requirement.marker or requirement.marker.evaluate(markers)
    ]


def test_windows_installs_without_the_servers_event_loop_and_on_arm_without_grpcio():
    def names(*where):
        return {requirement.name for requirement in needed(*where)}

    assert names("linux", "aarch64") == names("darwin", "arm64") == names("darwin", "x86_64")
    assert names("linux", "x86_64") - names("win32", "AMD64") == {"lmdb", "lz4", "uvloop"}
    assert names("win32", "AMD64") - names("win32", "ARM64") == {"grpcio"}


def test_only_an_intel_mac_is_kept_from_the_versions_that_have_no_wheel_there():
    def refused(*where):
        first_without = {"bcrypt": "5.1.0", "cryptography": "49.0.0"}
        chosen = [requirement for requirement in needed(*where) if requirement.name in first_without]
        return {
            requirement.name
            for requirement in chosen
            if first_without[requirement.name] not in requirement.specifier
        }

    assert refused("darwin", "x86_64") == {"bcrypt", "cryptography"}
    assert refused("darwin", "arm64") == refused("linux", "x86_64") == set()


def test_the_image_is_not_pinned_to_the_older_versions_of_an_intel_mac():
    lines = (Path(__file__).parents[1] / "constraints.txt").read_text().splitlines()
    pins = [Requirement(line) for line in lines if line.startswith(("bcrypt==", "cryptography=="))]
    linux = {"sys_platform": "linux", "platform_machine": "x86_64"}
    mac = {"sys_platform": "darwin", "platform_machine": "x86_64"}
    on_linux = [pin for pin in pins if not pin.marker or pin.marker.evaluate(linux)]
    assert [pin.name for pin in on_linux] == ["bcrypt", "cryptography"]
    assert [pin.name for pin in on_linux if not pin.marker or pin.marker.evaluate(mac)] == []


def test_without_grpcio_its_transport_is_refused(monkeypatch):
    monkeypatch.setitem(sys.modules, "grpc", None)
    with pytest.raises(ValueError, match="grpcio is not installed: leave out transport="):
        Client("127.0.0.1:1", transport="grpcio")
