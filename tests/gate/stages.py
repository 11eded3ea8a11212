"""The stages of the gate, in their order. Together they have every test once."""

import os
import shlex
import sys
from pathlib import Path
from typing import NamedTuple

from tests.gate import needs
from tests.gate.needs import Need

LONG = "slow or programs"  # the markers of the tests that `make test` leaves out
# Chromium drops its requests whenever a container's network comes or goes, so these run apart from Docker's.
_WITH_BROWSER = ("tests/cluster", "tests/playground", "tests/view/test_keys.py")
_KUBERNETES, _CHART = "tests/kubernetes", "tests/chart"
PYTEST = str(Path(sys.executable).with_name("pytest"))


class Stage(NamedTuple):
    name: str
    summary: str
    command: tuple[str, ...]
    needs: tuple[Need, ...] = ()
    beside: tuple[str, ...] = ()  # the next stages, which need not wait for its end


def in_parallel(workers: int) -> tuple[str, ...]:
    """pytest's options for that many workers, which take whole files in the order of `durations`."""
    return ("--numprocesses", str(workers), "--dist", "loadfile", "--no-loadscope-reorder")


def all_stages(workers: int) -> list[Stage]:
    make = ("make", "--no-print-directory")
    long_tests = (PYTEST, "-m", LONG)
    apart = [f"--ignore={path}" for path in (_KUBERNETES, _CHART, *_WITH_BROWSER)]
    tools = ("actionlint", "curl", "h2load", "openssl", "strace", "traefik", "unshare", "weed", "wrk", "zsh")
    servers = (needs.etcd, needs.old_etcd, needs.docker, needs.postgres)
    return [
        # It mostly waits for pods.
        Stage(
            "chart",
            "the Helm chart",
            (*shlex.split(os.environ.get(needs.CLUSTER_WRAPPER, "")), *long_tests, _CHART),
            (needs.cluster,),
            beside=("quick", "javascript", "lowest", "slow"),
        ),
        Stage("quick", "`make test`: Python's formatting and types, and the quick tests", (*make, "test")),
        Stage(
            "javascript",
            "JavaScript's formatting and types",
            (sys.executable, "-m", "tests.check_javascript"),
            needs.programs("biome", "tsc"),
        ),
        Stage("lowest", "the README with the lowest versions of the dependencies", (*make, "test-lowest")),
        Stage(
            "slow",
            "the tests that are slow or need other programs, except those of other stages",
            (*long_tests, *in_parallel(workers), *apart),
            (*servers, needs.root, needs.history, *needs.programs(*tools)),
        ),
        Stage(
            "browser",
            "local clusters, their page and the playground",
            (*long_tests, *in_parallel(workers), *_WITH_BROWSER),
            (needs.browser, *needs.programs("tmux", "zsh")),
        ),
        # A control plane needs the processors for itself, so these run one at a time.
        Stage(
            "kubernetes",
            "a control plane on miniraft",
            (*long_tests, _KUBERNETES),
            (needs.kubernetes, needs.etcd, *needs.programs("openssl")),
        ),
    ]
