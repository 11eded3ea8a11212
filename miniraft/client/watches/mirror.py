"""A local copy of a range that follows every change."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from miniraft.client.connection import log
from miniraft.client.errors import ClosedError, CompactedError, UnavailableError, inherited
from miniraft.client.keyspace import Keys, KeyValue, Text, get_range, to_bytes, to_pair
from miniraft.client.rpcs import RANGE
from miniraft.client.runtime.short_timeouts import within
from miniraft.client.runtime.sync_or_async import Handle, Mode, sync_or_async
from miniraft.client.transport.interfaces import NoThreadError
from miniraft.client.watches.continuity import Continuity
from miniraft.client.watches.watch import Watch
from miniraft.errors import Code, EtcdError

if TYPE_CHECKING:
    from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, ValuesView

    from miniraft.client.connection import Connection
    from miniraft.client.watches.watch import Event

_RETRY_DELAY_SECONDS = 0.1


class _Era:
    """The time between two restores of the cluster, in which revisions only grow."""

    is_over = False


class Revision(int):
    """A mirror's revision number, tagged with its `_Era`. The tag is kept when a number is added.

    After a restore, a mirror has other pairs at a smaller or the same revision. The number alone would not
    tell `wait_for(seen + 1)` that the change it waits for has come.
    """

    era: _Era

    def __add__(self, other: int) -> int:
        total = super().__add__(other)
        return _revision(total, self.era) if total is not NotImplemented else total

    def __reduce__(self) -> tuple[type[int], tuple[int]]:
        return int, (int(self),)


def _revision(number: int, era: _Era) -> Revision:
    revision = Revision(number)
    revision.era = era
    return revision


class _Pairs:
    """The pairs of a range at one revision. They never change, so any thread may read them without a lock.

    Copying all pairs for each revision would be slow. So revisions share a large dictionary, and each has a
    small one of its own with the recent changes, in which None stands for a deleted key. For example, the
    shared {a: 1, b: 2} and the recent {a: None, c: 3} together mean {b: 2, c: 3}.

    The two are merged into a new shared dictionary when somebody asks for all pairs, or when the number of
    recent changes exceeds the square root of the number of keys. With 200,000 keys, a change thus copies at
    most 450 entries, and one change in 450 copies them all.
    """

    def __init__(self, shared: dict[bytes, KeyValue]) -> None:
        self.count = len(shared)
        # One attribute, so that another thread never sees the one dictionary replaced without the other.
        self._layers: tuple[dict[bytes, KeyValue], dict[bytes, KeyValue | None]] = shared, {}

    def get(self, key: bytes) -> KeyValue | None:
        """Returns the pair of a key, or None if it is missing."""
        shared, recent = self._layers
        return recent[key] if key in recent else shared.get(key)

    def merged(self) -> dict[bytes, KeyValue]:
        """Returns all pairs by key, in a dictionary that nobody may change."""
        shared, recent = self._layers
        if recent:
            shared = shared.copy()
            for key, pair in recent.items():
                # A key that was deleted and created again moves to the end, like any new key.
                if key in shared and (pair is None or pair.create_revision != shared[key].create_revision):
                    del shared[key]
                if pair is not None:
                    shared[key] = pair
            self._layers = shared, {}
        return shared

    def after(self, events: Iterable[Event]) -> _Pairs:
        """Returns the pairs as they are after these events."""
        shared, recent = self._layers
        recent = recent.copy()
        later = _Pairs(shared)
        later.count, later._layers = self.count, (shared, recent)
        for event in events:
            if later.get(event.key) is None:
                later.count += 1
                recent.pop(event.key, None)  # so that it moves to the end
            if event.deleted:
                later.count -= 1
            recent[event.key] = None if event.deleted else event.pair
        if len(recent) ** 2 > len(shared):
            later.merged()
        return later


class _WholeContinuity(Continuity):
    """Detects a restore for a mirror, which has every pair and so can compare them all."""

    def __init__(self, keys: Keys, pairs: dict[bytes, KeyValue]) -> None:
        super().__init__(keys, has_puts=True)
        self.pairs = _Pairs(pairs)

    async def _has_same_changes(self, connection: Connection) -> bool:
        found = await connection.perform(get_range(self._keys, revision=self.revision))
        return self.pairs.merged() == {pair.key: pair for pair in found}


class Copy:
    """All pairs of a range at one revision, kept up to date by a watch.

    Each change replaces `pairs` instead of modifying it, so that a reference to it remains a consistent view
    of one revision.
    """

    def __init__(
        self, connection: Connection, keys: Keys, changed: Callable[[], None] = lambda: None
    ) -> None:
        """Creates an empty copy, which `load` fills.

        `changed` is called after each change of the pairs, and when an interruption ends.
        """
        self.revision = _revision(0, _Era())  # of the last change in `pairs`
        self.watch: Watch[Any] = Watch(connection, keys)
        self.is_closed = False
        self._continuity = _WholeContinuity(keys, {})
        self._gap = ""  # why the range has to be read again
        self._changed = changed
        self._connection = connection
        self._keys = keys

    @property
    def pairs(self) -> _Pairs:
        """The pairs at `revision`."""
        return self._continuity.pairs

    @property
    def trouble(self) -> str:
        """Why the copy is not up to date; empty if it is."""
        return self._gap or self.watch.trouble

    @property
    def is_interrupted(self) -> bool:
        """Whether the copy has yet to find out if the cluster still has its history."""
        return bool(self._gap or self.watch._interruption)

    async def load(self, connection: Connection) -> None:
        """Reads the whole range, and starts a watch from that revision."""
        found = await connection.call(RANGE, get_range(self._keys).request)
        continuity = _WholeContinuity(self._keys, {pair.key: pair for pair in map(to_pair, found.kvs)})
        continuity.begin(found.header)
        self._connection = self._connection.for_background()  # from now on
        watch: Watch[Any] = Watch(self._connection, self._keys, start=continuity.revision + 1)
        watch._continue(continuity, self._changed)
        self.watch = watch
        earlier = self.revision
        # Otherwise `wait_for(earlier + 1)` ends anyway, or has nothing to report.
        is_back = continuity.revision < earlier or (
            continuity.revision == earlier and continuity.pairs.merged() != self.pairs.merged()
        )
        self._continuity = continuity
        self.revision = _revision(continuity.revision, _Era() if is_back else earlier.era)
        earlier.era.is_over = is_back
        self._gap = ""
        if self.is_closed:
            self.watch._stop()
        self._changed()

    async def advance(self, timeout: float | None = None) -> None:
        """Waits for changes and applies them, or reloads after a gap. May return without a change."""
        try:
            if self._gap:
                await within(self._connection, timeout, self.load)
                return
            events = await self.watch._read(timeout)
        except CompactedError as error:
            log("info", "the copy of %r has to be read again: %s", self._keys.start, str(error))
            self._gap = f"it has to be read again: {error}"
            return
        except UnavailableError as error:  # no member can be reached for now: keep trying
            if self._gap:
                self._gap = f"it has to be read again: {error}"
            await self._connection.sleep(_RETRY_DELAY_SECONDS)
            return
        if events:
            pairs = self.pairs.after(events)
            self._continuity.pairs, self.revision = pairs, _revision(events[-1].revision, self.revision.era)
            self._changed()

    def close(self) -> None:
        """Stops following, also for a thread or task that is waiting in `advance`."""
        self.is_closed = True
        self.watch._stop()
        self._changed()


class Mirror(Handle[Mode], Mapping[Text, KeyValue]):
    """A mapping from key to pair that follows the cluster while it is open.

        with client.mirror(prefix("config/")) as config:
            print(config["config/level"].text)
            config.wait_for(config.revision + 1)     # the next change

    It is complete from the start, and catches up after an interruption, even after a restore from a backup.
    Until then it keeps its last state, and `trouble` has the reason. Lookups send no requests, except the
    first in a forked child.

    Looking up a key is fast in a mirror of any size. The first `keys()`, `values()`, `items()` or loop after
    a change copies the mirror's keys once, so prefer lookups if the mirror is large and changes often.
    """

    def __init__(self, connection: Connection, keys: Keys) -> None:
        super().__init__(connection)
        self._keys = keys
        self._changed = connection.flag()  # replaced with every change
        self._copy = Copy(connection, keys, self._wake)
        self._failure: EtcdError | None = None
        self._process_id = os.getpid()

    @property
    def revision(self) -> int:
        """The revision of the last change in the copy. A restore from a backup can take it back."""
        return self._own_copy().revision

    @property
    def trouble(self) -> str:
        """Why the copy may be out of date at the moment; empty if it follows the cluster."""
        try:
            copy = self._own_copy()
            self._connection.check_open()
        except EtcdError as error:
            return str(error)
        return "the mirror was closed" if copy.is_closed else str(self._failure or copy.trouble)

    def __getitem__(self, key: Text) -> KeyValue:
        pair = self._pairs().get(to_bytes(key))
        if pair is None:
            raise KeyError(to_bytes(key))
        return pair

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str | bytes) and self._pairs().get(to_bytes(key)) is not None

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._pairs().merged())

    def __len__(self) -> int:
        return self._pairs().count

    def keys(self) -> KeysView[bytes]:
        """All keys at one revision; the view does not change later."""
        return self._pairs().merged().keys()

    def values(self) -> ValuesView[KeyValue]:
        """All pairs at one revision."""
        return self._pairs().merged().values()

    def items(self) -> ItemsView[bytes, KeyValue]:
        """All keys with their pairs at one revision."""
        return self._pairs().merged().items()

    @sync_or_async
    async def wait_for(self, revision: int, timeout: float | None = None) -> None:
        """Waits until the copy has a change of this revision or a later one. Raises TimeoutError.

        To read your own writes: `mirror.wait_for(client.put("config/level", "3").revision)`.
        A restore that takes the copy back ends the waits for revisions from before it.
        """
        self._note_wait(timeout)
        connection = self._connection.limited(timeout)
        era = revision.era if isinstance(revision, Revision) else None
        while True:
            changed = self._changed  # before the checks, so that a change in between sets it
            self._pairs()
            copy = self._copy
            # During an interruption, `revision` may be from after a restore.
            if era is None and not copy.is_interrupted:
                era = copy.revision.era
            if copy.is_closed or (era is not None and (era.is_over or copy.revision >= revision)):
                return
            if not await changed.wait(connection.left):
                trouble = f" ({copy.trouble})" if copy.trouble else ""
                raise TimeoutError(f"no change up to revision {revision} within {timeout:g} s{trouble}")

    @sync_or_async
    async def close(self) -> None:
        """Stops following. The copy remains readable."""
        await self._close()

    async def _open(self) -> None:
        copy = Copy(self._connection, self._keys, self._wake)
        # To tell what has changed
        copy.revision = self._copy.revision
        copy._continuity = self._copy._continuity
        await copy.load(self._connection)
        earlier, earlier_failure, earlier_process_id = self._copy, self._failure, self._process_id
        self._copy, self._failure, self._process_id = copy, None, os.getpid()
        try:
            self._connection.runtime.start(self._follow(copy), "mirror")
            earlier.close()
        except NoThreadError:  # in a forked child, the next lookup tries again
            self._copy, self._failure, self._process_id = earlier, earlier_failure, earlier_process_id
            copy.close()
            raise
        except BaseException:
            earlier.close()
            copy.close()
            raise

    async def _close(self) -> None:
        self._copy.close()

    async def _follow(self, copy: Copy) -> None:
        failure: EtcdError = ClosedError(Code.CANCELLED, "the task that updated the mirror has ended")
        try:
            while not copy.is_closed:
                await copy.advance()
        except EtcdError as error:
            failure = error
            if not isinstance(error, ClosedError):
                log("warning", "the mirror of %r has stopped: %s", self._keys.start, str(error))
        finally:
            if not copy.is_closed:
                self._failure = failure
                copy.watch._stop()
                self._wake()

    def _wake(self) -> None:
        changed, self._changed = self._changed, self._connection.flag()
        changed.set()

    def _own_copy(self) -> Copy:
        """Returns the copy. A forked child reads its own, because the parent's thread is not there."""
        copy, runtime = self._copy, self._connection.runtime
        if self._process_id != os.getpid() and copy.revision and not copy.is_closed:
            if not runtime.blocking:
                raise inherited("the mirror")
            runtime.run(self._open())
        return self._copy

    def _pairs(self) -> _Pairs:
        """Returns the pairs. Raises the error that ended the updates, so that stale data is not used."""
        copy = self._own_copy()
        if not copy.revision:
            raise ValueError("the mirror is not open: use `with client.mirror(...) as copy`")
        if not copy.is_closed:
            self._connection.check_open()
            if self._failure is not None:
                raise self._failure
        return copy.pairs
