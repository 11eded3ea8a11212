"""The programs of Kubernetes, for the tests in tests/kubernetes/."""

from miniraft.cluster.layout import ClusterError
from miniraft.lab.programs import find_programs
from tests.support.requirements import require

# Three API servers that start on a busy machine
KUBERNETES_PATIENCE_SECONDS = 300.0


def require_kubernetes():
    """Returns the programs; skips the test if one is missing."""
    try:
        return find_programs()
    except ClusterError as error:
        remedy = str(error)
    return require(False, "Kubernetes", remedy)
