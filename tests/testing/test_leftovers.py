"""Test servers leave no process or file behind, however the program that uses them ends."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.requirements import needs_linux
from tests.support.waiting import until

pytestmark = needs_linux("reads /proc")

PROGRAM = """
import sys
from miniraft.testing import Etcd, EtcdCluster

etcd, cluster = Etcd(), EtcdCluster(2)
etcd.start()
cluster.start()
etcd.client.put("k", "v")
cluster.client.put("k", "v")
print(etcd.folder.name, cluster.endpoints, flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("end", ["returns", "ctrl-c", "kill -9"])
@pytest.mark.slow
def test_servers_are_cleaned_up_silently(tmp_path, end):
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM], stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=environment
    ) as program:
        assert program.stdout.readline().startswith("miniraft-"), program.stderr.read()
        assert len(list(tmp_path.iterdir())) == 2
        members = members_in(tmp_path)
        assert len(members) == 2
        if end == "ctrl-c":
            program.send_signal(signal.SIGINT)
        elif end == "kill -9":
            program.kill()
        _, errors = program.communicate()

    def leftovers():
        return [*tmp_path.iterdir(), *members_in(tmp_path)]

    until(lambda: not leftovers(), leftovers)
    if end == "ctrl-c":
        assert errors.splitlines()[-1] == "KeyboardInterrupt"
        assert errors.count("Traceback") == 1
    else:
        assert errors == ""


def members_in(directory):
    """Returns the processes whose stdout is a file in `directory`, as a member's log is.

    Other file descriptors are ignored, because they may be closed during the scan.
    """
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # the process has exited
            if (process / "fd/1").readlink().is_relative_to(directory):
                found.append(process.name)
    return found
