"""The drills that need Kubernetes, solved in the Compose service `kubernetes-drills`.

The image downloads this machine's programs from a server on loopback, which has the paths of dl.k8s.io.
`make test-drills` solves all five drills; otherwise only one is solved.
"""

import contextlib
import functools
import hashlib
import json
import os
import re
import subprocess
import threading
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from miniraft.learn.lab.drills.drill import all_drills
from miniraft.learn.lab.programs import TESTED_VERSION
from tests.support.compose import ROOT, require_docker
from tests.support.drills import IS_MATRIX
from tests.support.environment import for_downloads
from tests.support.kubernetes import require_kubernetes
from tests.support.requirements import needs_linux

pytestmark = [
    pytest.mark.programs,
    pytest.mark.timeout(1800),
    needs_linux("the image gets this machine's programs"),
]

_ALL = [name for name, kind in all_drills().items() if kind.needs_kubernetes]
_IMAGE = "miniraft-kubernetes:test"
_SOLVE = """
echo "user $(id -u), interfaces $(ls /sys/class/net | xargs), $(haproxy -v)"
miniraft drill start {name} || exit
eval "$(miniraft drill env)"
miniraft drill solution >/tmp/solution.sh
. /tmp/solution.sh </dev/null
miniraft drill check
"""


@contextlib.contextmanager
def serving_a_release(directory: Path) -> Iterator[str]:
    """Serves the programs and their checksums as Kubernetes publishes them, and yields the URL."""
    programs = require_kubernetes()
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine]
    binaries = directory / f"v{TESTED_VERSION}/bin/linux/{architecture}"
    binaries.mkdir(parents=True)
    for program in (programs.api_server, programs.controller_manager, programs.scheduler, programs.kubectl):
        (binaries / program.name).symlink_to(program)
        checksum = hashlib.sha256(program.read_bytes()).hexdigest()
        (binaries / f"{program.name}.sha256").write_text(checksum)
    handler = functools.partial(SimpleHTTPRequestHandler, directory=directory)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def environment(tmp_path_factory) -> Iterator[dict[str, str]]:
    """The variables with which Compose builds the image from the server on loopback."""
    require_docker()
    directory = tmp_path_factory.mktemp("kubernetes-drills")
    override = directory / "override.json"
    variables = for_downloads(os.environ) | {
        "COMPOSE_PROJECT_NAME": "miniraft-kubernetes-drills",
        "COMPOSE_FILE": f"docker-compose.yml:{override}",
    }
    with serving_a_release(directory / "release") as url:
        build = {"network": "host", "args": {"no_proxy": "127.0.0.1"}}
        services = {"kubernetes-drills": {"image": _IMAGE, "build": build}}
        override.write_text(json.dumps({"services": services}))
        yield variables | {"KUBERNETES_RELEASES": url}
    for command in ("compose --profile kubernetes-drills down --remove-orphans", f"image rm {_IMAGE}"):
        subprocess.run(
            ["docker", *command.split()], cwd=ROOT, env=variables, capture_output=True, timeout=300
        )


def type_into(command: str, lines: str, environment: dict[str, str]) -> str:
    """Opens a shell with `command`, types `lines` into it, and returns all that it has printed."""
    done = subprocess.run(
        command.split(), input=lines, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=800
    )
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def advised_command(environment) -> str:
    """The command that the plain shell prints for a drill that needs Kubernetes."""
    said = type_into("docker compose run --rm drills", "miniraft drill start scheduling", environment)
    advice = re.search(r"this image has no Kubernetes.*\n +(docker compose .*)", said)
    assert advice, said
    return advice[1]


@pytest.mark.parametrize("name", _ALL if IS_MATRIX else ["scheduling"])
def test_a_drill_is_solved_in_the_shell_that_the_plain_one_advises(name, advised_command, environment):
    assert f"\n{advised_command}\n" in (ROOT / "docs/learning/drills.md").read_text()
    said = type_into(advised_command, _SOLVE.format(name=name), environment)
    assert "\nSolved.\n" in said, said
    assert re.search(r"user 10001, interfaces (?!.*eth).*, HAProxy version", said), said
