"""A program whose standard output is full or closed prints at most one error line, and no traceback."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux

PROGRAMS = {
    "miniraft": ["miniraft", "--help"],
    "miniraft cluster": ["miniraft", "cluster", "--help"],
    "miniraft-certs": ["miniraft.certs", "--help"],
    "etcdctl-py": ["etcdctl_py", "help"],
    "etcdutl-py": ["miniraft.tools.migrate.etcdutl", "--help"],
}


def run(arguments, stdout):
    done = subprocess.run(
        [sys.executable, "-m", *arguments],
        stdout=stdout,
        stderr=subprocess.PIPE,
        text=True,
        timeout=PATIENCE_SECONDS,
    )
    return done.returncode, done.stderr


@pytest.mark.real_time
@needs_linux("writes to /dev/full")
@pytest.mark.parametrize("name", PROGRAMS)
def test_a_full_disk_a_broken_pipe_and_a_closed_stdout(name):
    with Path("/dev/full").open("wb") as full:
        code, stderr = run(PROGRAMS[name], full)
    assert (code, stderr.partition(": ")[2]) == (1, "No space left on device\n")

    reader, writer = os.pipe()
    os.close(reader)
    code = -signal.SIGPIPE if name.startswith("etcd") else 1  # scripts know that from etcd's tools
    assert run(PROGRAMS[name], writer) == (code, "")
    os.close(writer)

    with_closed_output = ["sh", "-c", 'exec "$@" >&-', "sh", sys.executable, "-m", *PROGRAMS[name]]
    done = subprocess.run(with_closed_output, stderr=subprocess.PIPE, timeout=PATIENCE_SECONDS)
    assert (done.returncode, done.stderr) == (0, b"")
