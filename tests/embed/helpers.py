"""Finds the processes of embedded members, and runs programs that use them."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from miniraft.embed import EmbedError, check_ready
from miniraft.embed.directory import MemberDirectory
from tests.support.free_ports import free_ports
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]


def addresses(names):
    """Returns `members` for instances on this machine."""
    return {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}


def processes_in(directory):
    """Returns the ids of the processes that work in a directory or below it, as a member does."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has ended
            if (process / "cwd").readlink().is_relative_to(directory.resolve()):
                found.append(int(process.name))
    return found


def member_of(directory):
    """Returns the id of the member's process, or None."""
    found = processes_in(directory)
    assert len(found) <= 1, found
    return found[0] if found else None


def wait_until_none_is_left(directory):
    until(lambda: not processes_in(directory), lambda: f"processes are left: {processes_in(directory)}")


def wait_until_not_ready(directory, words, can_lose=0):
    def answer():
        try:
            return str(check_ready(directory, can_lose=can_lose))
        except EmbedError as error:
            return str(error)

    until(lambda: words in answer(), answer)


def log_of(directory):
    return MemberDirectory(directory).log_file.read_text()[-3000:]


def copy_as_release(directory, release):
    """Copies today's code as another release. Returns the line with which a program imports the copy."""
    for package in ("miniraft", "etcdctl_py"):
        shutil.copytree(ROOT / package, directory / package)
    with (directory / "miniraft" / "common" / "version.py").open("a") as file:
        file.write(f"RELEASE = {release!r}\n")
    return f"import sys; sys.path.insert(0, {str(directory)!r})\n"


def started_releases(directory):
    """Returns the release of each member that has started in a directory, in order."""
    return re.findall(r'"miniraft-version": ?"(.*?)"', MemberDirectory(directory).log_file.read_text())


@contextlib.contextmanager
def program(source, *arguments):
    """Runs Python with pipes to its input and output. Kills it, and its forks, at the end."""
    command = [sys.executable, "-c", source, *map(str, arguments)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    with subprocess.Popen(command, **pipes, cwd=ROOT, start_new_session=True) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, 9)
