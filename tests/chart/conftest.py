"""A namespace in a real Kubernetes, such as kind's, which two variables name:

MINIRAFT_TEST_KUBECONFIG   the cluster's kubeconfig; the user's default one is never used
MINIRAFT_TEST_IMAGE        this checkout's image, as REPOSITORY:TAG, which the nodes have or can pull

The tests need ten volumes of 1 GiB. With a kind cluster that has the image:

    kind export kubeconfig --kubeconfig build/kind.yaml
    export MINIRAFT_TEST_KUBECONFIG=build/kind.yaml MINIRAFT_TEST_IMAGE=REPOSITORY:TAG
    make test-chart
"""

import json
import os
import secrets
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.chart.namespace import CHART, Namespace
from tests.support.requirements import require, require_program


@pytest.fixture(scope="module")
def namespace(other_programs, tmp_path_factory):
    """A new namespace for the tests of one file."""
    with new_namespace(tmp_path_factory.mktemp("home")) as namespace:
        yield namespace


@pytest.fixture
def helm(other_programs):
    require_program("helm")

    def run(*arguments, chart=CHART, text="", **values):
        return subprocess.run(
            ["helm", *arguments, chart, "--values=-"],
            input=text or json.dumps(values),
            env=os.environ | {"KUBECONFIG": os.devnull},
            capture_output=True,
            text=True,
            timeout=300,
        )

    return run


@contextmanager
def new_namespace(home):
    """Yields a namespace, and deletes it afterwards with its volume claims."""
    kubeconfig, image = (os.environ.get(f"MINIRAFT_TEST_{name}", "") for name in ("KUBECONFIG", "IMAGE"))
    require(
        bool(kubeconfig and image),
        "a Kubernetes cluster for tests",
        "set MINIRAFT_TEST_KUBECONFIG and MINIRAFT_TEST_IMAGE, as tests/chart/conftest.py describes",
    )
    require_program("kubectl")
    require_program("helm")
    # Given a missing file, kubectl would try localhost:8080.
    assert Path(kubeconfig).is_file(), f"MINIRAFT_TEST_KUBECONFIG: there is no file {kubeconfig}"
    name = f"miniraft-test-{secrets.token_hex(4)}"
    namespace = Namespace(name, Path(kubeconfig).absolute(), image, home)
    namespace.kubectl("create", "namespace", name)
    try:
        yield namespace
    finally:
        namespace.kubectl("delete", "namespace", name, "--wait=false", "--ignore-not-found")
