"""Measures the keyspace: processor time per request, and the longest step of long requests.

    python -m benchmarks.keyspace --keys 100000 --value-bytes 256

The store is on disk, but without fsync, so that the speed of the disk does not matter.
"""

from __future__ import annotations

import argparse
import gc
import random
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from benchmarks import objects
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.pb import rpc_pb2 as rpc
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.steps import run

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

COMMIT_EVERY = 10_000
HOT_KEYS = 1000
PAGE = 500
EVERYTHING: dict[str, Any] = {"key": b"\0", "range_end": b"\0"}


def commit(store: LmdbStore) -> None:
    """Commits the store, as a member does between two batches."""
    running = store.begin_commit()
    if running is not None:
        running.write()
        running.finish()


def print_cost(name: str, seconds: float, count: int) -> None:
    """Prints the time of one of `count` requests."""
    print(f"{name:<44}{seconds / count * 1e6:>12.2f} µs")


def measure_each(name: str, call: Callable[[Any], object], requests: Iterable[Any], store: LmdbStore) -> None:
    """Runs all requests and prints the time of one, including the commits."""
    requests = list(requests)
    began = time.process_time()
    for start in range(0, len(requests), COMMIT_EVERY):
        for request in requests[start : start + COMMIT_EVERY]:
            call(request)
        commit(store)
    print_cost(name, time.process_time() - began, len(requests))


def measure_steps(name: str, steps: Any) -> None:
    """Runs a long request and prints the time of all steps and of the longest one."""
    count, longest = 0, 0.0
    began = before = time.process_time()
    while True:
        try:
            next(steps)
        except StopIteration:
            break
        finally:
            now = time.process_time()
            longest, before, count = max(longest, now - before), now, count + 1
    print(
        f"{name:<44}{(before - began) * 1000:>12.2f} ms in {count} steps, the longest {longest * 1000:.2f} ms"
    )


def main() -> None:
    """Runs everything once."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        store = LmdbStore(Path(directory) / "db", unsafe_no_fsync=True)
        measure(store, Keyspace(store), options.keys, objects.value(0, options.value_bytes))
        store.close()


def measure(store: LmdbStore, keyspace: Keyspace, count: int, value: bytes) -> None:
    """Fills the keyspace, then reads, updates and deletes all keys."""
    numbers = random.Random(1).sample(range(10**9), count)
    keys = [b"/registry/pods/%09d" % number for number in numbers]
    hot = keys[:HOT_KEYS]
    repeats = max(1, 100_000 // HOT_KEYS)
    puts = [rpc.PutRequest(key=key, value=value) for key in keys]
    measure_each("put, a new key", keyspace.put, puts, store)
    measure_each("put, a key that exists", keyspace.put, puts[:HOT_KEYS] * repeats, store)
    measure_each(
        "range of one key, of all", keyspace.range, [rpc.RangeRequest(key=key) for key in keys], store
    )
    measure_each(
        f"range of one key, of {HOT_KEYS}",
        keyspace.range,
        [rpc.RangeRequest(key=key) for key in hot] * repeats,
        store,
    )
    compare = [rpc.Compare(target=rpc.Compare.MOD, key=key, mod_revision=1) for key in hot]
    reads = [rpc.RequestOp(request_range=rpc.RangeRequest(key=key)) for key in hot]
    txns = [rpc.TxnRequest(compare=[c], failure=[r]) for c, r in zip(compare, reads, strict=True)]
    measure_each(
        "transaction: compare, then range of one key",
        lambda txn: run(keyspace.txn_in_steps(txn)),
        txns * 10,
        store,
    )

    gc.collect()
    gc.freeze()  # as a server does after it has started
    gc.set_threshold(50_000, 20, 100)
    past = keyspace.revision
    for key in keys[:PAGE]:
        run(keyspace.delete_range_in_steps(rpc.DeleteRangeRequest(key=key)))
        keyspace.put(rpc.PutRequest(key=key + b"-new", value=value))
    commit(store)
    ranges = {
        f"page of {PAGE}": rpc.RangeRequest(**EVERYTHING, limit=PAGE),
        f"page of {PAGE}, at an older revision": rpc.RangeRequest(**EVERYTHING, limit=PAGE, revision=past),
        "count": rpc.RangeRequest(**EVERYTHING, count_only=True),
        "count, at an older revision": rpc.RangeRequest(**EVERYTHING, count_only=True, revision=past),
        "count, at half of the revisions": rpc.RangeRequest(
            **EVERYTHING, count_only=True, revision=count // 2
        ),
        "everything": rpc.RangeRequest(**EVERYTHING),
        "everything, keys only": rpc.RangeRequest(**EVERYTHING, keys_only=True),
        "the last revision": rpc.RangeRequest(**EVERYTHING, sort_target="MOD", sort_order="DESCEND", limit=1),
        "the smallest value": rpc.RangeRequest(
            **EVERYTHING, sort_target="VALUE", sort_order="ASCEND", limit=1
        ),
        "everything, by value": rpc.RangeRequest(**EVERYTHING, sort_target="VALUE", sort_order="ASCEND"),
    }
    for name, request in ranges.items():
        began = time.process_time()
        keyspace.range(request)
        print_cost(f"{name}, in one step", time.process_time() - began, 1)
        measure_steps(f"{name}, in steps", keyspace.range_in_steps(request))
    delete = rpc.DeleteRangeRequest(**EVERYTHING)
    measure_steps("delete everything, in steps", keyspace.delete_range_in_steps(delete))


if __name__ == "__main__":
    main()
