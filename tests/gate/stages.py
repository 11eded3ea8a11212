"""The stages of the test suite, with the cheap ones first. Together they have every test."""

import os
import shlex
import sys
from pathlib import Path
from typing import NamedTuple

from tests.gate import needs
from tests.gate.needs import Need
from tests.gate.workers import worker_count
from tests.support.requirements import LONG, MEDIUM

# Chromium drops its requests whenever a container's network comes or goes, so these run apart from Docker's.
_WITH_BROWSER = (
    "tests/learn/cluster",
    "tests/learn/playground",
    "tests/view/test_keys.py",
    "tests/api/web/test_in_a_browser.py",
)
_KUBERNETES, _CHART, _COMPOSE = "tests/kubernetes", "tests/chart", "tests/e2e/test_compose.py"
_SIMULATED = ("tests/sim", "tests/search")
PYTEST = str(Path(sys.executable).with_name("pytest"))
_WITH_CLUSTER = shlex.split(os.environ.get(needs.CLUSTER_WRAPPER, ""))
_FOR_CHART = (needs.cluster, needs.docker) if _WITH_CLUSTER else (needs.cluster,)
_MAKE = ("make", "--no-print-directory")


def _workers(count: int) -> tuple[str, ...]:
    """Workers take whole files, in the order of `durations`."""
    return f"--numprocesses={count}", "--dist=loadfile", "--no-loadscope-reorder"


# Tests with real members often wait for them, so they get two workers for each CPU. tests/README.md has the
# measurement.
_IN_PARALLEL = _workers(int(os.environ.get("WORKERS") or 2 * worker_count()))
# If one fault makes many tests wait for their timeouts, the first few say enough.
_FAILING_EARLY = ("--limit-hangs", "--maxfail=3")
MEDIUM_TESTS = ("-m", MEDIUM, *_IN_PARALLEL)
_SERVERS = (needs.etcd, needs.old_etcd, needs.oldest_etcd)


class Stage(NamedTuple):
    name: str
    summary: str
    command: tuple[str, ...]
    needs: tuple[Need, ...] = ()


def core_stages() -> list[Stage]:
    """What `make test-core` runs."""
    core = (PYTEST, "-m", f"({LONG}) and not nightly", *_FAILING_EARLY)
    alone = (*core, *_workers(1))  # only a test in a worker can be ended from outside
    return [
        Stage("quick", "`make test`: Python's formatting and types, and the quick tests", (*_MAKE, "test")),
        Stage(
            "javascript",
            "JavaScript's formatting and types",
            (sys.executable, "-m", "tests.check_javascript"),
            needs.programs("biome", "tsc"),
        ),
        Stage(
            "simulation",
            "the slow tests of the simulator and the model checker",
            (*core, *_workers(worker_count()), *_SIMULATED),
        ),
        Stage(
            "medium",
            "the other tests that need only Python and are not slow; most of them are in real time",
            (PYTEST, *MEDIUM_TESTS, *_FAILING_EARLY),
        ),
        Stage(
            "slow",
            "real members, the comparison with etcd, the upgrade, and the main path of the client and tools",
            (*core, *_IN_PARALLEL, *_without(_COMPOSE, _KUBERNETES, _CHART, *_SIMULATED, *_WITH_BROWSER)),
            (
                *_SERVERS,
                needs.root,
                needs.history,
                *needs.programs("curl", "h2load", "nginx", "openssl", "strace", "wrk", "zsh"),
            ),
        ),
        Stage(
            "browser",
            "the introduction in a browser, and the playground's simulation",
            (*core, *_workers(worker_count()), *_WITH_BROWSER),
            (needs.browser,),
        ),
        Stage("kubernetes", "an API server on miniraft", (*alone, _KUBERNETES), (needs.kubernetes,)),
        # A first build downloads the dependencies, which may take longer than a test is allowed to.
        Stage("image", "builds the image", (sys.executable, "-m", "tests.gate.image"), (needs.docker,)),
        Stage(
            "compose",
            "the README under Compose, with three and with five members",
            (*alone, _COMPOSE),
            (needs.docker, *needs.programs("zsh")),
        ),
        Stage(
            "chart",
            "the Helm chart's templates, and an install",
            (*_WITH_CLUSTER, *alone, _CHART),
            _FOR_CHART,
        ),
    ]


def nightly_stages() -> list[Stage]:
    """What `make test-all` runs after the core, and before the fresh seeds."""
    nightly = (PYTEST, "-m", "nightly")
    tools = ("actionlint", "curl", "h2load", "haproxy", "nginx", "openssl", "promtool", "strace", "traefik")
    programs = needs.programs(*tools, "unshare", "weed", "wrk", "zsh")
    for_kubernetes = (needs.kubernetes, needs.etcd, needs.docker, *needs.programs("openssl"))
    return [
        Stage("lowest", "the README with the lowest versions of the dependencies", (*_MAKE, "test-lowest")),
        Stage(
            "first-release",
            "the upgrade from the first release",
            (PYTEST, "tests/promises/first_release.py"),
            (needs.history,),
        ),
        Stage(
            "incidents",
            "doctor's advice in incidents on the real etcd",
            (PYTEST, "tests/tools/doctor/incidents.py"),
            (needs.etcd, needs.root),
        ),
        Stage(
            "wine",
            "the client and etcdctl-py in a Python for Windows",
            (PYTEST, "tests/systems/under_wine.py"),
            (needs.windows_python,),
        ),
        Stage(
            "container",
            "`quick` and `medium` as an ordinary user with a proxy, on the image's base",
            (sys.executable, "-m", "tests.gate.in_container"),
            (needs.docker, needs.git_checkout, needs.etcd),
        ),
        Stage(
            "more-chart",
            "the life of a Helm release",
            (*_WITH_CLUSTER, *nightly, _CHART),
            _FOR_CHART,
        ),
        # A control plane needs the CPUs for itself, so these run one at a time.
        Stage("more-kubernetes", "a control plane and its drills", (*nightly, _KUBERNETES), for_kubernetes),
        Stage(
            "more-browser",
            "local clusters, every lesson, and the playground in a browser",
            (*nightly, *_IN_PARALLEL, *_WITH_BROWSER),
            (needs.browser, *needs.programs("tmux", "zsh")),
        ),
        Stage(
            "more-slow",
            "all other tests that core.txt leaves out",
            (*nightly, *_IN_PARALLEL, *_without(_KUBERNETES, _CHART, *_WITH_BROWSER)),
            (*_SERVERS, needs.docker, needs.postgres, needs.root, needs.history, *programs),
        ),
        Stage("drills", "every drill with each of its causes", (*_MAKE, "test-drills"), for_kubernetes),
        Stage(
            "situations",
            "upgrades and repairs of Helm releases in trouble",
            (*_WITH_CLUSTER, *_MAKE, "test-chart-situations"),
            (needs.cluster, needs.docker, needs.history, *needs.programs("weed")),
        ),
    ]


def seeds_stage() -> Stage:
    """The last stage of `make test-all`."""
    minutes = os.environ.get("MINUTES") or "30"
    return Stage(
        "seeds",
        f"fresh seeds for the simulator and the other testers, for MINUTES={minutes}",
        (sys.executable, "-m", "tests.gate.long_runs", minutes),
    )


def _without(*paths: str) -> list[str]:
    return [f"--ignore={path}" for path in paths]


def stages_of(whole: list[str], quick: list[str], *, has_javascript: bool) -> list[Stage]:
    """Stages for all tests of some files, the nightly ones too, and for the quick tests of others."""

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
