"""One cluster member: Raft, keyspace and membership as one synchronous object.

Its parts have modules of their own: client requests (`writes`, `reads`), the application of committed
entries (`committed`) and what each entry does (`apply`), lease expiry on the leader (`primary_lessor`),
and the member's own proposals (`housekeeping`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.errors import NotPrimaryLessor, ServerStopped, TooManyRequests
from miniraft.member.alarms import NOSPACE, alarm_name
from miniraft.member.apply import Applied, ApplyError, StateMachine
from miniraft.member.auth.authorization import Authorization
from miniraft.member.commands import RequestKind
from miniraft.member.committed import CommittedEntries
from miniraft.member.compaction import CompactionWork, auto_compaction
from miniraft.member.effects import AlarmChanged, CompactionDue, Effects, Persist, Reply, merge
from miniraft.member.figures import MemberFigures
from miniraft.member.housekeeping import Housekeeping
from miniraft.member.leadership import Connectivity, LeadershipTransfers
from miniraft.member.membership import RemovalGracePeriod
from miniraft.member.position import load_position
from miniraft.member.primary_lessor import PrimaryLessor
from miniraft.member.reads import ReadRequests
from miniraft.member.writes import NO_HANDLE, WriteRequests
from miniraft.pb.rpc_pb2 import CompactionRequest, LeaseGrantRequest
from miniraft.raft.state import InvariantViolation, SnapshotMetadata
from miniraft.storage.keyspace.results import CompactionResult
from miniraft.storage.store import StoreDamaged
from miniraft.storage.watch.hub import WatchHub

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.errors import EtcdError
    from miniraft.member.alarms import Alarms
    from miniraft.member.config import MemberConfig
    from miniraft.member.effects import Note
    from miniraft.member.membership import Cluster
    from miniraft.member.primary_lessor import LeaseCounters
    from miniraft.raft.message import Message
    from miniraft.raft.raft import Raft
    from miniraft.raft.ready import Ready
    from miniraft.storage.keyspace.keyspace import Keyspace
    from miniraft.storage.store import Store

REMOVED = "the member has been permanently removed from the cluster"
_COMPACTION_SLICE_AT_DRAIN = 50
_MAX_LEASE_ID = (1 << 63) - 1  # of generated ids, which are positive; clients may choose negative ones
_NO_LEADER_STATUS = "etcdserver: no leader"


class MemberStatus(NamedTuple):
    """What Maintenance.Status and the metrics report."""

    leader: int
    term: int
    commit_index: int
    applied_index: int
    db_size_bytes: int
    db_size_in_use_bytes: int
    is_learner: bool
    errors: tuple[str, ...]  # a missing leader and the active alarms, as shown by Status
    pending_proposals: int


class Member:
    """Raft, keyspace and membership of one member: events go in, effects come out.

    The driver (server or simulator) reports any number of events and then calls `drain` once, which
    handles them as one batch: one log record, one message to each peer, one apply. `now_ms` is a
    monotonic time. Handles are opaque objects of the driver, such as futures; each gets exactly one
    Reply, even if the member stops.

    Invariants: a write is answered only after it is durable on a majority and applied here;
    nothing is applied while `_installing` is set; no request is pending after `stop`.
    """

    def __init__(
        self,
        config: MemberConfig,
        raft: Raft,
        keyspace: Keyspace,
        cluster: Cluster,
        store: Store,
        first_request_id: int,
        figures: MemberFigures | None = None,
    ) -> None:
        """`first_request_id` must be above every id this member has used before; a timestamp works.

        Raises ValueError if the store and Raft have different applied indexes.
        """
        position = load_position(store)
        if position.index != raft.applied:
            raise ValueError(f"the store is at entry {position.index}, Raft at {raft.applied}")
        self.raft = raft
        self.cluster = cluster
        self.cluster_id = config.cluster_id
        self.member_id = config.member_id
        self._config = config
        self.limits = config.limits
        self._now_ms = 0
        self.figures = figures or MemberFigures()

        self.authorization = Authorization(store, config.token_ttl_ms)
        self._machine = StateMachine(
            store,
            keyspace,
            cluster,
            self.authorization,
            config.commands,
            config.limits,
            self.figures.operations,
        )
        self.watches = WatchHub(keyspace)
        self._applied = CommittedEntries(
            config,
            raft,
            self._machine,
            position,
            self.figures.applies,
            on_applied=self._answer,
            on_puts=self._answer_puts,
            on_term=lambda term: self.writes.term_applied(term, self._effects.replies),
        )

        timeout_ms = config.request_timeout_ms
        self._connectivity = Connectivity(config.election_timeout_ms)
        self.writes = WriteRequests(config, first_request_id, self._connectivity, self.figures)
        next_id = self.writes.next_id
        self._reads = ReadRequests(next_id, timeout_ms, config.read_retry_ms, self.figures)
        self._transfers = LeadershipTransfers(timeout_ms)
        self._compaction = CompactionWork(self.figures.compactions)
        self._housekeeping = Housekeeping(config)
        self._auto_compaction = auto_compaction(
            config.auto_compaction_period_ms, config.auto_compaction_revisions
        )
        self._lessor = PrimaryLessor(config, next_id, self.writes.add_own)

        self._leader = raft.leader
        self._persist_sequence = 0  # of the last Persist returned by `drain`
        self._installing: SnapshotMetadata | None = None
        self._removal_grace: RemovalGracePeriod | None = None  # set once this member has been removed
        self._stopped = False
        self._effects = Effects()  # collected for the next `drain`

    # Events -----------------------------------------------------------------------------------
    def start(self, now_ms: int) -> None:
        """Starts the member. A sole voter campaigns at once: no other member can be the leader."""
        self._now_ms = now_ms
        self._start_grace_period_if_removed(led=True)
        if self._applied.config.voters == (self.member_id,):
            self.raft.campaign()

    def tick(self, now_ms: int) -> None:
        """Called once per heartbeat interval. Also fails the requests that have timed out."""
        self._now_ms = now_ms
        if self._stopped:
            return
        self.authorization.tokens.advance(now_ms)
        self.raft.tick()
        self._expire(now_ms)
        for kind, request in self._housekeeping.due(self.raft, self.cluster, now_ms):
            self.writes.add_own(kind, request)
        self._propose_auto_compaction(now_ms)
        self._lessor.tick(now_ms, self._effects.replies)
        self._compact_keyspace(self._config.compaction_batch_revisions)
        if self._removal_grace is not None and self._removal_grace.is_over(self.raft.leader):
            self._stop_because(REMOVED)

    def receive(self, messages: Sequence[Message]) -> None:
        """Handles messages from peers."""
        if self._stopped:
            return
        step = self.raft.step
        try:
            for message in messages:
                step(message)
        except InvariantViolation as violation:
            self._stop_because(f"a Raft invariant was violated: {violation}")

    def propose(self, handle: Any, kind: int, request: bytes, header: bytes, now_ms: int) -> None:
        """Replicates a client's write; answered with the result of its kind once it is applied here.

        Errors: RequestTooLarge, TooManyRequests, TimedOut and its variants,
        DeadlineExceeded if no leader accepted it in time, ServerStopped, and what apply raises.
        While there is no leader, the write is kept until one is elected or the timeout expires.
        """
        self._now_ms = now_ms
        refusal: EtcdError | None = ServerStopped()
        if not self._stopped:
            if self.store.pending_bytes() > self.limits.max_unstored_bytes:
                refusal = TooManyRequests()  # the disk cannot keep up
            else:
                unapplied = self.raft.committed - self._applied.index
                refusal = self.writes.add(handle, kind, request, header, now_ms, unapplied)
        if refusal is not None:
            self._refuse(handle, refusal)

    def propose_config_change(self, handle: Any, change: bytes, now_ms: int) -> None:
        """Replicates a membership change (serialized ConfigChange).

        Errors: those of `propose` and of `WriteRequests.check_change`.
        """
        self._now_ms = now_ms
        refusal = ServerStopped() if self._stopped else self.writes.add_change(handle, change, now_ms)
        if refusal is not None:
            self._refuse(handle, refusal)

    def read_index(self, handle: Any, now_ms: int) -> None:
        """Starts a linearizable read; answered with None once the local keyspace is recent enough for it.

        Errors: TimedOut, ServerStopped.
        """
        self._now_ms = now_ms
        if self._stopped:
            self._refuse(handle, ServerStopped())
        else:
            self._reads.add(handle, now_ms)

    def grant_lease(self, handle: Any, lease_id: int, ttl_seconds: int, header: bytes, now_ms: int) -> None:
        """Replicates the grant of a lease; if `lease_id` is 0, the member chooses an id.

        Answered with LeaseGrantResult. Errors: those of `propose`.
        """
        # The minimum is enforced here, because apply must not depend on a member's own settings.
        ttl_seconds = max(ttl_seconds, self._config.min_lease_ttl_seconds)
        while not lease_id:
            lease_id = self.writes.next_id() & _MAX_LEASE_ID
        request = LeaseGrantRequest(TTL=ttl_seconds, ID=lease_id).SerializeToString()
        self.propose(handle, RequestKind.LEASE_GRANT, request, header, now_ms)

    def ask_about_leases(
        self,
        handle: Any,
        lease_ids: Sequence[int],
        now_ms: int,
        *,
        renew: bool,
        with_keys: bool = False,
        at_once: bool = False,
    ) -> None:
        """Returns the remaining time of leases or, with `renew`, renews them. Only the leader can do this.

        Nothing is replicated. Answered with a LeaseTimes for each lease, None for one that does not exist.
        The renewal of an expired lease is answered only once the lease has been revoked. With `at_once`, a
        renewal that would have to wait for a log entry is not made, and its answer is AWAITS_ENTRY.
        Errors: NotPrimaryLessor (this member is not the leader), LeaderReplaced, TimedOut, ServerStopped.
        """
        self._now_ms = now_ms
        if not self._stopped and self.raft.leader == self.member_id:
            self._lessor.ask(handle, lease_ids, now_ms, renew=renew, with_keys=with_keys, at_once=at_once)
        else:
            self._refuse(handle, ServerStopped() if self._stopped else NotPrimaryLessor())

    def transfer_leadership(self, handle: Any, target: int, now_ms: int) -> None:
        """Transfers leadership; answered once `target` is the leader.

        Errors: NotLeader, BadLeaderTransferee, TransferTimedOut, ServerStopped.
        """
        self._now_ms = now_ms
        if self._stopped:
            answer: Reply | None = Reply(handle, None, ServerStopped())
        else:
            answer = self._transfers.start(handle, target, self.raft, now_ms)
        if answer is not None:
            self._effects.replies.append(answer)

    def persisted(self, sequence: int) -> None:
        """Reports that all Persists up to `sequence` are durable."""
        if not self._stopped:
            self.raft.persisted(sequence)

    def store_committed(self, applied_index: int) -> None:
        """Reports that the store has durably committed everything up to `applied_index`.

        The log may then be compacted.
        """
        if self._stopped or self._installing is not None:
            return
        cut = self._applied.log_compaction(applied_index)
        if cut is None:
            return
        self.raft.snapshot_available(cut.available)
        self.raft.compact(cut.first.index)
        self._effects.compacted_snapshot = cut.first

    def snapshot_installed(self, metadata: SnapshotMetadata, keyspace: Keyspace, store: Store) -> None:
        """Reports that the snapshot of `Effects.install_snapshot` is durable; `store` holds its data."""
        if metadata != self._installing:
            raise ValueError(f"installed a snapshot at {metadata}, expected {self._installing}")
        position = load_position(store)
        if position != metadata:
            raise ValueError(f"the snapshot is at {metadata} by its metadata, but at {position} by its data")
        self._installing = None
        self._machine.replace(store, keyspace)
        self.watches.replace_keyspace(keyspace)
        self.cluster.reload(store)
        self._start_grace_period_if_removed(led=True)
        self.authorization.load(store)
        self._applied.restarted(position)
        self.writes.snapshot_installed(position.term, self._effects.replies)
        self._compaction.unfinished = True
        self._effects.membership_changed = True
        self.raft.snapshot_installed(metadata)
        self.raft.snapshot_available(metadata)

    def report_unreachable(self, member_id: int) -> None:
        """Reports that messages to this peer were lost."""
        if not self._stopped:
            self._connectivity.messages_lost(member_id, self._now_ms)
            self.raft.report_unreachable(member_id)

    def report_disconnected(self, member_id: int) -> None:
        """Reports that this peer closed its connection, most likely because its process has exited."""
        if not self._stopped:
            self.raft.report_disconnected(member_id)
            self._transfers.target_gone(member_id, self._effects.replies)

    def report_snapshot_sent(self, member_id: int, succeeded: bool) -> None:
        """Reports the end of a snapshot transfer to this peer."""
        if not self._stopped:
            self.raft.report_snapshot_sent(member_id, succeeded)

    def stop(self) -> None:
        """Stops the member and fails all pending requests with ServerStopped."""
        self._stopped = True
        waiters = (self.writes, self._reads, self._transfers, self._compaction, self._lessor)
        for waiting in waiters:
            for handle in waiting.take_all():
                self._refuse(handle, ServerStopped())

    def _refuse(self, handle: Any, error: EtcdError) -> None:
        self._effects.replies.append(Reply(handle, None, error))

    # Effects ----------------------------------------------------------------------------------
    def drain(self) -> Effects:
        """Handles all events since the last call and returns what the driver has to do."""
        if not self._stopped:
            try:
                self._run()
            except (ApplyError, StoreDamaged) as error:
                self._stop_because(str(error))
            except InvariantViolation as violation:
                self._stop_because(f"a Raft invariant was violated: {violation}")
        effects = self._effects
        self._effects = Effects()
        return effects

    def _run(self) -> None:
        raft = self.raft
        if self._applied.has_unapplied:
            self._apply_step()
        self._offer()
        while (ready := raft.ready()) is not None:
            self._handle(ready)
            if raft.leader != self._leader:
                self._leader_changed(raft.leader)
            self._offer()
        if self._compaction.unfinished and self._effects.replies:
            self._compact_keyspace(_COMPACTION_SLICE_AT_DRAIN)

    def _offer(self) -> None:
        """Passes queued proposals, read index requests and lease questions to Raft."""
        self.writes.offer(self.raft, self._effects.replies)
        if self._reads:
            self._reads.ask(self.raft, self._now_ms)
        self._lessor.ask_raft(self.raft, self._now_ms)

    def _handle(self, ready: Ready) -> None:
        effects = self._effects
        effects.messages += ready.messages
        effects.observations += ready.observations
        if ready.persists:
            self._persist(ready)
        if ready.messages_after_persist:
            effects.messages_after_persist += ready.messages_after_persist
            effects.persist_sequence = self._persist_sequence
        if ready.read_states:
            self._reads.answered(ready.read_states, self._now_ms)
            self._lessor.confirmed(ready.read_states, self._now_ms)
        if ready.refused:
            self.writes.refused(ready.refused)
        if ready.committed:
            is_under_way = self._applied.has_unapplied
            self._applied.add(ready.committed)
            if effects.persist is not None:
                effects.is_unfinished = True  # apply later: the disk and the followers get their work first
            elif not is_under_way:
                self._apply_step()
        self._answer_reads()

    def _answer_reads(self) -> None:
        """Answers the reads and lease questions for which enough has been applied."""
        raft, lessor, replies = self.raft, self._lessor, self._effects.replies
        self._reads.applied(self._applied.index, replies)
        leads = raft.leader == self.member_id and raft.term == self._applied.term
        lessor.follow(raft.term if leads else 0, self._machine.keyspace.leases, self._now_ms, replies)
        if leads:
            lessor.answer(self._applied.index, self._now_ms, replies)
            lessor.revoke_expired()

    def _persist(self, ready: Ready) -> None:
        """Merges a Ready into the one log record that this drain persists."""
        effects, before = self._effects, self._effects.persist
        if ready.snapshot is not None:
            while self._applied.has_unapplied:  # clients await the results, and the store will be replaced
                self._apply_step()
            self._installing = effects.install_snapshot = ready.snapshot
            before = before and before._replace(entries=())
        self._persist_sequence = ready.sequence
        persist = Persist(ready.sequence, ready.hard_state, ready.entries)
        effects.persist = merge((before, persist)) if before else persist

    # Apply ------------------------------------------------------------------------------------
    def _apply_step(self) -> None:
        """Applies committed entries for one step; the next drain continues with the rest."""
        self._applied.apply_step()
        self._effects.is_unfinished = self._applied.has_unapplied
        self._after_apply()
        self._answer_reads()

    def _start_grace_period_if_removed(self, *, led: bool) -> None:
        """Keeps a removed member running for a grace period: it may be the only one that knows of its
        removal. `led`: it may have been the leader."""
        if self._removal_grace is None and self.cluster.is_removed(self.member_id):
            self._removal_grace = RemovalGracePeriod(led, self._config.raft.election_ticks)

    def _answer(self, applied: Applied) -> None:
        request_id, result, error, _ = applied
        handle = self.writes.take(request_id)
        if handle is NO_HANDLE:
            if self._lessor.awaits_entries:
                self._lessor.applied(request_id, error, self._now_ms, self._effects.replies)
            return
        if type(result) is CompactionResult and result.is_physical:
            self._compaction.wait(handle, result)
        else:
            self._effects.replies.append(Reply(handle, result, error))

    def _answer_puts(self, request_ids: Sequence[int]) -> None:
        self.writes.puts_applied(request_ids, self._machine.keyspace.revision, self._effects.replies)

    def _after_apply(self) -> None:
        machine = self._machine
        if machine.membership_changed:
            machine.membership_changed = False
            self._effects.membership_changed = True
            self._start_grace_period_if_removed(led=self._leader == self.member_id)
        if machine.compaction_recorded:
            machine.compaction_recorded = False
            self._compaction.unfinished = True
        if machine.lease_changes:
            changes, machine.lease_changes = machine.lease_changes, []
            self._lessor.changed(changes, machine.keyspace.leases, self._now_ms, self._effects.replies)
        if machine.out_of_space:
            machine.out_of_space = False
            self._housekeeping.raise_alarm(NOSPACE)
        if machine.notes:
            self._note(machine.notes)
            machine.notes = []

    def _note(self, notes: list[Note]) -> None:
        self._effects.notes += notes
        for note in notes:
            if isinstance(note, AlarmChanged) and note.is_raised and note.alarm.member_id == self.member_id:
                self._housekeeping.alarm_raised(note.alarm.type)

    def _propose_auto_compaction(self, now_ms: int) -> None:
        keyspace, leads = self._machine.keyspace, self.raft.leader == self.member_id
        revision = keyspace.revision
        target = self._auto_compaction.due(now_ms, revision, keyspace.compact_revision, leads)
        if target:
            self._effects.notes.append(CompactionDue(target, revision))
            self.writes.add_own(RequestKind.COMPACT, CompactionRequest(revision=target).SerializeToString())

    def _compact_keyspace(self, limit: int) -> None:
        if self._compaction.unfinished and self._installing is None and not self._applied.has_unapplied:
            try:
                self._compaction.step(self._machine.keyspace, limit, self._effects)
            except StoreDamaged as damage:
                self._stop_because(str(damage))

    # Timeouts and leader changes --------------------------------------------------------------
    def _expire(self, now_ms: int) -> None:
        replies = self._effects.replies
        self.writes.tick(self.raft, now_ms, replies)
        self._reads.expire(now_ms, replies)
        self._transfers.expire(now_ms, replies)

    def _leader_changed(self, leader: int) -> None:
        self._leader = leader
        self.writes.leader_changed()
        if leader:
            self.figures.leader_changes += 1
            self._connectivity.leader_found(self._now_ms)
        self._reads.leader_changed(leader)
        self._transfers.leader_changed(leader, self._effects.replies)
        if leader != self.member_id:
            self._lessor.leader_lost(self._effects.replies)

    def _stop_because(self, reason: str) -> None:
        self.stop()
        self._effects.stop_reason = reason

    # State ------------------------------------------------------------------------------------
    @property
    def keyspace(self) -> Keyspace:
        """The keyspace. Installing a snapshot replaces the object."""
        return self._machine.keyspace

    @property
    def store(self) -> Store:
        """The store that holds the keyspace and the membership."""
        return self._machine.store

    @property
    def is_leaving(self) -> bool:
        """Whether this member has been removed from the cluster and will stop after a grace period."""
        return self._removal_grace is not None

    @property
    def is_learner(self) -> bool:
        """Whether this member is a learner."""
        return self.member_id in self._applied.config.learners

    @property
    def applied_snapshot(self) -> SnapshotMetadata:
        """Index, term and membership as of the last applied entry, which describe a copy of the store
        committed now. The store also keeps them, in Bucket.META."""
        return self._applied.position

    def status(self) -> MemberStatus:
        """Returns what Maintenance.Status reports."""
        raft, store = self.raft, self._machine.store
        return MemberStatus(
            leader=raft.leader,
            term=raft.term,
            commit_index=raft.committed,
            applied_index=self._applied.index,
            db_size_bytes=store.size_bytes(),
            db_size_in_use_bytes=store.size_in_use_bytes(),
            is_learner=self.is_learner,
            errors=self._errors(),
            pending_proposals=len(self.writes),
        )

    def _errors(self) -> tuple[str, ...]:
        alarms = [
            f"memberID:{alarm.member_id} alarm:{alarm_name(alarm.type)}"
            for alarm in self._machine.alarms.all()
        ]
        return tuple(alarms if self.raft.leader else [_NO_LEADER_STATUS, *alarms])

    @property
    def alarms(self) -> Alarms:
        """The active alarms."""
        return self._machine.alarms

    @property
    def compaction_unfinished(self) -> bool:
        """Whether a compaction still has revisions to drop."""
        return self._compaction.unfinished and self._installing is None

    def continue_compaction(self, limit: int) -> None:
        """Continues a compaction by dropping up to `limit` revisions.

        `tick` does this too; a driver may call this to finish compactions sooner.
        """
        if not self._stopped:
            self._compact_keyspace(limit)

    def set_common_version(self, version: str) -> None:
        """Reports the highest version that all members support; the leader proposes it to the cluster."""
        self._housekeeping.common_version = version

    def leases(self) -> Sequence[int]:
        """Returns the ids of all leases, sorted by remaining time, which is exact only on the leader."""
        leases = self._lessor.by_expiry()
        if leases is None:
            leases = sorted(self._machine.keyspace.leases, key=lambda lease: (lease.seconds_left, lease.id))
        return [lease.id for lease in leases]

    @property
    def request_timeout_ms(self) -> int:
        """How long a request may take before it times out."""
        return self._config.request_timeout_ms

    @property
    def lease_counters(self) -> LeaseCounters:
        """Counts of granted, renewed, expired and revoked leases on this member."""
        return self._lessor.counters
