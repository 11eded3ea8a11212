"""The requests that a member has accepted and not answered yet.

Each kind waits in a part of its own: `writes` until their entries are applied, `reads` for a read index,
questions about leases at the `primary_lessor`, transfers of `leadership` for the new leader. This module
admits requests, and passes on to the parts what Raft and the state machine have done.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Unpack

from miniraft.errors import NotPrimaryLessor, ServerStopped, TimedOut, TooManyRequests
from miniraft.member.commands import Request, RequestKind, Result
from miniraft.member.effects import Replies
from miniraft.member.leadership import Connectivity, LeadershipTransfers
from miniraft.member.leases.primary_lessor import PrimaryLessor
from miniraft.member.reads import ReadRequests
from miniraft.member.stalls import Stalls
from miniraft.member.start.catch_up import CatchUp
from miniraft.member.writes import WriteRequests
from miniraft.pb.rpc_pb2 import LeaseGrantRequest
from miniraft.storage.keyspace.results import CompactionResult

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.common.tasks import InlineFuture
    from miniraft.member.apply import Applied, StateMachine
    from miniraft.member.commands import CommandKind
    from miniraft.member.config import MemberConfig
    from miniraft.member.leases.primary_lessor import LeaseAnswers, LeaseFlags
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.member.monitoring.counters import MemberMetrics
    from miniraft.raft.raft import Raft
    from miniraft.raft.read_index import ReadState
    from miniraft.storage.keyspace.results import LeaseGrantResult

_MAX_LEASE_ID = (1 << 63) - 1  # of generated ids, which are positive; clients may choose negative ones


class Requests:
    """Every request comes with a future, and gets exactly one reply for it, even if the member stops.

    Any request may fail with ServerStopped. `now_ms` is a monotonic time.

    Invariants: a write is answered only after it has been applied here; nothing is pending after `stop`.
    """

    def __init__(
        self, config: MemberConfig, raft: Raft, machine: StateMachine, first_id: int, metrics: MemberMetrics
    ) -> None:
        """Creates the parts in which each kind of request waits. Request ids count up from `first_id`."""
        self.replies = Replies()
        self.stalls = Stalls()
        self.timeout_ms = config.request_timeout_ms
        self.now_ms = 0  # of the last request or tick
        self._config = config
        self._raft = raft
        self._machine = machine
        self._is_stopped = False

        self._connectivity = Connectivity(config.election_timeout_ms)
        self.writes = WriteRequests(config, first_id, self._connectivity, metrics, self.replies)
        self.writes.note_stall = self.stalls.note
        self.lessor = PrimaryLessor(config, raft, machine, self.writes, self.replies)
        self.transfers = LeadershipTransfers(self.timeout_ms, self.replies)
        self._reads: ReadRequests[InlineFuture[None]] = ReadRequests(
            self.writes.next_id, self.timeout_ms, config.read_retry_ms, metrics
        )
        self.catch_up = CatchUp(self.writes.next_id, config.tick_ms, self.timeout_ms)
        # Physical compactions: applied, but answered only once their revisions have been dropped
        self._compactions: list[tuple[int, InlineFuture[CompactionResult], CompactionResult]] = []

    # From clients -----------------------------------------------------------------------------
    def propose(
        self,
        future: InlineFuture[Result],
        kind: CommandKind[Request, Result],
        request: bytes,
        header: bytes,
        now_ms: int,
    ) -> None:
        """Replicates a write. While there is no leader, it waits for one until the timeout.

        Errors: RequestTooLarge, TooManyRequests, TimedOut and its variants, DeadlineExceeded if no leader
        accepted it in time, and what its command raises.
        `request` is serialized. `header` is the serialized ProposalHeader that names the user, or empty.
        """
        if not self._admit(future, now_ms):
            return
        if self._machine.store.pending_bytes() > self._config.limits.max_unstored_bytes:
            text = "writes are refused because too many wait for a commit of the keyspace: check its disk"
            self.stalls.note("too-much-unstored", text)
            self.replies.fail(future, TooManyRequests())
        else:
            log = self._raft.log
            self.writes.add(future, kind, request, header, now_ms, log.committed - log.applied)

    def propose_config_change(
        self, future: InlineFuture[Sequence[MemberInfo]], change: bytes, now_ms: int
    ) -> None:
        """Replicates a membership change (serialized ConfigChange); the result is the new list of members.

        Errors: those of `propose` and of `WriteRequests.check_change`.
        """
        if self._admit(future, now_ms):
            self.writes.add_change(future, change, now_ms)

    def read_index(self, future: InlineFuture[None], now_ms: int) -> None:
        """Queues a linearizable read; `future` resolves once the local keyspace is recent enough for it.

        Errors: TimedOut.
        """
        if self._admit(future, now_ms):
            self._reads.add(future, now_ms)

    def grant_lease(
        self,
        future: InlineFuture[LeaseGrantResult],
        lease_id: int,
        ttl_seconds: int,
        header: bytes,
        now_ms: int,
    ) -> None:
        """Replicates the grant of a lease; if `lease_id` is 0, an id is chosen. Errors: as for `propose`.

        `header` is the serialized ProposalHeader that names the user, or empty.
        """
        # The minimum is enforced here, because apply must not depend on a member's own settings.
        ttl_seconds = max(ttl_seconds, self._config.min_lease_ttl_seconds)
        while not lease_id:
            lease_id = self.writes.next_id() & _MAX_LEASE_ID
        request = LeaseGrantRequest(TTL=ttl_seconds, ID=lease_id).SerializeToString()
        self.propose(future, RequestKind.LEASE_GRANT, request, header, now_ms)

    def ask_about_leases(
        self,
        future: InlineFuture[LeaseAnswers],
        lease_ids: Sequence[int],
        now_ms: int,
        /,
        **what: Unpack[LeaseFlags],
    ) -> None:
        """Renews leases (`renew`) or reads their remaining time; `future` gets an answer for each lease.

        Errors: NotPrimaryLessor (this member is not the leader), LeaderReplaced, TimedOut.
        """
        if not self._admit(future, now_ms):
            return
        if self._raft.leader == self._raft.member_id:
            self.lessor.ask(future, lease_ids, now_ms, **what)
        else:
            self.replies.fail(future, NotPrimaryLessor())

    def transfer_leadership(self, future: InlineFuture[None], target: int, now_ms: int) -> None:
        """Starts a leadership transfer; `future` resolves once `target` is the leader.

        Errors: NotLeader, BadLeaderTransferee, TransferTimedOut.
        """
        if self._admit(future, now_ms):
            self.transfers.start(future, target, self._raft, now_ms)

    def _admit(self, future: InlineFuture[Result], now_ms: int) -> bool:
        self.now_ms = now_ms
        if self._is_stopped:
            self.replies.fail(future, ServerStopped())
        return not self._is_stopped

    # To and from Raft -------------------------------------------------------------------------
    def offer(self) -> None:
        """Passes queued proposals, reads and lease questions to Raft."""
        self.writes.offer(self._raft)
        self._reads.ask(self._raft, self.now_ms)
        self.catch_up.ask(self._raft, self.now_ms)
        self.lessor.ask_raft(self._raft, self.now_ms)

    def confirmed(self, states: Sequence[ReadState]) -> None:
        """Passes Raft's read index responses to the reads, lease requests and catch-up that await them."""
        self._reads.answered(states, self.now_ms)
        self.catch_up.answered(states, self.now_ms)
        self.lessor.confirmed(states, self.now_ms)

    def leader_changed(self, leader: int) -> None:
        """Retries or answers the requests that depend on who leads. `leader` 0: none is known."""
        if leader:
            self._connectivity.leader_found(self.now_ms)
        self.writes.leader_changed()
        self._reads.leader_changed(leader)
        self.transfers.leader_changed(leader)
        if leader != self._raft.member_id:
            self.lessor.leader_lost()

    def messages_lost(self, member_id: int) -> None:
        """Records that messages to a peer were lost, to explain later timeouts."""
        self._connectivity.messages_lost(member_id, self.now_ms)

    # From the state machine -------------------------------------------------------------------
    def applied(self, applied: Applied) -> None:
        """Answers the request of an applied entry, if this member received it."""
        request_id = applied.request_id
        result = applied.result
        error = applied.error
        future = self.writes.take(request_id)
        if future is None:
            if self.lessor.awaits_entries:
                self.lessor.applied(request_id, error)
        elif error is not None:
            self.replies.fail(future, error)
        elif type(result) is CompactionResult and result.is_physical:
            self._compactions.append((self._machine.keyspace.compact_revision, future, result))
        else:
            self.replies.resolve(future, result)

    def applied_up_to(self, index: int, term: int) -> None:
        """Answers the reads and lease questions that waited for entries up to this one."""
        raft, lessor = self._raft, self.lessor
        for future in self._reads.take_applied(index):
            self.replies.resolve(future, None)
        self.catch_up.applied_up_to(index)
        leads = raft.leader == raft.member_id and raft.term == term
        lessor.follow(term if leads else 0, self._machine.keyspace.leases, self.now_ms)
        if leads:
            lessor.answer(index, self.now_ms)
            lessor.revoke_expired()

    def compacted_up_to(self, revision: int) -> None:
        """Answers the physical compactions up to this revision, even if later ones keep coming."""
        while self._compactions and self._compactions[0][0] <= revision:
            _, future, result = self._compactions.pop(0)
            self.replies.resolve(future, result)

    # Timeouts and stopping --------------------------------------------------------------------
    def tick(self, now_ms: int) -> None:
        """Fails the requests that have timed out, and lets leases expire."""
        self.now_ms = now_ms
        self.writes.tick(self._raft, now_ms)
        for future in self._reads.take_expired(now_ms):
            self.replies.fail(future, TimedOut())
        self.transfers.tick(self._raft, now_ms)
        self.lessor.tick(now_ms)

    def stop(self) -> None:
        """Fails all pending requests, and all later ones, with ServerStopped."""
        self._is_stopped = True
        pending = self.writes.take_all()
        pending += self._reads.take_all()
        pending += self.transfers.take_all()
        pending += (future for _, future, _ in self._compactions)
        pending += self.lessor.take_all()
        self._compactions.clear()
        for future in pending:
            self.replies.fail(future, ServerStopped())
