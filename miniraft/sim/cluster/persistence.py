"""A server's durable state and how it is written: the log, the store, and received snapshots.

As in the real server, the log is written one batch at a time, each followed by a sync. A crash between the
two may lose all or part of the batch. The store is committed periodically and independently.
"""

from __future__ import annotations

import errno
from collections import deque
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.effects import Persist
from miniraft.member.identity.ids import forced_identity
from miniraft.member.position import load_position
from miniraft.member.start.bootstrap import NOTHING, BootstrapError, seed_store, write_new_cluster
from miniraft.member.start.fit import needs_received_snapshot
from miniraft.member.start.revision_bump import mark_for_bump
from miniraft.raft.log import commit_at_start
from miniraft.sim.cluster.disk import SimDisk
from miniraft.sim.world import Violation
from miniraft.storage.log.write_ahead_log import create_log, log_exists, open_log
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence
    from random import Random

    from miniraft.member.identity.ids import DirectoryIdentity
    from miniraft.member.start.bootstrap import FirstState, NewCluster
    from miniraft.raft.state import SnapshotMetadata
    from miniraft.sim.cluster.process import Process
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.world import World
    from miniraft.storage.log.records import WalMetadata
    from miniraft.storage.log.recovery import RecoveredLog
    from miniraft.storage.log.write_ahead_log import WriteAheadLog
    from miniraft.storage.memory_store import MemoryCommit

_LARGE_SNAPSHOT_COUNT = 200  # with this snapshot count, existing followers can catch up from the log
_WRONG_MARK = b"simulatedWrongData"  # in Bucket.META, so that it goes wherever the data goes
_COMMIT_INTERVAL_US = (50_000, 150_000)


class _SnapshotRecord(NamedTuple):
    """A log record that says that the log continues after this snapshot."""

    snapshot: SnapshotMetadata
    is_received: bool  # True: it replaces log and store. False: the local store has reached its index


class DirectoryCopy(NamedTuple):
    """A copy of a data directory."""

    identity: DirectoryIdentity
    disk: SimDisk
    store: MemoryStore
    received: dict[SnapshotMetadata, MemoryStore]

    def commit_index(self) -> int:
        """Returns the commit index that a member would have after starting on this copy."""
        recovered = _read_log(self.disk)
        applied = max(load_position(self.store).index, recovered.snapshot.index)
        return commit_at_start(recovered.hard_state.commit, applied, recovered.entries)


