"""Runs a Docker Compose project on the local engine, and sends requests to its members."""

import base64
import contextlib
import http.client
import json
import os
import shutil
import ssl
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

from tests.support import waiting
from tests.support.environment import for_downloads
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require

ROOT = Path(__file__).resolve().parents[2]
# On a busy machine, five containers need a minute to start and to promote their learners.
START_SECONDS = 5 * PATIENCE_SECONDS


def until(condition, what):
    """Like `waiting.until`, but leaves time for containers to start."""
    return waiting.until(condition, what, START_SECONDS)


def docker_available():
    """Whether an engine answers and Compose 2 is installed."""
    if shutil.which("docker") is None:
        return False
    for command in (["docker", "info"], ["docker", "compose", "version"]):
        if subprocess.run(command, capture_output=True, timeout=PATIENCE_SECONDS).returncode != 0:
            return False
    return True


def require_docker():
    """Skips or fails unless Docker and Compose 2 work."""
    require(docker_available(), "Docker with Compose 2", "install Docker Engine and its Compose plugin")


class NotAcknowledged(Exception):
    """A request failed or timed out: a write may or may not have been applied."""


class ComposeCluster:
    """A Compose project with members n1, n2, ...; `destroy` also removes its volumes.

    Docker's health checks are disabled, because they would use more CPU time than the members.
    `has_health_checks` keeps them, for commands with `up --wait`.
    """

    def __init__(self, project, files, ports, page_port, directory, *, has_health_checks=False):
        self.project = project
        override = directory / "no-healthchecks.json"
        unchecked = () if has_health_checks else (*ports, "view")
        services = {name: {"healthcheck": {"disable": True}} for name in unchecked}
        override.write_text(json.dumps({"services": services}))
        self.files = [*(ROOT / file for file in files), override]
        self.ports = ports  # member name -> port on 127.0.0.1
        self.directory = directory
        self.environment = dict(os.environ)
        self.environment.update({f"PORT_{name.upper()}": str(port) for name, port in ports.items()})
        self.environment["PORT_VIEW"] = str(page_port)
        self.context = None

    @property
    def members(self):
        return list(self.ports)

    @property
    def page_url(self):
        """The link to the web UI, once the view has started."""

        def link():
            return self.docker("exec", self.container("view"), "cat", "/web-ui/link", check=False).stdout

        return until(link, "the link to the web UI").strip()

    def compose(self, *arguments, check=True, timeout=900, files=()):
        command = ["docker", "compose", "--project-name", self.project]
        for file in files or self.files:
            command += ["--file", str(file)]
        result = subprocess.run(
            [*command, *arguments],
            capture_output=True,
            text=True,
            timeout=timeout,
            env=for_downloads(self.environment),
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
        )
        if check and result.returncode != 0:
            raise AssertionError(f"{arguments} failed:\n{result.stdout}\n{result.stderr}\n{self.logs()}")
        return result

    def logs(self):
        return self.compose("logs", "--tail", "60", check=False).stdout

    def up(self):
        """Starts all members and waits until each serves."""
        self.compose("up", "--detach")
        if self.context is None:
            self.load_certificates()
        self._wait_for_all()

    def resume(self):
        """Starts the stopped members and waits until all serve.

        Bypasses Compose, which needs longer for that.
        """
        self.docker("start", *map(self.container, self.members))
        self._wait_for_all()

    def _wait_for_all(self):
        for name in self.members:
            what = f"{name} to answer a linearizable read"
            until(lambda name=name: self._answers(name), what)

    def _answers(self, name):
        try:
            self.get(name, "any")
        except NotAcknowledged:
            return False
        return True

    def destroy(self):
        self.compose("down", "--volumes", "--timeout", "2", check=False)

    def container(self, name):
        return f"{self.project}-{name}-1"

    def docker(self, *arguments, check=True):
        result = subprocess.run(["docker", *arguments], capture_output=True, text=True, timeout=300)
        assert result.returncode == 0 or not check, result.stderr
        return result

    def load_certificates(self):
        """Copies the CA and the client certificate out of a member, as a user on the host would."""
        self.docker("cp", f"{self.container(self.members[0])}:/certs/.", str(self.directory))
        context = ssl.create_default_context(cafile=str(self.directory / "ca.crt"))
        context.load_cert_chain(str(self.directory / "client.crt"), str(self.directory / "client.key"))
        self.context = context

    # Requests to members ------------------------------------------------------------------
    def call(self, name, path, body, timeout_seconds=20.0):
        request = urllib.request.Request(
            f"https://localhost:{self.ports[name]}{path}", data=json.dumps(body).encode()
        )
        try:
            with urllib.request.urlopen(request, timeout=timeout_seconds, context=self.context) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                raise NotAcknowledged(f"{name}{path}: {error.read().decode()}") from error
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise NotAcknowledged(f"{name}{path}: {error}") from error

    def put(self, name, key, value, timeout_seconds=20.0):
        body = {"key": _encode(key), "value": _encode(value)}
        return int(self.call(name, "/v3/kv/put", body, timeout_seconds)["header"]["revision"])

    def get(self, name, key, serializable=False):
        answer = self.call(name, "/v3/kv/range", {"key": _encode(key), "serializable": serializable})
        return base64.b64decode(answer["kvs"][0].get("value", "")).decode() if "kvs" in answer else None

    def all_with_prefix(self, name, prefix):
        end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
        answer = self.call(name, "/v3/kv/range", {"key": _encode(prefix), "range_end": _encode(end)})
        return {
            base64.b64decode(kv["key"]).decode(): base64.b64decode(kv.get("value", "")).decode()
            for kv in answer.get("kvs", [])
        }

    def leader(self, among=None):
        """Returns the name of the member that leads, asking only those in `among`."""
        for name in among or self.members:
            try:
                status = self.call(name, "/v3/maintenance/status", {}, 2.0)
            except NotAcknowledged:
                continue
            if status.get("leader") == status["header"]["member_id"]:
                return name
        return None

    def wait_leader(self, among=None):
        return until(lambda: self.leader(among), f"a leader among {among or self.members}")

    def put_soon(self, names, key, value):
        """Tries a put on these members in turn until one acknowledges it."""

        def put():
            for name in names:
                with contextlib.suppress(NotAcknowledged):
                    return self.put(name, key, value, timeout_seconds=1.0)
            return None

        until(put, self.logs)


def _encode(text):
    return base64.b64encode(text.encode()).decode()
