"""The manual's commands for real machines lose nothing when they are pasted as they are."""

import re
import shlex
import subprocess
import sys
from string import Template

import pytest

from tests.documentation.pages import procedure, recipe
from tests.support.local_cluster import ROOT


def paste(command, directory):
    """Runs a command with `directory` in place of /var/lib."""
    line = command.replace("/var/lib", shlex.quote(str(directory)))
    return subprocess.run(["sh", "-c", line], cwd=directory, capture_output=True, text=True)


def write_data(directory, name):
    (directory / "etcd" / "member").mkdir(parents=True, exist_ok=True)
    (directory / "etcd" / "member" / name).touch()


def places_of(directory, name):
    """Returns the directories that have this data."""
    return {str(file.parent.parent.relative_to(directory)) for file in directory.rglob(name)}


@pytest.mark.real_time
@pytest.mark.skipif(sys.platform != "linux", reason="the commands are for Linux")
@pytest.mark.parametrize(
    ("heading", "kept"),
    [
        ("Replace a member", "etcd.old"),
        ("Recover from quorum loss", "etcd.copy"),
        ("Restore a backup", "etcd.old"),
    ],
)
def test_a_directory_of_an_earlier_incident_is_never_taken_for_the_current_one(tmp_path, heading, kept):
    (command,) = [command for command in procedure("recovery.md", heading) if f"/var/lib/{kept}" in command]
    write_data(tmp_path, "earlier")
    assert paste(command, tmp_path).returncode == 0
    assert kept in places_of(tmp_path, "earlier")

    write_data(tmp_path, "current")
    refused = paste(command, tmp_path)
    assert (refused.returncode, places_of(tmp_path, "current")) == (1, {"etcd"})
    assert kept in refused.stderr

    (tmp_path / kept).rename(tmp_path / "renamed")
    assert paste(command, tmp_path).returncode == 0
    assert kept in places_of(tmp_path, "current")


@pytest.mark.real_time
@pytest.mark.skipif(sys.platform != "linux", reason="the commands are for Linux")
def test_giving_up_a_restore_brings_back_the_old_data_or_fails(tmp_path):
    (give_up,) = procedure("recovery.md", "If the restore fails")
    write_data(tmp_path, "old")
    (tmp_path / "etcd").rename(tmp_path / "etcd.old")
    write_data(tmp_path, "restored")
    assert (paste(give_up, tmp_path).returncode, places_of(tmp_path, "old")) == (1, {"etcd.old"})

    (tmp_path / "etcd").rename(tmp_path / "renamed")
    assert (paste(give_up, tmp_path).returncode, places_of(tmp_path, "old")) == (0, {"etcd"})


def test_the_service_continues_the_member_that_was_started_by_hand():
    page = (ROOT / "docs" / "operating" / "members.md").read_text().replace("\\\n", " ")
    (line,) = re.findall(r"ExecStart=(.*)", page)
    by_hand = recipe("members.md", "${NAME}.etcd").replace("\\\n", " ")
    (variables,) = re.findall(r"Environment=(.*)", page)
    assert recipe("members.md", "export NAME=").split() == ["export", *variables.split()]
    values = dict(variable.split("=") for variable in variables.split())
    service, by_hand = (Template(command).substitute(values) for command in (line, by_hand))
    *_, old_directory, new_directory = recipe("members.md", "mv -T").partition(" && ")[0].split()
    assert service.split()[1:] == shlex.split(by_hand.replace(old_directory, new_directory))[1:]
