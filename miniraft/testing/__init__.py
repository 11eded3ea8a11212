"""Real etcd servers for tests, without a binary: one in this process, or a cluster to inject faults into.

Installing miniraft makes the pytest fixtures `etcd` and `etcd_cluster` available:

    def test_it(etcd):
        etcd.client.put("key", "value")

Without pytest, or for a wider scope, use the classes as context managers. `simulate` runs programs in
virtual time.
"""

from typing import TYPE_CHECKING

from miniraft.testing import plain_imports  # noqa: F401 (it must come before our other modules)

# isort: split
from miniraft.common.system import IS_WINDOWS, NOT_ON_WINDOWS
from miniraft.testing.resources import ServerError

if not IS_WINDOWS:  # pytest imports this package in every run, on Windows too
    from miniraft.testing.cluster import EtcdCluster
    from miniraft.testing.etcd import Etcd

if TYPE_CHECKING:
    from miniraft.sim.programs.simulated_cluster import SimulatedCluster, SimulatedEtcd, simulate

EtcdError = ServerError  # its earlier name; the errors of requests are `miniraft.client.EtcdError`

__all__ = ["Etcd", "EtcdCluster", "EtcdError", "ServerError", "SimulatedCluster", "SimulatedEtcd", "simulate"]

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Imports the simulator on first use."""
        if name in ("Etcd", "EtcdCluster"):
            raise ServerError(f"miniraft.testing.{name} {NOT_ON_WINDOWS}")
        if name in __all__:
            from miniraft.sim.programs import simulated_cluster

            return getattr(simulated_cluster, name)
        raise AttributeError(f"module 'miniraft.testing' has no attribute {name!r}")
