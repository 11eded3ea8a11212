"""The page's example, from a wheel that is installed outside the checkout, under the page's commands."""

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tomllib
import urllib.request
from pathlib import Path

import pytest

from miniraft.embed import new_secret
from tests.embed.helpers import ROOT, addresses, member_of, processes_in, wait_until_none_is_left
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.venvs import plain_environment, venv_python
from tests.support.waiting import until

pytestmark = [pytest.mark.programs, needs_linux("finds processes in /proc")]


def install(directory, *servers):
    """Returns the environment of a Python with the servers, and a wheel of this checkout in `directory`."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    needs = (*project["project"]["dependencies"], *project["build-system"]["requires"])
    python = venv_python("embed", *servers, *needs)
    build = [python, "-m", "hatchling", "build", "--target", "wheel", "--directory", directory]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True)
    (wheel,) = directory.glob("*.whl")
    pip = [sys.executable, "-m", "pip", "--python", python, "install", "--no-index", "--no-deps"]
    subprocess.run([*pip, "--no-compile", "--target", directory, wheel], check=True, capture_output=True)
    programs = f"{directory / 'bin'}:{python.parent}:{os.environ['PATH']}"
    return plain_environment() | {"PYTHONPATH": str(directory), "PATH": programs}


def reporter(port):
    with contextlib.suppress(OSError):
        with urllib.request.urlopen(f"http://127.0.0.1:{port}", timeout=PATIENCE_SECONDS) as response:
            found = re.match(r"report by (\w) at", response.read().decode())
        return found and found[1]
    return None


def test_the_job_moves_on_when_its_instance_is_killed_and_nothing_is_left(tmp_path):
    environment, work = install(tmp_path / "installed", "gunicorn", "uvicorn"), tmp_path / "work"
    shutil.copytree(ROOT / "docs" / "examples", work)
    secret = subprocess.check_output(["miniraft", "embed", "secret"], env=environment, cwd=work, text=True)
    members = ",".join(f"{name}={address}" for name, address in addresses("abc").items())
    commands = dict(
        re.findall(
            r"^NAME=(\w) (.*)$", (ROOT / "docs" / "programming" / "embed.md").read_text(), re.MULTILINE
        )
    )
    assert [command.split()[0] for command in commands.values()] == ["gunicorn", "gunicorn", "uvicorn"]
    ports, servers = dict(zip(commands, free_ports(3), strict=True)), {}
    environment |= {"MEMBERS": members, "SECRET": secret, "HOME": str(tmp_path)}

    def logs():
        return "\n".join(file.read_text()[-2000:] for file in tmp_path.glob("*.log"))

    try:
        for name, command in commands.items():
            words = shlex.split(re.sub(r"800\d", str(ports[name]), command))
            with (tmp_path / f"{name}.log").open("w") as log:
                options = {"cwd": work, "stdout": log, "stderr": log, "start_new_session": True}
                servers[name] = subprocess.Popen(words, env=environment | {"NAME": name}, **options)
        until(lambda: all(map(reporter, ports.values())), logs, 3 * PATIENCE_SECONDS)
        assert [len(processes_in(work / f"data-{name}")) for name in ports] == [1, 1, 1]
        assert all(
            "ready to serve client requests" in (tmp_path / f"{name}.log").read_text() for name in ports
        )

        first = reporter(ports["a"])
        os.killpg(servers[first].pid, signal.SIGKILL)
        wait_until_none_is_left(work / f"data-{first}")
        others = ports.keys() - {first}
        until(lambda: {reporter(ports[name]) for name in others} <= others, logs)

        for name in others:
            servers[name].terminate()
        wait_until_none_is_left(work)
    finally:
        for server in servers.values():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()


def test_under_uwsgi_it_survives_a_killed_member_and_a_reload_and_then_stops(tmp_path):
    # It is compiled, and pip's cache could have it for another Python.
    environment, work = install(tmp_path / "installed", "uwsgi", "--no-cache-dir"), tmp_path / "work"
    shutil.copytree(ROOT / "docs" / "examples", work)
    environment |= {"NAME": "a", "MEMBERS": f"a={addresses('a')['a']}", "SECRET": new_secret()}
    environment["VIRTUAL_ENV"] = str(Path(shutil.which("uwsgi", path=environment["PATH"])).parents[1])
    example, port = (work / "embed_wsgi.py").read_text().replace("\\\n", " "), free_ports(1)[0]
    command = "exec " + re.search(r"^    (uwsgi .*)", example, re.MULTILINE)[1].replace("8001", str(port))
    log = tmp_path / "log"

    @contextlib.contextmanager
    def running(line):
        with log.open("w") as file:
            options = {"cwd": work, "stdout": file, "stderr": file, "start_new_session": True}
            server = subprocess.Popen(["sh", "-c", line], env=environment, **options)
        try:
            yield server
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)
            server.wait()

    with running(command.replace("--lazy-apps", "--need-app")) as server:
        assert server.wait(PATIENCE_SECONDS) != 0
        assert "start uWSGI with --lazy-apps" in log.read_text()
    with running(command) as server:
        until(lambda: reporter(port) and log.read_text().count("ready in") == 2, log.read_text)
        os.kill(member_of(work / "data-a"), signal.SIGKILL)
        server.send_signal(signal.SIGHUP)
        until(lambda: log.read_text().count("ready in") == 4, log.read_text, 3 * PATIENCE_SECONDS)
        until(lambda: reporter(port), log.read_text)
        server.terminate()
        assert server.wait(PATIENCE_SECONDS) == 0
    wait_until_none_is_left(work)