class Persistence:
    """The log and store of one server. Notifies the server's process when writes become durable.

    Invariant: after the record of a received snapshot, nothing is written until the store is replaced.
    """

    # State of the current process, set by `open`
    _process: Process
    _log: WriteAheadLog
    _jobs: deque[Persist | _SnapshotRecord]
    _is_writing: bool
    _commit: MemoryCommit | None
    committed: SnapshotMetadata  # the position of the store's last commit

    def __init__(self, server: SimServer, world: World, random: Random, identity: DirectoryIdentity) -> None:
        self.identity = identity
        self.disk = SimDisk(random)
        self.store = MemoryStore(self.disk.check_space)
        self.has_flipped_value = False  # from `flip_bit` until the member has been compared with the others
        self.has_ever_flipped_value = False
        self._hanging: dict[
            bool, list[Callable[[], None]]
        ] = {}  # by whether it is the WAL: what waits for it
        self._server = server
        self._world = world
        self._options = world.options
        self._random = random
        self._received: dict[SnapshotMetadata, MemoryStore] = {}

    def open(self, process: Process, metadata: WalMetadata, first: FirstState | None) -> RecoveredLog:
        """Opens the log, creating it if necessary, and finishes an interrupted snapshot installation.

        `first`: the initial state of a new cluster. Raises OSError, WalError.
        """
        self._process = process
        self._jobs = deque()
        self._is_writing = False
        self._commit = None
        segment_bytes = self._options.segment_bytes
        if not log_exists(self.disk):
            if first is not None:
                seed_store(self.store, first)
                self._commit_now()
            snapshot = NOTHING if first is None else first.snapshot
            create_log(self.disk, metadata, snapshot, segment_bytes=segment_bytes).close()
        self._log, recovered = open_log(self.disk, metadata, segment_bytes=segment_bytes)
        if needs_received_snapshot(recovered, self.store):
            self._server.trace("finishes installing a snapshot that a crash interrupted")
            self._use_received(recovered.snapshot)
        return recovered

    def read_log(self) -> RecoveredLog:
        """Returns what a start would find in the log, without changing the disk. Raises WalError."""
        return _read_log(self.disk)

    def force_new_cluster(self, plan: NewCluster) -> None:
        """Does what --force-new-cluster does before the member runs. The process must be down."""
        wal, _ = open_log(self.disk, segment_bytes=self._options.segment_bytes)
        self.identity = forced_identity(self.identity.id, self._random)
        if plan.is_needed:
            mark_for_bump(self.store, plan.hard_state.commit)
            self._commit_now()
        write_new_cluster(wal, plan)
        wal.close()

    def crash(self, *, power_loss: bool) -> None:
        """Discards uncommitted changes to the store and, with `power_loss`, unsynced data on the disk."""
        if self._commit is not None and self._random.random() < 0.5:
            with suppress(OSError):
                self._commit.write()  # the commit completed just before the crash
        self.store = self.store.crash()
        if power_loss:
            self.disk.lose_power()

    def hang(self, *, is_wal: bool) -> None:
        """Makes syncs of the WAL (`is_wal`) or commits of the keyspace hang until `end_hang`."""
        self._hanging.setdefault(is_wal, [])

    def end_hang(self, *, is_wal: bool) -> None:
        """Ends a `hang` of the WAL or of the keyspace, and lets the waiting operations complete."""
        for proceed in self._hanging.pop(is_wal, ()):
            proceed()

    def end_hangs(self) -> None:
        """Ends any `hang` of the WAL and of the keyspace."""
        for is_wal in (True, False):
            self.end_hang(is_wal=is_wal)

    def _after_disk(self, delay_us: int, action: Callable[[], None], *, is_wal: bool) -> None:
        proceed = partial(self._process.later, delay_us, action)
        if is_wal in self._hanging:
            self._hanging[is_wal].append(proceed)
        else:
            proceed()

    def store_identity(self, identity: DirectoryIdentity) -> bool:
        """Stores the data directory's identity. Returns True for success: here it cannot fail."""
        self.identity = identity
        return True

    def copy(self) -> DirectoryCopy:
        """Returns a copy of the directory, while the process is down."""
        return DirectoryCopy(self.identity, self.disk.copy(), self.store.copy(), dict(self._received))

    def use(self, directory: DirectoryCopy) -> None:
        """Replaces the server's data directory with a copy. The process must be down."""
        self.identity = directory.identity
        self.disk = directory.disk.copy()
        self.store = directory.store.copy(self.disk.check_space)
        self._received = dict(directory.received)

    def replace_store(
        self, metadata: WalMetadata, copies: Callable[[RecoveredLog], Iterable[MemoryStore]]
    ) -> None:
        """Replaces the damaged store with the first peer's copy that reaches the start of the log.

        `copies` is called with the log, and yields those copies. Raises BootstrapError if none
        is recent enough, and OSError.
        """
        wal, recovered = open_log(self.disk, metadata, segment_bytes=self._options.segment_bytes)
        try:
            for copy in copies(recovered):
                position = load_position(copy)
                if position.index >= recovered.snapshot.index:
                    self._received[position] = copy
                    wal.append(None, (), position)
                    wal.sync()
                    if self._random.random() < self._options.crash_in_install_share:
                        raise OSError(errno.EINTR, "killed while it takes a copy")
                    self._use_received(position)
                    return
        finally:
            wal.close()
        raise BootstrapError("no other member has sent a copy of its keyspace")

    def flip_bit(self) -> str:
        """Flips one bit of the log or of a stored value while the process is down. Returns its location.

        The value's checksum stays valid, as if it had been corrupted before it was stored. Only a
        comparison of members detects that, and a leader could first spread it in a snapshot. Values are
        therefore left intact in runs that send snapshots. See also `World.may_damage_keyspace`.
        """
        pairs = list(self.store.scan(Bucket.KEY))
        has_joins = self._options.operators or self._options.self_heal
        sends_snapshots = has_joins or self._options.snapshot_count < _LARGE_SNAPSHOT_COUNT
        if not pairs or sends_snapshots or self._random.random() < 0.5:
            return self.disk.flip_bit()
        place, pair = self._random.choice(pairs)
        flipped = bytearray(pair)
        flipped[self._random.randrange(len(pair))] ^= 1 << self._random.randrange(8)
        self.store.put(Bucket.KEY, place, bytes(flipped))
        self._commit_now()
        self.has_flipped_value = self.has_ever_flipped_value = True
        return f"the store at revision {int.from_bytes(place[:8])}"

    @property
    def has_wrong_data(self) -> bool:
        """Whether the store is, or is a copy of, one that `faults/wrong_data.py` has changed."""
        return self._options.wrong_data and self.store.get(Bucket.META, _WRONG_MARK) is not None

    def mark_as_wrong(self) -> None:
        """Records a change of the store that is not in the log. A crash loses both or neither."""
        self.store.put(Bucket.META, _WRONG_MARK, b"yes")
        self._world.have_been_wrong.add(self._server.member_id)

    def commit_and_crash(self) -> None:
        """Kills the process, after a last commit of the store unless one is running or the disk fails."""
        with suppress(OSError):
            self._commit_now()
        self._server.crash(power_loss=False, reason="to load its changed store")

    # The log ----------------------------------------------------------------------------------
    def submit(self, persist: Persist) -> None:
        """Queues a write to the log."""
        self._jobs.append(persist)

    def submit_snapshot(self, snapshot: SnapshotMetadata, *, is_received: bool) -> None:
        """Queues the record of a leader's snapshot, or of a compaction of the log."""
        self._jobs.append(_SnapshotRecord(snapshot, is_received))

    def start_writing(self) -> None:
        """Writes what is queued, unless a write is in progress."""
        if self._is_writing or not self._jobs:
            return
        self._is_writing = True
        batch = [self._jobs.popleft()]  # up to the next received snapshot, or that one alone
        while self._jobs and not _installs(batch[0]) and not _installs(self._jobs[0]):
            batch.append(self._jobs.popleft())
        try:
            for job in batch:
                if isinstance(job, Persist):
                    self._log.append(job.hard_state, job.entries)
                else:
                    self._log.append(None, (), job.snapshot)
        except OSError as error:
            self._fail("log", error)
            return
        delay_us = self._random.randint(*self._options.sync_us)
        self._after_disk(delay_us, partial(self._sync, batch), is_wal=True)

    def _sync(self, batch: Sequence[Persist | _SnapshotRecord]) -> None:
        try:
            self._log.sync()
            for job in batch:
                if isinstance(job, _SnapshotRecord) and not job.is_received:
                    self._log.purge(job.snapshot.index, keep_segments=1)
        except OSError as error:
            self._fail("log", error)
            return
        first = batch[0]
        if isinstance(first, _SnapshotRecord) and first.is_received:
            self._install_later(first.snapshot)
            return
        sequence = max((job.sequence for job in batch if isinstance(job, Persist)), default=0)
        if sequence:
            self._process.log_durable(sequence)
        self._write_next()

    def _write_next(self) -> None:
        self._is_writing = False
        if self._server.process is self._process:  # it may have exited on what the last write let it apply
            self.start_writing()

    def _fail(self, component: str, error: OSError) -> None:
        """Stops the member after a disk error."""
        self._server.crash(power_loss=False, reason=f"{component}: {error.strerror}")

    # Snapshots --------------------------------------------------------------------------------
    def receive(self, snapshot: SnapshotMetadata, data: MemoryStore) -> None:
        """Keeps a snapshot from the leader, in case the member decides to install it."""
        self._received[snapshot] = data

    def _install_later(self, snapshot: SnapshotMetadata) -> None:
        """Schedules the replacement of the store, now that the snapshot's record is durable."""

        def crash() -> None:
            if not self._world.network.is_healed:  # the safety phase may have ended meanwhile
                self._server.crash(power_loss=True, reason="fault while installing")

        delay_us = self._random.randint(*self._options.commit_us)
        self._process.later(delay_us, partial(self._install, snapshot))
        if self._random.random() < self._options.crash_in_install_share:
            self._process.later(delay_us // 2, crash)

    def _install(self, snapshot: SnapshotMetadata) -> None:
        self._server.trace(f"installs a snapshot at entry {snapshot.index}")
        self._use_received(snapshot)
        self._commit = None
        self.committed = snapshot
        self._process.installed(snapshot, self.store)
        self._write_next()

    def _use_received(self, snapshot: SnapshotMetadata) -> None:
        name = self._server.name
        if snapshot not in self._received:
            raise Violation(f"{name} is to install a snapshot at {snapshot} that it never received")
        self.store.close()
        self.store = self._received[snapshot].copy(self.disk.check_space)
        self._received.clear()
        if self.has_wrong_data:
            self._world.have_been_wrong.add(self._server.member_id)

    # The store --------------------------------------------------------------------------------
    @property
    def is_committing(self) -> bool:
        """Whether a commit of the store is running."""
        return self._commit is not None

    def commit_later(self) -> None:
        """Schedules the next periodic commit of the store."""
        self._process.later(self._random.randint(*_COMMIT_INTERVAL_US), self._commit_store)

    def _commit_store(self) -> None:
        self.commit_later()
        if self._commit is None:
            self._commit = self.store.begin_commit()
            if self._commit is not None:
                position = self._process.member.applied_snapshot
                for observer in self._world.observers:
                    observer.stored(self._server, self.store, position.index)
                done = partial(self._committed, self._commit, position)
                self._after_disk(self._random.randint(*self._options.commit_us), done, is_wal=False)

    def _committed(self, commit: MemoryCommit, position: SnapshotMetadata) -> None:
        if commit is self._commit:  # otherwise its store has been replaced
            try:
                commit.write()
            except OSError as error:
                self._fail("store", error)
                return
            commit.finish()
            self._commit = None
            self.committed = position
            self._process.store_committed(position.index)

    def _commit_now(self) -> None:
        commit = self.store.begin_commit()
        if commit is not None:
            commit.write()
            commit.finish()


def _read_log(disk: SimDisk) -> RecoveredLog:
    wal, recovered = open_log(disk.copy())
    wal.close()
    return recovered


def _installs(job: Persist | _SnapshotRecord) -> bool:
    return isinstance(job, _SnapshotRecord) and job.is_received
