"""The programs of Kubernetes, for the tests in tests/kubernetes/."""

import subprocess

from miniraft.learn.lab.programs import find_programs
from miniraft.local.state import ClusterError
from tests.support.local_cluster import status
from tests.support.requirements import require

# Three API servers that start on a busy machine
KUBERNETES_PATIENCE_SECONDS = 600.0


def require_kubernetes():
    """Returns the programs; skips the test if one is missing."""
    try:
        return find_programs()
    except ClusterError as error:
        remedy = str(error)
    return require(False, "Kubernetes", remedy)


def components(directory):
    """Returns the state of each component of the cluster that was started in a directory, by its name."""
    plane = status(directory)["kubernetes"]
    of_nodes = {
        f"{node['name']}/{kind}": component
        for node in plane["nodes"]
        for kind, component in node["components"].items()
    }
    return of_nodes | {"balancer": plane["balancer"]}


def is_running(pid):
    """Whether a process exists, other than as a zombie."""
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True).stdout
    return state.strip()[:1] not in ("", "Z")
