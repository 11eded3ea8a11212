"""`snapshot save` saves a snapshot under the given name, or says that it did not and changes nothing."""

import errno
import os
from pathlib import Path

import pytest

from tests.support.etcdctl import run_ours
from tests.support.requirements import needs_linux
from tests.support.server_under_test import MINIRAFT, running_server

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with running_server(tmp_path_factory.mktemp("member"), program=MINIRAFT) as address:
        yield address


@pytest.fixture
def save(address, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return lambda name: run_ours("--endpoints", address, "snapshot", "save", name)


@pytest.mark.parametrize("name", ["backups/", "backups/.", "earlier.db/"])
def test_the_name_of_a_directory_is_refused_even_if_there_is_none(save, tmp_path, name):
    Path("earlier.db").write_bytes(b"earlier")
    done = save(name)
    assert done.code == 5
    assert done.error_text.startswith(f"Error: {name} is not a regular file\n")
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == {"earlier.db": b"earlier"}


def test_an_empty_name_is_visible_in_the_error(save):
    assert save("").error_text.startswith("Error: '' is not a regular file\n")


@needs_linux("the links in /proc")
@pytest.mark.parametrize("directory", ["/dev/fd", "/proc/self/fd"])
@pytest.mark.parametrize("is_open", [True, False])
def test_a_link_to_a_descriptor_is_refused(save, tmp_path, directory, is_open):
    """/dev/stdout is such a link. The test has its own, which a faulty command may replace."""
    with Path("redirected").open("wb") as file:
        Path("stdout").symlink_to(f"{directory}/{file.fileno() if is_open else 999_999}")
        Path("link").symlink_to("stdout")
        done = save("link")
    assert done.code == 5
    assert "or - for standard output" in done.error_text
    assert {file.name: file.is_symlink() for file in tmp_path.iterdir()} == {
        "redirected": False,
        "stdout": True,
        "link": True,
    }


def test_an_ordinary_link_is_replaced_as_by_etcdctl(save):
    Path("monday.db").write_bytes(b"earlier")
    Path("latest.db").symlink_to("monday.db")
    assert save("latest.db").code == 0
    assert not Path("latest.db").is_symlink()
    assert Path("monday.db").read_bytes() == b"earlier"


@pytest.mark.parametrize(
    ("call", "number", "failure", "advice"),
    [
        ("replace", errno.EBUSY, "could not rename backup.db.part to backup.db", "a mount point"),
        ("replace", errno.ENOSPC, "could not rename backup.db.part to backup.db", "Free space"),
        ("sync", errno.ENOSPC, "could not write backup.db.part", "Free space"),
        ("sync", errno.EIO, "could not write backup.db.part", "Check that disk"),
    ],
)
def test_the_advice_fits_the_error(save, tmp_path, monkeypatch, call, number, failure, advice):
    def refuse(first, second=None):
        names = (str(first), None, str(second)) if second else ()
        raise OSError(number, os.strerror(number), *names)

    Path("backup.db").write_bytes(b"earlier")
    monkeypatch.setattr(
        "pathlib.Path.replace" if call == "replace" else "miniraft.common.system.sync", refuse
    )
    done = save("backup.db")
    assert done.code == 5
    assert done.error_text.startswith(f"Error: {failure}: {os.strerror(number).lower()}\n")
    assert advice in done.error_text
    assert ("Free space" in done.error_text) == (number == errno.ENOSPC)
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == {"backup.db": b"earlier"}
