import pytest

from tests.support.client_api import served
from tests.support.memory_service import MemoryService


@pytest.fixture
def api():
    """The client API of a fresh in-memory member, on a real port."""
    with served(MemoryService()) as api:
        yield api


@pytest.fixture(scope="module")
def shared_api():
    """The same, shared by the tests of a file."""
    with served(MemoryService()) as api:
        yield api
