"""Servers for third-party clients: one member without TLS, and three with mutual TLS."""

import pytest

from tests.support.server_under_test import MINIRAFT, running_server
from tests.support.tls_cluster import TlsCluster


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    """The `host:port` of one member."""
    directory = tmp_path_factory.mktemp("single")
    with running_server(directory, program=MINIRAFT, own_flags=("--log-level", "warn")) as address:
        yield address


@pytest.fixture(scope="module")
def tls_cluster(tmp_path_factory):
    """Three members; every client presents a certificate."""
    with TlsCluster(tmp_path_factory.mktemp("tls")) as cluster:
        yield cluster
