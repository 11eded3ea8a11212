"""Fills the clusters, and measures the CPU time of request patterns (`shapes.py`) on each in turn."""

from __future__ import annotations

import statistics
import time
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING, NamedTuple

from benchmarks import machine, settings
from benchmarks.cliffs import keyspace
from benchmarks.cliffs.sender import Sender
from benchmarks.environment import print_progress
from benchmarks.loads import LoadError
from benchmarks.measure import wait_until_quiet
from benchmarks.results import ETCD, MINIRAFT
from miniraft.pb.rpc_pb2 import RangeRequest, TxnResponse

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from benchmarks.cliffs.shapes import Shape
    from benchmarks.clusters import Cluster

COMMIT_SECONDS = 0.12  # both systems store their changes up to 100 ms after they have answered
_IDLE_SECONDS = 1.0
_FIRST_REQUEST = RangeRequest(key=b"nothing", serializable=True)


class Cost(NamedTuple):
    """The CPU time of all members for one request of a shape, in µs."""

    shape: Shape
    ours_us: float
    etcd_us: float

    @property
    def ratio(self) -> float:
        """The CPU time of etcd divided by miniraft's. Above 1, miniraft needs less."""
        return self.etcd_us / self.ours_us


def fill(cluster: Cluster, folders: Sequence[keyspace.Folder], seed: int = 0) -> keyspace.Revisions:
    """Writes the leases, keys and history of `folders` to a cluster, and returns the revisions reached.

    Requests are sent one at a time, so that every system gets the same revisions.
    """
    with closing(Sender(cluster.ports[cluster.leader()].grpc, 1)) as sender:
        sender.repeat([keyspace.leases(folders)], 0)
        revisions = []
        for transactions in keyspace.creations(folders, seed), keyspace.changes(folders, seed):
            sender.repeat([list(transactions)], 0)
            revisions.append(TxnResponse.FromString(sender.last_response).header.revision)
    return keyspace.Revisions(*revisions)


class Search:
    """Measures shapes on filled clusters."""

    def __init__(self, clusters: Mapping[str, Cluster]) -> None:
        self._clusters = clusters
        self._idle: dict[str, float] = {}  # CPU time without load, in seconds per second
        wait_until_quiet([process for cluster in clusters.values() for process in cluster.process_ids()])
        for system, cluster in clusters.items():
            before = machine.exact_seconds(cluster.process_ids())
            time.sleep(_IDLE_SECONDS)
            self._idle[system] = (machine.exact_seconds(cluster.process_ids()) - before) / _IDLE_SECONDS

    def measure(self, shapes: Sequence[Shape], seconds: float, rounds: int) -> list[Cost]:
        """Measures each shape `rounds` times on every cluster, and returns the median costs, the worst first.

        Raises LoadError.
        """
        costs: list[Cost] = []
        for as_user in sorted({shape.as_user for shape in shapes}):
            with ExitStack() as stack:
                leaders = {system: cluster.leader() for system, cluster in self._clusters.items()}
                needs = settings.a_user if as_user else settings.nothing
                metadata = {
                    system: stack.enter_context(needs(cluster, leaders[system]))
                    for system, cluster in self._clusters.items()
                }
                for shape in (shape for shape in shapes if shape.as_user == as_user):
                    samples: dict[str, list[float]] = {system: [] for system in self._clusters}
                    for system in [*self._clusters] * rounds:
                        member = (leaders[system] + shape.through_follower) % 3
                        samples[system].append(self._sample(system, member, metadata[system], shape, seconds))
                    cost = Cost(shape, statistics.median(samples[MINIRAFT]), statistics.median(samples[ETCD]))
                    costs.append(cost)
                    print_progress(f"  {len(costs)} of {len(shapes)}: {cost.ratio:.2f}, seed {shape.seed}")
        return sorted(costs, key=lambda cost: cost.ratio)

    def _sample(
        self, system: str, member: int, metadata: Mapping[str, str], shape: Shape, seconds: float
    ) -> float:
        cluster = self._clusters[system]
        with closing(Sender(cluster.ports[member].grpc, len(shape.requests), metadata)) as sender:
            try:
                sender.repeat([[_FIRST_REQUEST]] * len(shape.requests), 0)  # connects
                began, before = time.monotonic(), machine.exact_seconds(cluster.process_ids())
                answered = sender.repeat(shape.requests, seconds)
            except (LoadError, OSError) as error:
                raise LoadError(f"{system}, seed {shape.seed}, {shape.text}: {error}") from error
            time.sleep(COMMIT_SECONDS * shape.writes)
            used = machine.exact_seconds(cluster.process_ids()) - before
            idle = min(self._idle[system] * (time.monotonic() - began), used / 2)
        return (used - idle) * 1e6 / answered
