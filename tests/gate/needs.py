"""What stages need beyond Python. Each need is a function that fails as the tests that have it would."""

import os
import shutil
import subprocess
from collections.abc import Callable, Iterable
from functools import partial

import pytest

from tests.gate import checkout
from tests.support.compose import require_docker
from tests.support.kubernetes import require_kubernetes
from tests.support.patroni import postgres_programs
from tests.support.real_etcd import early_etcd, real_binary
from tests.support.requirements import require, require_program

Need = Callable[[], object]

# A command that runs its arguments while a Kubernetes cluster is up, and gives them what `cluster` asks for
CLUSTER_WRAPPER = "MINIRAFT_TEST_WITH_CLUSTER"

docker, kubernetes, postgres = require_docker, require_kubernetes, postgres_programs
etcd = partial(real_binary, "etcdutl")
old_etcd = partial(real_binary, "etcd", old=True)
oldest_etcd = early_etcd


def programs(*names: str) -> tuple[Need, ...]:
    return tuple(partial(require_program, name) for name in names)


def browser() -> None:
    found = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    require(found is not None, "Chromium", "install it with: apt-get install chromium-headless-shell")


def windows_python() -> str:
    require_program("wine")
    found = os.environ.get("MINIRAFT_WINDOWS_PYTHON", "")
    remedy = "set MINIRAFT_WINDOWS_PYTHON to a python.exe that has miniraft and pytest"
    require(bool(found), "a Python for Windows", remedy)
    return found


def root() -> None:
    require(os.geteuid() == 0, "mounting", "run the tests as root")


def git_checkout() -> None:
    require(checkout.fingerprint() is not None, "the list of the project's files", "use a git clone")


def history() -> None:
    require_program("git")
    answer = subprocess.run(["git", "rev-parse", "--is-shallow-repository"], capture_output=True, text=True)
    require(answer.stdout == "false\n", "the earlier releases", "use a git clone with its whole history")


def cluster() -> None:
    if os.environ.get(CLUSTER_WRAPPER):
        return
    require(
        all(os.environ.get(f"MINIRAFT_TEST_{name}") for name in ("KUBECONFIG", "IMAGE")),
        "a Kubernetes cluster for tests",
        "set MINIRAFT_TEST_KUBECONFIG and MINIRAFT_TEST_IMAGE",
    )
    require_program("kubectl")
    require_program("helm")


def unmet(needs: Iterable[Need]) -> list[str]:
    """Returns a sentence with the remedy for each need that is not met."""
    found = []
    for need in needs:
        try:
            need()
        except (pytest.skip.Exception, pytest.fail.Exception) as missing:
            found.append(missing.msg)
    return found
