"""Runs the same writes and compactions on a member of each system, and records the database sizes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import repeat
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.bloat.workloads import Writer
from benchmarks.cliffs.sender import Sender
from benchmarks.results import ETCD, MINIRAFT
from miniraft.pb.rpc_pb2 import CompactionRequest, DefragmentRequest, HashRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from google.protobuf.message import Message

    from benchmarks.bloat.workloads import Workload
    from benchmarks.clusters import Cluster


class Sizes(NamedTuple):
    """The database of one system, in bytes."""

    peak: int
    in_use: int  # what the member reported just before the defragmentation
    defragmented: int


class Aged(NamedTuple):
    """The result of a workload. A ratio above 1 means that miniraft needs less than etcd."""

    workload: Workload
    ours: Sizes
    etcd: Sizes

    @property
    def peak_ratio(self) -> float:
        """The peak size of etcd's database file, divided by that of miniraft's."""
        return self.etcd.peak / self.ours.peak

    @property
    def defragmented_ratio(self) -> float:
        """The size of etcd's file divided by miniraft's, after the last compaction and defragmentation."""
        return self.etcd.defragmented / self.ours.defragmented


def age(workload: Workload, systems: Mapping[str, Callable[[], Cluster]]) -> Aged:
    """Runs a workload on a new member of both systems at once. Raises LoadError, OSError."""
    with ExitStack() as stack, ThreadPoolExecutor() as threads:
        clusters = [stack.enter_context(systems[system]()) for system in (MINIRAFT, ETCD)]
        for cluster in clusters:
            cluster.start()
        writer = Writer(workload)
        revisions = list(threads.map(_write, clusters, repeat(writer.next_round())))
        for _ in range(workload.rounds):
            earlier = revisions
            revisions = list(threads.map(_write, clusters, repeat(writer.next_round())))
            list(threads.map(_compact, clusters, earlier if workload.keeps_a_round else revisions))
        return Aged(workload, *threads.map(_defragment, clusters))


def _send(cluster: Cluster, requests: Sequence[Message]) -> None:
    with closing(Sender(cluster.ports[0].grpc, 1)) as sender:
        sender.repeat([requests], 0)


def _write(cluster: Cluster, requests: Sequence[Message]) -> int:
    _send(cluster, requests)
    return cluster.revision()


def _compact(cluster: Cluster, revision: int) -> None:
    _send(cluster, [CompactionRequest(revision=revision, physical=True)])


def _defragment(cluster: Cluster) -> Sizes:
    _send(cluster, [HashRequest()])  # both systems commit before they hash
    before = cluster.post(0, "/v3/maintenance/status", {})
    _send(cluster, [DefragmentRequest()])
    after = cluster.post(0, "/v3/maintenance/status", {})
    return Sizes(int(before["dbSize"]), int(before["dbSizeInUse"]), int(after["dbSize"]))
