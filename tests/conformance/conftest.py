import pytest

from tests.conformance.endpoint import MAX_TXN_OPERATIONS
from tests.conformance.server import both_running


@pytest.fixture(scope="module")
def pair(tmp_path_factory, other_programs):
    """The real etcd and a miniraft member, as processes. Per module, since idle servers use CPU too."""
    with both_running(tmp_path_factory.mktemp("pair"), "--max-txn-ops", str(MAX_TXN_OPERATIONS)) as servers:
        yield servers
