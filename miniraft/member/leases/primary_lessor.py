"""The primary lessor: the leader tracks the time of leases, renews them, and revokes the expired ones.

Why a lease never expires early, and is never renewed after its revocation:

- A leader tracks time only once it has applied an entry of its own term. By then it has applied
  everything that earlier leaders decided. It gives each lease the remaining TTL recorded in the log,
  plus an election timeout.
- A question is answered only after a majority has confirmed the leader in a round that started after the
  question arrived. So there was no newer leader when it arrived, and any later leader starts counting the
  lease's time after that.
- Renewals may be drafted while that round is under way. A draft is their answer only if no lease was granted
  or revoked since, no tick has passed and the term is the same; otherwise they are made again.
- The leader's own proposals (revocations and checkpoints) carry its term and have no effect in an entry of
  another term. A deposed leader that does not know it yet, for instance after a pause, can revoke nothing:
  what it appends in its own term is never committed, and what it forwards to its successor is ignored.
- They are appended at once, and not while the log has an unapplied revocation of that id. So they never hit
  a later lease with the same id (`successors.py`).
- If a lease has a checkpoint in the log, its renewal has to clear that checkpoint, and is answered only
  once this is applied. Otherwise the next leader would expire the lease earlier than its client expects.

A lease does not expire while its renewal waits, either. Its TTL restarts when the renewal arrives, and again
whenever the member that holds the renewal asks for it (`api/services/delayed_renewals.py`). While no renewal
can arrive, the clock stops (`clock.py`).

If ten thousand leases expire at once, other requests are not delayed: every half second, at most
`_MAX_EXPIRIES_PER_PASS` leases are handled, and at most `_MAX_REVOKES_IN_FLIGHT` revocations are pending.
Each grant raises both limits for a moment, so that leases end at least as fast as clients create them.

A question is a request to renew leases or to read their remaining TTL (`LeaseQuestion`).
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple, Required, TypedDict, Unpack

from miniraft.common.histogram import Histogram, exponential
from miniraft.errors import LeaseNotFound, NotPrimaryLessor, TimedOut
from miniraft.member.commands import RequestKind
from miniraft.member.leases.clock import LeaseClock
from miniraft.member.leases.deadlines import LeaseDeadlines, LeaseTimes
from miniraft.member.leases.successors import revoked_ahead
from miniraft.member.maintenance.alarms import CORRUPT
from miniraft.member.reads import ReadRequests
from miniraft.pb.rpc_pb2 import LeaseCheckpointRequest, LeaseRevokeRequest

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from miniraft.common.tasks import InlineFuture
    from miniraft.errors import EtcdError
    from miniraft.member.apply import StateMachine
    from miniraft.member.config import MemberConfig
    from miniraft.member.effects import Replies
    from miniraft.member.leases.deadlines import TimedLease
    from miniraft.member.writes import WriteRequests
    from miniraft.raft.raft import Raft
    from miniraft.raft.read_index import ReadState
    from miniraft.storage.leases import Lease, Lessor

    LeaseAnswers = Sequence[LeaseTimes | None]  # one for each lease of a question; None: it does not exist


_PASS_INTERVAL_MS = 500
_MAX_EXPIRIES_PER_PASS = 500
_MAX_REVOKES_IN_FLIGHT = 64
_EXPIRIES_PER_GRANT = 2  # one to keep up, one to gain ground
_MAX_CHECKPOINTS_PER_PASS = 1000  # at most 2000 per second, in two entries of about 15 KB


_TTL_SECONDS = exponential(1.0, 2, 24)

# The answer to an `at_once` renewal that would have to wait for a log entry
AWAITS_ENTRY: Final = LeaseTimes(0, 0)


class LeaseFlags(TypedDict, total=False):
    """The keyword arguments that select what a `LeaseQuestion` asks."""

    renew: Required[bool]
    at_once: bool
    skip_expired: bool


@dataclass(slots=True, eq=False)
class LeaseQuestion:
    """A request to renew leases or to return their remaining time, answered with a single Reply.

    The reply is delayed until `awaited_entries` more log entries have been applied. The renewal of an expired
    lease, for instance, is answered only once the lease has been revoked.
    """

    future: InlineFuture[LeaseAnswers]
    lease_ids: Sequence[int]
    deadline_ms: int
    renew: bool
    at_once: bool = False  # do not wait for log entries: answer AWAITS_ENTRY for renewals that need one
    # Like `at_once`, but only for expired leases, whose revocation may take long.
    skip_expired: bool = False
    answers: list[LeaseTimes | None] = field(init=False)
    awaited_entries: int = field(default=0, init=False)
    is_over: bool = field(default=False, init=False)


class Draft(NamedTuple):
    """Renewals that were made before the leader was confirmed."""

    lease_ids: Sequence[int]
    answers: LeaseAnswers
    renewed_count: int
    epoch: int


class _Renewal(NamedTuple):
    """A renewal that is answered once the lease's checkpoint has been cleared in the log."""

    question: LeaseQuestion
    timed: TimedLease


