"""Serves etcd's API from a store that never changes.

The store gets a member of its own, alone in a cluster with a new id, so that no client finds its way from
here to the live cluster. That member elects itself and is never driven again: it gets no tick, so no lease
expires, and it applies nothing. Only listed operations are served, so a new one is refused until it is added.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace
from random import SystemRandom
from typing import TYPE_CHECKING, Any, NoReturn

from miniraft.api.application import ApiOptions, ClientApi
from miniraft.api.metrics.counters import Metrics
from miniraft.api.operations import COMMANDS, OPERATIONS
from miniraft.common.background import stop_after_callback_errors
from miniraft.common.stopping import stop_signals
from miniraft.common.tasks import InlineFuture
from miniraft.common.version import CLUSTER_VERSION
from miniraft.datadir.keyspace.store_committer import CommitPolicy, StoreCommitter
from miniraft.errors import Code, EtcdError
from miniraft.member.config import Limits, MemberConfig
from miniraft.member.host import Host, PeerUnreachableError
from miniraft.member.leases.deadlines import LeaseTimes
from miniraft.member.monitoring.counters import MemberMetrics
from miniraft.member.service import Service
from miniraft.member.start.bootstrap import FIRST_INDEX, new_cluster, seed_store
from miniraft.member.start.restore import restore_member
from miniraft.raft.state import NO_MEMBER, HardState, RaftConfig
from miniraft.server.keyspace.maintenance import Maintenance
from miniraft.server.network.garbage import ARRIVALS
from miniraft.server.reporting import log
from miniraft.server.timers import WatchReplayer
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import RecoveredLog

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from miniraft.datadir.directory import DataDirectory
    from miniraft.datadir.keyspace.lmdb_store import LmdbStore
    from miniraft.member.host import SnapshotFile
    from miniraft.member.member import Member
    from miniraft.server.network.listener import Listener

NAME = "miniraft-open"
PARTIAL_NAME = "miniraft-open-partial"  # clients know it: see `client/undo/earlier_revisions.py`
_SERVED = {  # Txn and Alarm may write, too: `_ReadOnlyService` refuses that
    *("Range", "RangeStream", "Txn", "Watch", "LeaseTimeToLive", "LeaseLeases", "MemberList"),
    *("Status", "Hash", "HashKV", "Alarm", "Snapshot", "Observe", "Check", "List", "ServerReflectionInfo"),
    *("AuthStatus", "Authenticate", "UserGet", "UserList", "RoleGet", "RoleList", "Leader"),
}


def _refuse(*_arguments: object) -> NoReturn:
    raise EtcdError(
        Code.FAILED_PRECONDITION,
        "this endpoint is read-only: 'miniraft open' serves it from files. Send writes to the live cluster",
    )


async def _refuse_call(*_arguments: object) -> NoReturn:
    _refuse()


async def _refuse_snapshot(*_arguments: object) -> NoReturn:
    raise EtcdError(
        Code.FAILED_PRECONDITION, "a partial history is no backup: 'miniraft rescue' saves what can be saved"
    )


def frozen_member(
    store: LmdbStore, applied_index: int, urls: Sequence[str], *, is_partial: bool = False
) -> Member:
    """Makes a store without members into a single-member cluster, and returns its elected leader.

    Blocks. Raises the errors of `restore_member`. `urls` are its client URLs. With `is_partial`, its name
    tells clients that the history is partial.
    """
    random = SystemRandom()
    name = PARTIAL_NAME if is_partial else NAME
    first = new_cluster({name: ["http://miniraft-open.invalid:2380"]}, name, f"{random.getrandbits(64):x}")
    start = first.snapshot._replace(index=max(applied_index, FIRST_INDEX))
    seed_store(
        store, first._replace(members=(first.members[0]._replace(client_urls=tuple(urls)),), snapshot=start)
    )
    config = MemberConfig(
        first.cluster_id,
        RaftConfig(first.member_id),
        name,
        limits=Limits(quota_backend_bytes=-1),
        commands=COMMANDS,
    )
    owner, state = (
        WalMetadata(first.cluster_id, first.member_id),
        HardState(start.term, NO_MEMBER, start.index),
    )
    recovered, metrics = RecoveredLog(owner, state, start, []), MemberMetrics(time.perf_counter)
    member = restore_member(config, recovered, store, random, 1, _now_ms(), metrics)
    while (effects := member.drain()).persist or effects.is_unfinished:
        if effects.persist is not None:
            member.persisted(effects.persist.sequence)
    member.cluster.set_version(store, CLUSTER_VERSION)
    member.authorization.enabled = False  # not in the store, so a saved snapshot still demands a login
    store.commit_now()
    return member


async def serve(
    member: Member,
    directory: DataDirectory,
    store: LmdbStore,
    listener: Listener,
    hosts: Sequence[str],
    on_ready: Callable[[], None],
) -> None:
    """Serves etcd's API read-only on `listener`, until a signal comes. Raises OSError.

    `hosts` are the names that HTTP requests may use. `on_ready` is called once it listens.
    """
    loop = asyncio.get_running_loop()
    stop = asyncio.Event()
    for number in stop_signals():
        loop.add_signal_handler(number, stop.set)
    failures: list[str] = []

    def fail(reason: str) -> None:
        failures.append(reason)
        stop.set()

    stop_after_callback_errors(fail)
    ARRIVALS.may_collect = True
    metrics = Metrics()
    committer = StoreCommitter(
        store,
        lambda: member.applied_snapshot,
        lambda _position: None,
        lambda _error: stop.set(),
        CommitPolicy(),
    )
    maintenance = Maintenance(member, committer, directory, metrics.storage)
    replayer = WatchReplayer(loop, member.watches)
    refusals = {operation.method: _refuse_call for operation in OPERATIONS if operation.method not in _SERVED}
    if any(listed.name == PARTIAL_NAME for listed in member.cluster.members()):
        refusals["Snapshot"] = _refuse_snapshot
    operations = [
        replace(operation, serve=refusals[operation.method], quick=None)
        if operation.method in refusals
        else operation
        for operation in OPERATIONS
    ]
    # Without a login, no web page may read the answers: neither from its own origin, nor by DNS rebinding.
    options = ApiOptions(cors=frozenset(), host_whitelist=frozenset(hosts))
    service = _ReadOnlyService(member, _Host(maintenance))
    listener.application = ClientApi(service, metrics, options, operations)
    try:
        await listener.start()
        on_ready()
        await stop.wait()
    finally:
        await listener.stop(grace_seconds=1.0)
        replayer.stop()
        await maintenance.close()
        await committer.close()
    if store.failure is not None:
        raise store.failure
    if failures:
        raise OSError(failures[0])


class _ReadOnlyService(Service):
    """Refuses writes, and answers reads without a read index, because the store never changes."""

    def propose(self, *_arguments: Any, **_more: Any) -> NoReturn:
        _refuse()

    def read_index(self) -> InlineFuture[None]:
        done: InlineFuture[None] = InlineFuture()
        done.resolve(None)
        return done

    async def lease_time_to_live(self, lease_id: int) -> LeaseTimes | None:
        lease = self.member.keyspace.leases.find(lease_id)
        return None if lease is None else LeaseTimes(lease.ttl_seconds, lease.seconds_left)


class _Host(Host):
    """The environment of a member without peers."""

    def __init__(self, maintenance: Maintenance) -> None:
        self.random = SystemRandom()
        self._loop = asyncio.get_running_loop()
        self._maintenance = maintenance

    def now_ms(self) -> int:
        return _now_ms()

    def unix_seconds(self) -> float:
        return time.time()

    def wake(self) -> None:
        """Does nothing: the member is never driven again."""

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        self._loop.call_later(delay_ms / 1000, callback)

    def in_thread(self, *_arguments: Any, **_more: Any) -> NoReturn:
        _refuse()  # only passwords are hashed there

    def log(self, level: str, message: str, **fields: Any) -> None:
        log.event(level, message, **fields)

    def call_peer(self, *_arguments: Any, **_more: Any) -> NoReturn:
        raise PeerUnreachableError("opened files have no peers")

    def connected_since_ms(self, member_id: int) -> None:  # noqa: ARG002
        return None

    def defragment(self) -> NoReturn:
        _refuse()

    def hash_store(self) -> InlineFuture[int]:
        return self._maintenance.hash_store()

    def open_snapshot(self) -> SnapshotFile:
        return self._maintenance.open_snapshot()


def _now_ms() -> int:
    return int(time.monotonic() * 1000)
