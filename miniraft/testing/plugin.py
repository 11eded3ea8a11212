"""The fixtures that pytest finds once miniraft is installed. A conftest.py can override them by name."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.testing.cluster import EtcdCluster
    from miniraft.testing.etcd import Etcd


@pytest.fixture
def etcd() -> Iterator[Etcd]:
    """A single-member etcd in this process, empty at the start of each test."""
    from miniraft.testing import Etcd

    with Etcd() as server:
        yield server


@pytest.fixture(scope="session")
def _shared_etcd_cluster() -> Iterator[EtcdCluster]:
    from miniraft.testing import EtcdCluster

    with EtcdCluster() as cluster:
        yield cluster


@pytest.fixture
def etcd_cluster(_shared_etcd_cluster: EtcdCluster) -> EtcdCluster:
    """A cluster of three member processes, healthy and empty at the start of each test."""
    _shared_etcd_cluster.reset()
    return _shared_etcd_cluster
