"""The client and etcdctl-py in a real Python for Windows, under wine, against a member on Linux.

`make test-all ARGS=wine` runs this file. What wine cannot show is in test_windows.py.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import pytest_timeout

from miniraft.client import Client, prefix
from tests.gate.needs import windows_python
from tests.support.certificates import CertificateAuthority
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import MINIRAFT, Tls, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.programs

ROOT = Path(__file__).parents[2]
_PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "encoding": "utf-8"}


def on_windows(path):
    return "Z:" + str(path).replace("/", "\\")


class Windows:
    """Starts programs with the checkout's code, whichever is installed there."""

    def __init__(self, directory):
        self.directory = directory
        self.python = windows_python()
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}
        self.variables |= {"PYTHONPATH": on_windows(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    @contextlib.contextmanager
    def started(self, *words, program=None, directory=None, **variables):
        with subprocess.Popen(
            ["wine", program or self.python, *words],
            cwd=directory or self.directory,
            env=self.variables | variables,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509 (a job in the background ignores it)
            **_PIPES,
        ) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, *words, typed="", code=0, **options):
        """Returns standard output and standard error."""
        with self.started(*words, **options) as process:
            said = "".join(process.communicate(typed, PATIENCE_SECONDS * 5))
        assert process.returncode == code, said
        return said

    def paste(self, line, **variables):
        return self.run(program="cmd", typed=f"{line}\n", **variables)


@pytest.fixture(scope="module")
def windows(tmp_path_factory):
    windows = Windows(tmp_path_factory.mktemp("my files"))
    # wine's services begin with its first program and keep that one's streams, so it must have no pipes.
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with subprocess.Popen(["wine", "cmd"], stdin=subprocess.PIPE, cwd=windows.directory, **quiet) as first:
        first.stdin.write(b"echo > begun\n")
        first.stdin.flush()
        until((windows.directory / "begun").exists)
        yield windows


@pytest.fixture(scope="module")
def member(windows):
    """A client of a member with TLS, and the variables with which etcdctl-py reaches it."""
    (directory := windows.directory / "my member").mkdir()
    ca = CertificateAuthority(directory)
    issued = ca.issue("server")
    with (
        running_server(directory, program=MINIRAFT, tls=Tls(issued.cert_file, issued.key_file)) as address,
        Client(f"https://{address}", cacert=ca.cert_file, timeout=PATIENCE_SECONDS) as client,
    ):
        yield SimpleNamespace(
            client=client,
            variables={
                "ETCDCTL_ENDPOINTS": f"https://{address}",
                "ETCDCTL_CACERT": on_windows(ca.cert_file),
                "ETCDCTL_COMMAND_TIMEOUT": "10m",
            },
        )


CLIENTS = """
import asyncio, io, os, sys
from etcdctl_py.cli import ROOT, run
from miniraft.cli.console import Console
from miniraft.client import AsyncClient, Client

url, cacert = os.environ["ETCDCTL_ENDPOINTS"], os.environ["ETCDCTL_CACERT"]
with Client(url, cacert=cacert, timeout=600) as client, client.lock("name"), client.watch("k") as watch:
    client.put("k", b"x" * 1_000_000)
    assert len(watch.next(600).value) == 1_000_000

async def main():
    async with AsyncClient(url, cacert=cacert, timeout=600) as client:
        await client.put("k", "v")
asyncio.run(main())

def etcdctl(*words):
    return run(list(words), Console(io.BytesIO(), sys.stdout.buffer, sys.stderr.buffer, dict(os.environ)))

assert all(map(ROOT.get_command, ROOT.list_commands()))
sys.stderr.buffer.isatty = lambda: True  # for the notice about a slow response
assert etcdctl("get", "k") == 0
assert etcdctl("lock", "name", "cmd", "/c", "echo %ETCD_LOCK_KEY%") == 0
assert etcdctl("snapshot", "save", "backup.db") == 0
assert etcdctl("snapshot", "status", "backup.db") == 1
assert etcdctl("backup", "backups") == 0
assert etcdctl("du", "-w=json") == 0
"""


def test_the_clients_and_the_tools_work(windows, member):
    said = windows.run("-c", CLIENTS, **member.variables)
    assert said.startswith("k\nv\nname/")
    assert '"file_bytes"' in said
    assert "etcdutl-py does not run on Windows" in said


@pytest.mark.parametrize("words", ["lock held --ttl=3600", "elect held me", "watch -i", "watch held --rev=1"])
def test_ctrl_c_ends_a_command_and_releases_what_it_holds(windows, member, words):
    member.client.put("held", "for the watch")
    with windows.started(
        "-m", "etcdctl_py", "--keepalive-timeout=1h", *words.split(), **member.variables
    ) as run:
        run.stdin.write("watch held --rev=1\n")
        run.stdin.flush()
        assert run.stdout.readline().startswith(("held/", "PUT"))
        time.sleep(1)  # so that the signal finds it waiting
        run.send_signal(signal.SIGINT)
        run.wait(PATIENCE_SECONDS / 2)  # a leadership has a TTL of a minute
    assert not member.client.get_range(prefix("held/"))


@pytest.mark.parametrize("has_variables", [False, True])
def test_a_printed_command_can_be_pasted_into_cmd(windows, member, has_variables):
    key = f"it's my key & {has_variables}, 100%"
    member.client.put(key, "value")
    member.client.delete(key)
    variables, flags = member.variables | {"ETCDCTL_CACERT": "none"}, []
    if not has_variables:
        flags, variables = [f"--endpoints={variables['ETCDCTL_ENDPOINTS']}"], {}
    flags.append(f"--cacert={member.variables['ETCDCTL_CACERT']}")
    (python := windows.directory / f"my python {has_variables}").symlink_to(Path(windows.python).parent)
    program = on_windows(python / "python.exe")
    said = windows.run("-m", "miniraft", "history", key, *flags, program=program, **variables)
    (line,) = (line.strip() for line in said.splitlines() if " revert " in line)
    assert "my python" in line
    said = windows.paste(f"{line} --yes", **variables)
    assert member.client.get(key), said


@pytest.mark.parametrize("words", ["miniraft --version", "miniraft cluster --help", "miniraft.certs --help"])
def test_the_servers_programs_say_where_they_run(windows, words):
    (line,) = windows.run("-m", *words.split(), code=1).splitlines()
    assert "WSL" in line
    assert "docker compose up" in line


def test_miniraft_names_its_tools(windows):
    assert "doctor" in windows.run("-m", "miniraft", "--help")
    assert "did you mean 'miniraft doctor'" in windows.run("-m", "miniraft", "docter", code=1)


USERS_TESTS = """
import os, pytest

def test_simulator():
    from miniraft.testing import simulate

def test_embedding():
    from miniraft.embed import EmbeddedEtcd, EmbedError, new_secret

    new_secret()
    with pytest.raises(EmbedError, match="EmbeddedEtcd .*wsl --install"):
        with EmbeddedEtcd("data"):
            pass
    assert not os.path.exists("data")

def test_fixture(etcd): ...
"""


def test_pytest_and_the_simulator_work_and_what_needs_a_member_explains(windows):
    (windows.directory / "test_users.py").write_text(USERS_TESTS)
    said = windows.run("-m", "pytest", "-p", "miniraft.testing.plugin", "--tb=line", "test_users.py", code=1)
    assert "2 passed, 1 error" in said
    assert "miniraft.testing.Etcd does not run on Windows" in said


def test_the_tests_that_the_workflow_runs_on_windows_can_be_imported(windows):
    shutil.copy(pytest_timeout.__file__, windows.directory)
    words = ("-m", "pytest", "-p", "pytest_timeout", "--collect-only", "@tests/client/on-windows.txt")
    windows.run(*words, directory=ROOT, PYTHONPATH=on_windows(windows.directory))
