"""The features of the Python client as tasks, each through `Client` and through `AsyncClient`.

A feature is written once, as a coroutine. With a `Client`, its calls block, and nothing is left to await.
"""

from __future__ import annotations

import asyncio
import inspect
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from benchmarks.cliffs.api_features import SCRATCH, calls_for, scratch_pair, write_scratch
from benchmarks.cliffs.keyspace import MAX_OPERATIONS
from benchmarks.cliffs.tasks import Task
from miniraft.client import AsyncClient, Client, prefix, put

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from benchmarks.cliffs.tasks import Target

    Feature = Callable[["Session", Target], Coroutine[Any, Any, None]]

_TIMEOUT_SECONDS = 120.0
_LEASE_SECONDS = 600


class Session(AsyncExitStack):
    """Either kind of client, and what has been opened through it."""

    def __init__(self, client: Client | AsyncClient) -> None:
        super().__init__()
        self.client: Any = client

    async def open(self, handle: Any) -> Any:
        """Enters a watch, lease or other handle, which stays open until the session ends."""
        if isinstance(self.client, Client):
            return self.enter_context(handle)
        return await self.enter_async_context(handle)


async def _result(call: Any) -> Any:
    return await call if inspect.isawaitable(call) else call


async def _read_all(feed: Any) -> None:
    while await _result(feed.next()) is not None:
        pass


def _calling(call: Callable[[Any, Target], Any]) -> Feature:
    async def feature(session: Session, target: Target) -> None:
        await _result(call(session.client, target))

    return feature


def _repeating(call: Callable[[Any, Target, int], Any]) -> Feature:
    async def feature(session: Session, target: Target) -> None:
        for number in calls_for(target):
            await _result(call(session.client, target, number))

    return feature


def _reading(feed: Callable[[Any, Target], Any]) -> Feature:
    async def feature(session: Session, target: Target) -> None:
        await _read_all(await session.open(feed(session.client, target)))

    return feature


def _holding(handle: Callable[[Any, Target, int], Any]) -> Feature:
    async def feature(session: Session, target: Target) -> None:
        for number in calls_for(target):
            await session.open(handle(session.client, target, number))

    return feature


async def _replay(session: Session, target: Target) -> None:
    watch = await session.open(session.client.watch(prefix(target.folder.prefix), start=1))
    for _ in range(target.folder.keys):
        await _result(watch.next())


async def _write_in_transactions(session: Session, target: Target) -> int:
    """Returns the revision of the last one."""
    numbers, revision = range(target.folder.keys), 0
    for first in numbers[::MAX_OPERATIONS]:
        puts = [put(*scratch_pair(target, number)) for number in numbers[first : first + MAX_OPERATIONS]]
        revision = (await _result(session.client.transaction(then=puts))).revision
    return revision


async def _mirror(session: Session, target: Target) -> None:
    mirror = await session.open(session.client.mirror(prefix(SCRATCH)))
    await _result(mirror.wait_for(await _write_in_transactions(session, target)))


async def _revert(session: Session, _target: Target) -> None:
    deleted = await _result(session.client.delete(prefix(SCRATCH)))
    await _result(session.client.revert(prefix(SCRATCH), deleted.revision - 1))


_READS: dict[str, Feature] = {
    "get single keys": _repeating(lambda client, target, number: client.get(target.folder.key(number))),
    "get_range": _calling(lambda client, target: client.get_range(prefix(target.folder.prefix))),
    "scan": _reading(lambda client, target: client.scan(prefix(target.folder.prefix))),
    "list_folder": _reading(lambda client, target: client.list_folder(target.folder.prefix)),
    "history": _reading(lambda client, target: client.history(prefix(target.folder.prefix))),
    "snapshot": _reading(lambda client, _: client.maintenance.snapshot()),
    "watch the history": _replay,
    "hold watches": _holding(lambda client, target, number: client.watch(target.folder.key(number))),
}
_WRITES: dict[str, Feature] = {
    "put single keys": _repeating(lambda client, target, number: client.put(*scratch_pair(target, number))),
    "put with a TTL": _repeating(
        lambda client, target, number: client.put(*scratch_pair(target, number), ttl=_LEASE_SECONDS)
    ),
    "hold leases": _holding(lambda client, _target, _number: client.lease(_LEASE_SECONDS)),
    "hold locks": _holding(lambda client, _, number: client.lock(f"lock-{number}", ttl=_LEASE_SECONDS)),
    "lead elections": _holding(
        lambda client, _, number: client.election(f"election-{number}").campaign("one", ttl=_LEASE_SECONDS)
    ),
}
_REWRITES: dict[str, Feature] = {"mirror transactions": _mirror, "revert a deletion": _revert}


async def _in_session(kind: type[Client | AsyncClient], feature: Feature, target: Target) -> None:
    async with Session(kind(f"127.0.0.1:{target.port}", timeout=_TIMEOUT_SECONDS)) as session:
        await session.open(session.client)
        await feature(session, target)


def _run(kind: type[Client | AsyncClient], feature: Feature, target: Target) -> None:
    work = _in_session(kind, feature, target)
    if kind is AsyncClient:
        asyncio.run(work)
    else:
        with suppress(StopIteration):
            work.send(None)


def client_tasks() -> list[Task]:
    """Returns a task for each feature and kind of client."""
    return [
        Task(
            f"{kind.__name__}: {name}",
            partial(_run, kind, feature),
            write_scratch if name in _REWRITES else None,
            writes=name not in _READS,
            counts_caller=True,
            is_in_etcd=False,
        )
        for kind in (Client, AsyncClient)
        for name, feature in (_READS | _WRITES | _REWRITES).items()
    ]
