"""The web UI's requests to the control plane: a few kubectl commands, and reading an object's etcd key.

POST /kubernetes/kubectl   {line, node}: with a node, kubectl goes to its API server, past the load balancer
POST /kubernetes/key       {deployment, revision}: the revision is a string, empty for the latest
"""

from __future__ import annotations

import asyncio
import json
import re
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from miniraft.local.process import Process
from miniraft.local.state import ClusterError
from miniraft.view.model.requests import BadRequest

if TYPE_CHECKING:
    from miniraft.learn.lab.installation import Installation

MAX_RUNNING = 4
MAX_TEXT = 4000
KUBECTL_SECONDS = 25  # for each request of kubectl
MAX_SECONDS = 90.0  # for all of them
ETCD_SECONDS = 5.0
_NAME = r"[a-z](?:[-a-z0-9]{0,38}[a-z0-9])?"
# Any other line could read files, or reach another host.
_LINES = re.compile(
    rf"get (deployments|pods|pods -l app={_NAME}|leases -n kube-system|--raw /readyz)"
    rf"|get deployment {_NAME} -o jsonpath=\{{\.metadata\.resourceVersion\}}"
    rf"|create deployment {_NAME} --image=nginx"
    rf"|scale deployment {_NAME} --replicas=[0-9]"
    rf"|delete deployment {_NAME} --ignore-not-found --cascade=foreground"
    rf"|wait deployment {_NAME} --for=jsonpath=\{{\.status\.replicas\}}=[0-9]"
)


class Requests:
    """Handles the web UI's requests. Raises BadRequest, and ClusterError if too many are running."""

    def __init__(self, installation: Installation) -> None:
        self._installation = installation
        self._running = asyncio.Semaphore(MAX_RUNNING)
        self._processes: set[Process] = set()

    async def kubectl(self, body: bytes) -> dict[str, Any]:
        """Runs the kubectl line in a request's JSON body. Returns `ok`, and the output as `message`."""
        line, name = _fields(body, "line", "node")
        if not _LINES.fullmatch(line):
            raise BadRequest(
                "the web UI runs only the kubectl lines of its scenarios; type others in a shell"
            )
        nodes = {node.name: node for node in self._installation.nodes}
        if name and name not in nodes:
            raise BadRequest(f"there is no such node; send one of {', '.join(nodes)}, or none")
        words = [*line.split(), f"--request-timeout={KUBECTL_SECONDS}s"]
        words += [f"--server={nodes[name].url}"] if name else []
        async with self._turn():
            ok, text = await self._run(words)
        return {"ok": ok, "message": text.strip()[:MAX_TEXT]}

    async def key(self, body: bytes) -> dict[str, Any]:
        """Reads the etcd key of the Deployment that a request names. Returns `ok` and a `message`."""
        name, revision = _fields(body, "deployment", "revision")
        if not re.fullmatch(_NAME, name):
            raise BadRequest('"deployment" is not a name; send up to 40 small letters, digits and hyphens')
        if not re.fullmatch(r"[0-9]{0,18}", revision):
            raise BadRequest('"revision" is not a number; send up to 18 digits')
        key = f"/registry/deployments/default/{name}"
        async with self._turn():
            return await asyncio.to_thread(self._read, key, int(revision or 0))

    def close(self) -> None:
        """Ends each kubectl that still runs."""
        for process in self._processes:
            if process.state.is_alive:
                process.kill()

    def _turn(self) -> asyncio.Semaphore:
        if self._running.locked():
            raise ClusterError(f"{MAX_RUNNING} requests are already pending; wait until one has finished")
        return self._running

    async def _run(self, words: list[str]) -> tuple[bool, str]:
        installation, node = self._installation, self._installation.nodes[0]
        command, variables = (
            [str(installation.programs.kubectl), *words],
            node.environment | node.kubectl_environment,
        )
        with tempfile.NamedTemporaryFile(prefix="miniraft-") as output:
            process = Process(
                "kubectl",
                lambda: command,
                Path(output.name),
                installation.cluster.forks,
                environment=variables,
            )
            process.start()
            self._processes.add(process)
            try:
                await asyncio.wait_for(process.ended(), MAX_SECONDS)
            except TimeoutError:
                return False, f"kubectl had not finished after {MAX_SECONDS:g} s"
            finally:
                self._processes.discard(process)
                if process.state.is_alive:
                    process.kill()
                    process.wait()
            return process.exit_code == 0, output.read().decode(errors="replace")

    def _read(self, key: str, revision: int) -> dict[str, Any]:
        from miniraft.client import Client, EtcdError

        layout = self._installation.cluster.layout
        _, cacert, cert, key_file = self._installation.etcd_of(self._installation.nodes[0])
        urls = [layout.client_url(member) for member in layout.members]
        try:
            with Client(urls, cacert=cacert, cert=cert, key=key_file) as client:
                found = client.within(ETCD_SECONDS).get(key, revision=revision)
        except EtcdError as error:
            return {"ok": False, "message": str(error)}
        if found is None:
            return {"ok": True, "message": f"there is no key {key}"}
        start = re.sub(rb"[^ -~]", b".", found.value[:64]).decode()
        text = f"{key}\n{start}… ({len(found.value)} bytes, last written at revision {found.mod_revision})"
        return {"ok": True, "message": text}


def _fields(body: bytes, *names: str) -> list[str]:
    """Parses a JSON object, and returns its string fields `names` ("" if missing). Raises BadRequest."""
    try:
        document = json.loads(body)
        values = [document.get(name, "") for name in names]
    except (ValueError, RecursionError, AttributeError):
        raise BadRequest("the body is not a JSON object; send one") from None
    if not all(isinstance(value, str) for value in values):
        raise BadRequest(f"{' and '.join(names)}: send strings")
    return values