class PrimaryLessor:
    """Renews leases and revokes the expired ones. Exists on every member, but is active only on the leader.

    Invariants: `_term` is 0, or the current term if this member is its leader and has applied an entry
    of it; every question gets exactly one reply.
    """

    def __init__(
        self, config: MemberConfig, raft: Raft, machine: StateMachine, writes: WriteRequests, replies: Replies
    ) -> None:
        self.counters = LeaseCounters()
        self._extension_ms = config.election_timeout_ms
        self._timeout_ms = config.request_timeout_ms
        self._makes_checkpoints = config.lease_checkpoints
        self._raft = raft
        self._machine = machine
        self._writes = writes
        self._replies = replies
        self._clock = LeaseClock(config.election_timeout_ms // 2)
        # The questions that have arrived since the last drain.
        self._asked: list[LeaseQuestion] = []
        # Questions waiting for a majority to confirm the leader. Each waiter is the list from one drain.
        self._questions: ReadRequests[list[LeaseQuestion]] = ReadRequests(
            writes.next_id, config.request_timeout_ms, config.read_retry_ms
        )
        self._term = 0
        self._epoch = 0  # increases with each event that outdates a Draft
        self._deadlines = LeaseDeadlines((), 0, 0)
        self._next_pass_ms = 0
        self._restarted: set[TimedLease] = set()  # granted or renewed since the last tick
        self._expired: deque[TimedLease] = deque()  # to be revoked
        # Each grant raises the next limits on expiries and revocations, so that these keep up with grants.
        self._extra_expiries = self._extra_revokes = 0
        # The leases whose revocation is in the log, by its request id.
        self._revoking: dict[int, TimedLease] = {}
        # These renewals have to clear a checkpoint in the log before they are answered.
        self._renewals: list[_Renewal] = []
        # The renewals that wait for such an entry, by its request id.
        self._logged_renewals: dict[int, list[_Renewal]] = {}
        self._until_revoked: dict[int, list[LeaseQuestion]] = {}  # renewals of expired leases, by lease id

    @property
    def awaits_entries(self) -> bool:
        """Whether `applied` has to be called for applied entries."""
        return bool(self._revoking or self._logged_renewals)

    def deadlines(self) -> Iterator[tuple[int, int]] | None:
        """Returns (deadline in ms, id) of each lease, unordered; None unless this is the active leader."""
        return self._deadlines.each() if self._term else None

    # Questions --------------------------------------------------------------------------------
    def ask(
        self,
        future: InlineFuture[LeaseAnswers],
        lease_ids: Sequence[int],
        now_ms: int,
        **what: Unpack[LeaseFlags],
    ) -> None:
        """Queues a request to renew leases (`renew`) or to read their TTL; `future` gets the answers.

        With `at_once`, a renewal that would wait for a log entry is answered with AWAITS_ENTRY.
        """
        self._asked.append(LeaseQuestion(future, lease_ids, now_ms + self._timeout_ms, **what))
        if what["renew"]:
            self.extend(lease_ids, now_ms)

    def extend(self, lease_ids: Iterable[int], now_ms: int) -> None:
        """Restarts the TTL of those leases that have not expired. Does nothing on a follower."""
        clock_ms = self._clock.read(now_ms)
        for timed in map(self._deadlines.find, lease_ids):
            if timed is not None and not timed.has_ended(clock_ms):
                timed.begin(clock_ms)

    def ask_raft(self, raft: Raft, now_ms: int) -> None:
        """If there are questions, has Raft confirm that this member is still the leader."""
        if self._asked:
            self._questions.add(self._asked, now_ms)
            self._asked = []
        if self._questions and raft.leader == raft.member_id:
            self._questions.ask(raft, now_ms)

    def confirmed(self, states: Sequence[ReadState], now_ms: int) -> None:
        """Handles Raft's read index responses, which confirm that this member was still the leader."""
        self._questions.answered(states, now_ms)

    def answer(self, applied: int, now_ms: int) -> None:
        """Answers the confirmed questions whose read index is at or below the applied index.

        Only for a leader, after `follow` was called with its term.
        """
        confirmed = self._questions.take_applied(applied)
        if not confirmed:
            return
        clock_ms = self._clock.read(now_ms)
        for question in chain(*confirmed):
            self._answer(question, clock_ms)
        self._log_renewals()

    def _answer(self, question: LeaseQuestion, clock_ms: int) -> None:
        if question.renew:
            waiting = None if question.at_once else question
            question.answers, count = self._renew(question.lease_ids, clock_ms, waiting)
            self.counters.renewed += count
        else:
            found = map(self._deadlines.find, question.lease_ids)
            question.answers = [_times(timed, clock_ms) for timed in found]
        self._reply_if_complete(question)

    def draft(self, lease_ids: Sequence[int], now_ms: int) -> Draft:
        """Renews leases before a majority has confirmed this leader; returns the provisional answers.

        No client may learn them before `settle`. A renewal that needs a log entry gets AWAITS_ENTRY.
        """
        return Draft(lease_ids, *self._renew(lease_ids, self._clock.read(now_ms), None), self._epoch)

    def settle(self, draft: Draft, now_ms: int) -> LeaseAnswers:
        """Returns the final answers to drafted renewals; renews again if the draft is outdated.

        The leader must have been confirmed since the renewals arrived, by the answer to a later question.
        Raises NotPrimaryLessor.
        """
        if not self._term:
            raise NotPrimaryLessor
        if draft.epoch != self._epoch:
            draft = self.draft(draft.lease_ids, now_ms)
        self.counters.renewed += draft.renewed_count
        return draft.answers

    def _renew(
        self, lease_ids: Sequence[int], clock_ms: int, waiting: LeaseQuestion | None
    ) -> tuple[list[LeaseTimes | None], int]:
        """Renews leases; returns the answer for each, and how many were renewed.

        A renewal that needs a log entry makes `waiting` wait for it. Without `waiting`, it gets AWAITS_ENTRY.
        """
        answers: list[LeaseTimes | None] = []
        renewed = []
        for timed in map(self._deadlines.find, lease_ids):
            if timed is None:
                answers.append(None)
                continue
            has_ended = timed.has_ended(clock_ms)
            if has_ended or timed.checkpoint_in_log:
                if waiting is None or (has_ended and waiting.skip_expired):
                    answers.append(AWAITS_ENTRY)
                    continue
                waiting.awaited_entries += 1
                if has_ended:
                    self._until_revoked.setdefault(timed.lease.id, []).append(waiting)
                    answers.append(None)
                    continue
                self._renewals.append(_Renewal(waiting, timed))
            timed.renew(clock_ms)
            renewed.append(timed)
            answers.append(timed.whole_time)
        self._restarted.update(renewed)
        return answers, len(renewed)

    def _log_renewals(self) -> None:
        if self._renewals:
            renewals, self._renewals = self._renewals, []
            request = _checkpoint_request((renewal.timed.lease.id, 0) for renewal in renewals)
            # This one may wait, and hit a successor: clearing a checkpoint makes no lease shorter.
            request_id = self._writes.add_own(RequestKind.LEASE_CHECKPOINT, request, self._term)
            self._logged_renewals[request_id] = renewals

    # Leading ----------------------------------------------------------------------------------
    def follow(self, leading_term: int, lessor: Lessor, now_ms: int) -> None:
        """Starts or stops tracking the deadlines of the leases in `lessor`, as leadership changes.

        `leading_term`: the term that this member leads, otherwise 0.
        """
        if leading_term == self._term:
            return
        if self._term:
            self._demote()
        if leading_term:
            self._term = leading_term
            self._epoch += 1
            clock_ms = self._clock.start(now_ms)
            self._next_pass_ms = clock_ms + _PASS_INTERVAL_MS
            self._deadlines = LeaseDeadlines(
                lessor, clock_ms, self._extension_ms, checkpoints=self._makes_checkpoints
            )

    def leader_lost(self) -> None:
        """Fails all questions, because this member is not the leader."""
        self._fail(self._take_unconfirmed(), NotPrimaryLessor())
        if self._term:
            self._demote()

    def _demote(self) -> None:
        self._term = 0
        self._deadlines = LeaseDeadlines((), 0, 0)
        self._restarted.clear()
        self._expired.clear()
        self._revoking.clear()
        self._fail(self._take_waiting(), NotPrimaryLessor())

    # Applied entries --------------------------------------------------------------------------
    def changed(self, leases: Iterable[Lease], lessor: Lessor, now_ms: int) -> None:
        """Starts or stops tracking leases that were just granted (they are in `lessor`) or revoked."""
        self._epoch += 1
        clock_ms = self._clock.read(now_ms)
        for lease in leases:
            if lessor.find(lease.id) is lease:
                self.counters.granted_ttl_seconds.observe(lease.ttl_seconds)
                if self._term:
                    self._restarted.add(self._deadlines.granted(lease, clock_ms))
                    self._extra_expiries += _EXPIRIES_PER_GRANT
                    self._extra_revokes += _EXPIRIES_PER_GRANT
            else:
                self.counters.revoked += 1
                self._deadlines.revoked(lease)
                for question in self._until_revoked.pop(lease.id, ()):
                    self._entry_applied(question)

    def applied(self, request_id: int, error: EtcdError | None) -> None:
        """Handles an applied revocation or checkpoint that this leader has proposed.

        Retries a failed revocation at the next pass, and answers the renewals that waited for the entry.
        """
        expired = self._revoking.pop(request_id, None)
        if expired is not None:
            if error is None:
                self.counters.expired += 1
            elif not isinstance(error, LeaseNotFound):  # an alarm came before it in the log
                self._deadlines.try_again(expired, self._next_pass_ms)
        for question, timed in self._logged_renewals.pop(request_id, ()):
            if error is not None:
                self._fail([question], error)
                continue
            if timed.checkpoint_in_log < request_id:
                timed.checkpoint_in_log = 0
            self._entry_applied(question)

    # Time -------------------------------------------------------------------------------------
    def tick(self, now_ms: int) -> None:
        """Fails questions that have timed out; every half second, collects the expired leases."""
        if self._raft.leader == self._raft.member_id:
            self._expire(now_ms)
        if not self._term:
            return
        self._epoch += 1  # a TTL must not begin before its renewal is answered
        clock_ms = self._clock.tick(self._raft, now_ms)
        self._restart_ttls(clock_ms)
        if clock_ms >= self._next_pass_ms:
            self._next_pass_ms = clock_ms + _PASS_INTERVAL_MS
            capacity = _MAX_EXPIRIES_PER_PASS + self._extra_expiries - len(self._expired)
            self._extra_expiries = 0
            self._expired.extend(self._deadlines.take_ended(clock_ms, max(capacity, 0)))
            self._make_checkpoints(clock_ms)
        self.revoke_expired()

    def _restart_ttls(self, clock_ms: int) -> None:
        """Starts the TTL of recently granted or renewed leases at this tick. The member's time may not have
        advanced since the last tick, so their deadlines may be too early by up to one interval."""
        for timed in self._restarted:
            timed.begin(clock_ms)
        self._restarted.clear()

    def revoke_expired(self) -> None:
        """Proposes the revocation of expired leases, up to the limit of pending ones.

        The alarm CORRUPT would refuse them, so they stay in the queue until it ends.
        """
        extra, self._extra_revokes = self._extra_revokes, 0
        if not self._expired or self._machine.alarms.has(CORRUPT):
            return
        limit = max(len(self._revoking), _MAX_REVOKES_IN_FLIGHT) + extra
        if len(self._revoking) >= limit:
            return
        ending = revoked_ahead(self._raft.log)
        while self._expired and len(self._revoking) < limit:
            timed = self._expired.popleft()
            if timed.gone:
                continue
            request = LeaseRevokeRequest(ID=timed.lease.id).SerializeToString()
            if timed.lease.id not in ending and (number := self._append(RequestKind.LEASE_REVOKE, request)):
                self._revoking[number] = timed
            else:
                self._deadlines.try_again(timed, self._next_pass_ms)

    def _make_checkpoints(self, clock_ms: int) -> None:
        checkpoints = self._deadlines.take_checkpoints(clock_ms, _MAX_CHECKPOINTS_PER_PASS)
        ending = revoked_ahead(self._raft.log) if checkpoints else ()
        checkpoints = [(timed, seconds) for timed, seconds in checkpoints if timed.lease.id not in ending]
        request = _checkpoint_request((timed.lease.id, seconds) for timed, seconds in checkpoints)
        if checkpoints and (number := self._append(RequestKind.LEASE_CHECKPOINT, request)):
            for timed, _ in checkpoints:
                timed.checkpoint_in_log = number

    def _append(self, kind: int, request: bytes) -> int:
        return self._writes.append_own(self._raft, kind, request, self._term)

    # Waiting ----------------------------------------------------------------------------------
    def _entry_applied(self, question: LeaseQuestion) -> None:
        question.awaited_entries -= 1
        self._reply_if_complete(question)

    def _reply_if_complete(self, question: LeaseQuestion) -> None:
        if not question.awaited_entries and not question.is_over:
            question.is_over = True
            self._replies.resolve(question.future, question.answers)

    def _fail(self, questions: Iterable[LeaseQuestion], error: EtcdError) -> None:
        for question in questions:
            if not question.is_over:
                question.is_over = True
                self._replies.fail(question.future, error)

    def _expire(self, now_ms: int) -> None:
        self._fail(chain(*self._questions.take_expired(now_ms)), TimedOut())
        self._fail((renewal for renewal in self._waiting() if renewal.deadline_ms <= now_ms), TimedOut())
        for lease_id, questions in list(self._until_revoked.items()):
            self._until_revoked[lease_id] = [question for question in questions if not question.is_over]
            if not self._until_revoked[lease_id]:
                del self._until_revoked[lease_id]

    def take_all(self) -> list[InlineFuture[LeaseAnswers]]:
        """Removes all questions and returns their futures."""
        return [question.future for question in (*self._take_unconfirmed(), *self._take_waiting())]

    def _take_unconfirmed(self) -> list[LeaseQuestion]:
        asked, self._asked = self._asked, []
        return [*chain.from_iterable(self._questions.take_all()), *asked]

    def _take_waiting(self) -> list[LeaseQuestion]:
        waiting = self._waiting()
        self._until_revoked.clear()
        self._logged_renewals.clear()
        return waiting

    def _waiting(self) -> list[LeaseQuestion]:
        """Returns the questions that await log entries, without duplicates."""
        until_revoked = chain.from_iterable(self._until_revoked.values())
        logged = (renewal.question for renewal in chain.from_iterable(self._logged_renewals.values()))
        return [renewal for renewal in dict.fromkeys(chain(until_revoked, logged)) if not renewal.is_over]


def _times(timed: TimedLease | None, clock_ms: int) -> LeaseTimes | None:
    if timed is None:
        return None
    return LeaseTimes(timed.lease.ttl_seconds, timed.remaining_ms(clock_ms) // 1000)


def _checkpoint_request(checkpoints: Iterable[tuple[int, int]]) -> bytes:
    request = LeaseCheckpointRequest()
    for lease_id, seconds in checkpoints:
        request.checkpoints.add(ID=lease_id, remaining_TTL=seconds)
    return request.SerializeToString()


@dataclass(slots=True)
class LeaseCounters:
    """Counters since the member started. Renewals and expiries are counted only on the leader, as in etcd."""

    revoked: int = 0
    renewed: int = 0
    expired: int = 0
    granted_ttl_seconds: Histogram = field(default_factory=lambda: Histogram(_TTL_SECONDS))
