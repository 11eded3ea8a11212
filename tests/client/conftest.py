import contextlib
import threading

import pytest

from miniraft.client.transport import grpcio_channels, sockets
from tests.client.clusters import PartitionableCluster
from tests.support import grpc_proxy
from tests.support.server_under_test import PROGRAMS


def pytest_collection_modifyitems(items):
    for item in items if grpc_proxy.IS_EVERYWHERE else ():
        item.add_marker(pytest.mark.programs)


@pytest.fixture(scope="module")
def clusters(tmp_path_factory, other_programs):
    """Three members of miniraft and of each etcd, shared by the tests of a file."""
    with running_clusters(tmp_path_factory, installed_programs()) as clusters:
        yield clusters


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, other_programs):
    """Three members of etcd, or of miniraft if etcd is missing."""
    with running_clusters(tmp_path_factory, installed_programs()[-1:]) as (cluster,):
        yield cluster


def installed_programs():
    if grpc_proxy.IS_EVERYWHERE:
        return ["miniraft"]
    found = []
    for program in ("miniraft", "etcd-3.4", "etcd"):
        with contextlib.suppress(pytest.skip.Exception):  # test_promises.py reports a missing etcd
            PROGRAMS[program]()
            found.append(program)
    return found


@contextlib.contextmanager
def running_clusters(tmp_path_factory, programs):
    quick = {
        "grpc.keepalive_time_ms": 500,
        "grpc.keepalive_timeout_ms": 500,
        "grpc.http2.ping_timeout_ms": 500,
    }
    with pytest.MonkeyPatch.context() as patch, contextlib.ExitStack() as running:
        # Make clients detect an unresponsive member quickly.
        patch.setattr(grpcio_channels, "OPTIONS", tuple({**dict(grpcio_channels.OPTIONS), **quick}.items()))
        patch.setattr(
            sockets, "SETTINGS", sockets.SETTINGS._replace(ping_interval_ms=500, ping_timeout_ms=500)
        )
        clusters = [PartitionableCluster(program, tmp_path_factory.mktemp(program)) for program in programs]
        starts = [threading.Thread(target=running.enter_context, args=[cluster]) for cluster in clusters]
        for start in starts:
            start.start()
        for start in starts:
            start.join()
        yield clusters
