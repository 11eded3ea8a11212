"""Measures the gaps that earlier searches have found, so that a change can be compared with them."""

from __future__ import annotations

import random
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any

from benchmarks.cliffs.keyspace import Folder
from benchmarks.cliffs.search import fill
from benchmarks.cliffs.sender import Sender
from benchmarks.cliffs.shapes import clients_for
from benchmarks.cliffs.tasks import Target, Task, measure
from benchmarks.environment import print_progress, started
from benchmarks.measure import wait_until_quiet
from miniraft.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from benchmarks.clusters import Cluster
    from benchmarks.results import Round

_LISTED_KEYS = 200_000  # by the ranges of one run together
_HASHED_KEYS = 300_000
_LARGE_VALUE_BYTES = 1_000_000
_WATCHES, _WATCH_STREAMS = 500, 20


def _ranges(options: Callable[[int], dict[str, Any]], target: Target) -> None:
    """Sends one range many times. `options` gets the old revision."""
    folder = target.folder
    request = rpc.RangeRequest(key=folder.prefix, range_end=folder.end, **options(target.revisions.old))
    clients = clients_for(folder.keys)
    repeats = max(1, _LISTED_KEYS // (folder.keys * clients))
    with closing(Sender(target.port, clients)) as sender:
        sender.repeat([[request] * repeats] * clients, 0)


_RANGE_OPTIONS: dict[str, Callable[[int], dict[str, Any]]] = {
    "the ten newest at an old revision": lambda old: {
        "revision": old,
        "sort_target": "MOD",
        "sort_order": "DESCEND",
        "limit": 10,
    },
    "the ten lowest versions at an old revision": lambda old: {
        "revision": old,
        "sort_target": "VERSION",
        "sort_order": "ASCEND",
        "limit": 10,
    },
    "the ten lowest values at an old revision": lambda old: {
        "revision": old,
        "sort_target": "VALUE",
        "sort_order": "ASCEND",
        "limit": 10,
    },
    "a selective filter at an old revision": lambda old: {"revision": old, "min_create_revision": old},
    "the ten oldest, with the order": lambda _: {"sort_target": "MOD", "sort_order": "ASCEND", "limit": 10},
    "the ten oldest, without the order": lambda _: {"sort_target": "MOD", "limit": 10},
}


def _hash(target: Target) -> None:
    with closing(Sender(target.port, 1)) as sender:
        sender.repeat([[rpc.HashKVRequest()]], 0)


def _put_large_value(target: Target) -> None:
    """Puts a value that does not compress."""
    target.cluster.put(0, b"large", random.Random(0).randbytes(_LARGE_VALUE_BYTES))


def _create_watches(target: Target, *, of_prefixes: bool) -> None:
    """Creates the watches on one stream and ends it, several times."""
    keys = [b"/watched/%d/" % number for number in range(_WATCHES)]
    requests = [
        rpc.WatchRequest(create_request={"key": key, "range_end": key[:-1] + b"0" if of_prefixes else b""})
        for key in keys
    ]
    for _ in range(_WATCH_STREAMS):
        with closing(Sender(target.port, 1)) as sender:
            sender.exchange(requests)


def known_tasks(share: float = 1.0) -> list[tuple[Folder, list[Task]]]:
    """Returns each keyspace with its tasks. `share` scales the large keyspaces."""
    groups = []
    for folder in Folder(500, 4000), Folder(5000, 512), Folder(round(100_000 * share), 64):
        size = f"{folder.keys:,} × {folder.value_bytes:,} B"
        tasks = [
            Task(f"{name}, {size}", partial(_ranges, options)) for name, options in _RANGE_OPTIONS.items()
        ]
        groups.append((folder, tasks))
    keys = round(_HASHED_KEYS * share)
    large = Task(f"hash {keys:,} values of 2 KB", _hash)
    small = Task(f"hash {keys:,} small values and a large one", _hash, _put_large_value)
    watches = [
        Task(f"create {_WATCHES} watches of {name}", partial(_create_watches, of_prefixes=of_prefixes))
        for name, of_prefixes in (("keys", False), ("prefixes", True))
    ]
    return [*groups, (Folder(keys, 2000), [large]), (Folder(keys, 64), [small]), (Folder(20, 64), watches)]


def time_known(
    make: Mapping[str, Callable[[], Cluster]], groups: Sequence[tuple[Folder, list[Task]]], rounds: int
) -> dict[str, list[Round[float]]]:
    """Measures each group of tasks on new members; returns the CPU times in ms. Raises LoadError."""
    costs: dict[str, list[Round[float]]] = {}
    for folder, tasks in groups:
        print_progress(f"{folder.keys:,} keys of {folder.value_bytes:,} bytes")
        with started(make) as clusters:
            targets = [Target(cluster, folder, fill(cluster, [folder])) for cluster in clusters]
            wait_until_quiet([process for cluster in clusters for process in cluster.process_ids()])
            costs |= measure(tasks, targets, rounds)
    return costs
