"""The stages of the full test suite, in their order. Together they have every test."""

import os
import shlex
import sys
from pathlib import Path
from typing import NamedTuple

from tests.gate import needs
from tests.gate.needs import Need
from tests.support.requirements import LONG, MEDIUM

# Chromium drops its requests whenever a container's network comes or goes, so these run apart from Docker's.
_WITH_BROWSER = (
    "tests/learn/cluster",
    "tests/learn/playground",
    "tests/view/test_keys.py",
    "tests/api/web/test_in_a_browser.py",
)
_KUBERNETES, _CHART = "tests/kubernetes", "tests/chart"
_SIMULATED = ("tests/sim", "tests/search", "tests/testing")
# The results of these depend on the version of OpenSSL, which differs between the image and most hosts.
_WITH_OPENSSL = (
    "tests/certs",
    "tests/client/transport",
    "tests/e2e/test_auto_tls_processes.py",
    "tests/e2e/test_tls_processes.py",
    "tests/e2e/test_tls_rules_processes.py",
    "tests/etcdctl_py/test_connection.py",
    "tests/server/config/test_certificate_checks.py",
    "tests/server/peers",
    "tests/server/tls",
)
_IN_CONTAINER = (sys.executable, "-m", "tests.gate.in_container")
PYTEST = str(Path(sys.executable).with_name("pytest"))
_WITH_CLUSTER = shlex.split(os.environ.get(needs.CLUSTER_WRAPPER, ""))
_MAKE = ("make", "--no-print-directory")
# More workers than CPUs, because most of these tests wait for other processes. They take whole files,
# in the order of `durations`.
_IN_PARALLEL = (
    "--numprocesses",
    os.environ.get("WORKERS") or "6",
    "--dist=loadfile",
    "--no-loadscope-reorder",
)


# These are shorter than the slow tests, and their timeouts assume a machine that is less busy.
MEDIUM_TESTS = ("-m", MEDIUM, "--numprocesses=4", "--dist=loadfile", "--no-loadscope-reorder")


class Stage(NamedTuple):
    name: str
    summary: str
    command: tuple[str, ...]
    needs: tuple[Need, ...] = ()
    beside: tuple[str, ...] = ()  # the next stages, which need not wait for its end
    is_default: bool = True  # otherwise it runs only if it is named


def all_stages() -> list[Stage]:
    long_tests = (PYTEST, "-m", f"({LONG}) and not variation")
    apart = [f"--ignore={path}" for path in (_KUBERNETES, _CHART, *_SIMULATED, *_WITH_BROWSER)]
    tools = (
        "actionlint",
        "curl",
        "h2load",
        "haproxy",
        "nginx",
        "openssl",
        "promtool",
        "strace",
        "traefik",
        "unshare",
        "weed",
        "wrk",
        "zsh",
    )
    servers = (needs.etcd, needs.old_etcd, needs.oldest_etcd, needs.docker, needs.postgres)
    for_container = (needs.docker, needs.git_checkout, needs.etcd)
    stages = [
        # It mostly waits for pods. Beside `slow`, its API server gets too little CPU time to answer.
        Stage(
            "chart",
            "the Helm chart",
            (*_WITH_CLUSTER, *long_tests, _CHART),
            (needs.cluster,),
            beside=("quick", "medium", "javascript", "lowest", "simulation"),
        ),
        Stage("quick", "`make test`: Python's formatting and types, and the quick tests", (*_MAKE, "test")),
        Stage(
            "medium",
            "the other tests that need only Python and are not slow; most of them are in real time",
            (PYTEST, *MEDIUM_TESTS),
        ),
        Stage(
            "javascript",
            "JavaScript's formatting and types",
            (sys.executable, "-m", "tests.check_javascript"),
            needs.programs("biome", "tsc"),
        ),
        Stage("lowest", "the README with the lowest versions of the dependencies", (*_MAKE, "test-lowest")),
        Stage(
            "simulation",
            "the slow tests of the simulator, the model checker and miniraft.testing",
            (*long_tests, *_IN_PARALLEL, *_SIMULATED),
            (needs.etcd,),
        ),
        Stage(
            "container",
            "`quick` and most TLS tests of `medium` as an ordinary user with a proxy, on the image's base",
            (*_IN_CONTAINER, *_WITH_OPENSSL),
            for_container,
        ),
        Stage(
            "slow",
            "the tests that are slow or need other programs, except those of other stages",
            (*long_tests, *_IN_PARALLEL, *apart),
            (*servers, needs.root, needs.history, *needs.programs(*tools)),
        ),
        Stage(
            "browser",
            "local clusters, their page and the playground",
            (*long_tests, *_IN_PARALLEL, *_WITH_BROWSER),
            (needs.browser, *needs.programs("tmux", "zsh")),
        ),
        # A control plane needs the CPUs for itself, so these run one at a time.
        Stage(
            "kubernetes",
            "a control plane on miniraft",
            (*long_tests, _KUBERNETES),
            (needs.kubernetes, needs.etcd, needs.docker, *needs.programs("openssl")),
        ),
        # Installing wine and a Python for it takes minutes.
        Stage(
            "wine",
            "the client and etcdctl-py in a Python for Windows; only if it is named",
            (PYTEST, "tests/systems/under_wine.py"),
            (needs.windows_python,),
            is_default=False,
        ),
        Stage(
            "incidents",
            "doctor's advice in incidents on the real etcd; only if it is named",
            (PYTEST, "tests/tools/doctor/incidents.py"),
            (needs.etcd, needs.root),
            is_default=False,
        ),
        Stage(
            "first-release",
            "the upgrade from the first release; only if it is named",
            (PYTEST, "tests/promises/first_release.py"),
            (needs.history,),
            is_default=False,
        ),
        Stage(
            "more-container",
            "like `container`, but with all of `medium`; only if it is named",
            (*_IN_CONTAINER, "tests"),
            for_container,
            is_default=False,
        ),
    ]
    return stages + [
        _variations_of(stage) for stage in stages if stage.name in ("slow", "browser", "kubernetes")
    ]


def _variations_of(stage: Stage) -> Stage:
    summary = f"what variations.txt takes out of `{stage.name}`; only if it is named"
    command = (*stage.command, "-m", "variation")  # the last -m counts
    return Stage(f"more-{stage.name}", summary, command, stage.needs, is_default=False)


def stages_of(whole: list[str], quick: list[str], *, has_javascript: bool) -> list[Stage]:
    """Stages for all tests of some files and the quick tests of others, split as in the full suite."""

    def under(*starts: str) -> list[str]:
        return [file for file in whole if file.startswith(starts)]

    rest = [file for file in whole if file not in under(*_WITH_BROWSER, _KUBERNETES, _CHART)]
    groups = (
        ("near", (PYTEST, *_IN_PARALLEL), rest),
        ("browser", (PYTEST, *_IN_PARALLEL), under(*_WITH_BROWSER)),
        ("far", (PYTEST, *_IN_PARALLEL, "-m", f"not ({LONG})"), quick),
        ("kubernetes", (PYTEST,), under(_KUBERNETES)),
        ("chart", (*_WITH_CLUSTER, PYTEST), under(_CHART)),
    )
    return [
        Stage("lint", "formatting and types", (*_MAKE, "lint" if has_javascript else "lint-python")),
        *(Stage(name, f"{len(files)} files", (*command, *files)) for name, command, files in groups if files),
    ]
