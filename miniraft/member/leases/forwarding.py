"""Takes renewals and questions about leases to the leader, which alone keeps their time."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Unpack

from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.errors import (
    EtcdError,
    LeaderReplaced,
    NoLeader,
    NotPrimaryLessor,
    ServerStopped,
    TimedOut,
    error_from,
)
from miniraft.member.host import ASK_LEASES, PeerUnreachableError
from miniraft.member.leases.deadlines import LeaseTimes
from miniraft.member.leases.primary_lessor import AWAITS_ENTRY
from miniraft.member.leases.questions import MAX_LATE_CALLS, SharedQuestions
from miniraft.pb import peer_pb2
from miniraft.storage.steps import STEP_KEYS

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from miniraft.member.host import Host
    from miniraft.member.leases.primary_lessor import LeaseAnswers, LeaseFlags
    from miniraft.member.member import Member

_PEER_TIMEOUT_MS = 5000
_LEADER_RETRY_MS = 50  # as in etcd


class _RevocationPendingError(Exception):
    """The leader has said that a lease has expired, but not yet that it is revoked."""


class LeaseForwarder:
    """Answers requests about leases on the leader, and passes them on to it on any other member."""

    def __init__(self, member: Member, host: Host) -> None:
        self._member = member
        self._host = host
        # Maps each unanswered call about leases to the leader that it was sent to.
        self._lease_calls: dict[InlineFuture[bytes], int] = {}
        self._renewals = SharedQuestions(partial(self._ask_leader, renew=True, skip_expired=True))
        self._late_renewals = SharedQuestions(partial(self._ask_leader, renew=True), MAX_LATE_CALLS)
        self._times = SharedQuestions(partial(self._ask_leader, renew=False))
        # The lease ids whose remaining time the leader has yet to be asked for, with the waiting futures.
        self._requested_times: list[tuple[int, InlineFuture[LeaseTimes | None]]] = []

    @property
    def _leads(self) -> bool:
        return self._member.raft.leader == self._member.member_id

    def tick(self) -> None:
        """Fails the calls to a member that is no longer the leader."""
        for call, asked in [*self._lease_calls.items()]:
            if asked != self._member.raft.leader:  # one that has lost power closes no connection
                call.fail(LeaderReplaced())

    def renew_leases(self, lease_ids: Sequence[int]) -> Awaitable[LeaseAnswers]:
        """Renews leases through the leader; returns None for each one that does not exist.

        If a lease has expired, waits until it is revoked. Raises NoLeader, TimedOut, ServerStopped.
        """
        return self._ask_until_answered(lease_ids, renew=True)

    async def renew_leases_at_once(
        self, lease_ids: Sequence[int], prepare: Callable[[LeaseAnswers], object] = lambda _answers: None
    ) -> LeaseAnswers:
        """Renews leases through the leader; the answer is AWAITS_ENTRY for one that needs a log entry.

        Does not retry: raises EtcdError or PeerUnreachableError where `renew_leases` would try again.
        The leader does its work while it waits for a majority, and passes the likely answers to `prepare`.
        """
        if not self._leads:
            return await self._ask_leader(lease_ids, renew=True, at_once=True)
        requests = self._member.requests
        confirmed = self._ask_here((), renew=False)
        await self._host.sleep(0)  # the heartbeats leave first
        draft = requests.lessor.draft(lease_ids, requests.now_ms)
        prepare(draft.answers)
        await confirmed
        return requests.lessor.settle(draft, requests.now_ms)

    def extend_leases(self, lease_ids: Sequence[int]) -> None:
        """Asks the leader, if there is one, to restart the TTL of leases. The request may get lost."""
        if self._leads:
            self._member.requests.lessor.extend(lease_ids, self._host.now_ms())
        elif leader := self._member.raft.leader:
            question = peer_pb2.LeaseQuestion(lease_ids=lease_ids, only_extend=True)
            self._host.call_peer(leader, ASK_LEASES, question.SerializeToString(), _PEER_TIMEOUT_MS)

    async def lease_time_to_live(self, lease_id: int) -> LeaseTimes | None:
        """Returns a lease's remaining time from the leader, None if it does not exist.

        Raises NoLeader, TimedOut, ServerStopped. Requests that arrive together share one question.
        """
        future: InlineFuture[LeaseTimes | None] = InlineFuture()
        self._requested_times.append((lease_id, future))
        if len(self._requested_times) == 1:
            self._host.call_later(0, self._ask_for_times)
        return await future

    def _ask_for_times(self) -> None:
        requested, self._requested_times = self._requested_times, []
        for first in range(0, len(requested), STEP_KEYS):
            lease_ids, futures = zip(*requested[first : first + STEP_KEYS], strict=True)
            InlineTask(self._ask_until_answered(lease_ids, renew=False), partial(_answer_each, futures))

    async def _ask_until_answered(self, lease_ids: Sequence[int], *, renew: bool) -> LeaseAnswers:
        forward = self._forward_renewals if renew else self._times.ask
        deadline_ms = self._host.now_ms() + self._member.requests.timeout_ms
        while True:
            has_leader = self._member.raft.leader != 0
            try:
                return await (self._ask_here(lease_ids, renew=renew) if self._leads else forward(lease_ids))
            except PeerUnreachableError as error:
                failure = str(error)
            except (NotPrimaryLessor, LeaderReplaced, _RevocationPendingError):
                failure = ""
            if self._host.now_ms() >= deadline_ms:
                if failure:
                    text = f"requests about leases time out, because the leader cannot be asked: {failure}"
                    self._member.stalls.note("lease-requests-fail", text)
                raise TimedOut if has_leader else NoLeader
            await self._host.sleep(_LEADER_RETRY_MS)

    async def _forward_renewals(self, lease_ids: Sequence[int]) -> LeaseAnswers:
        """Has the leader renew leases. Waits for the revocation of expired ones in calls of their own."""
        answers = await self._renewals.ask(lease_ids)
        if AWAITS_ENTRY not in answers:
            return answers
        try:
            return await self._late_renewals.ask(lease_ids)
        except PeerUnreachableError as error:
            # Silence says nothing about the leader here: under the alarm CORRUPT, it revokes no lease.
            raise _RevocationPendingError from error

    async def _ask_leader(self, lease_ids: Sequence[int], **what: Unpack[LeaseFlags]) -> LeaseAnswers:
        """Asks the leader once to renew leases or for their TTLs; returns an answer for each lease."""
        leader = self._member.raft.leader
        if leader == self._member.member_id:
            return await self._ask_here(lease_ids, **what)
        if not leader:
            raise NotPrimaryLessor
        question = peer_pb2.LeaseQuestion(lease_ids=lease_ids, **what).SerializeToString()
        call = self._host.call_peer(leader, ASK_LEASES, question, _PEER_TIMEOUT_MS)
        self._lease_calls[call] = leader
        try:
            answer = peer_pb2.LeaseAnswer.FromString(await call)
        finally:
            del self._lease_calls[call]
        if answer.error_code:
            raise error_from(answer.error_code, answer.error)
        return [_read_times(lease) for lease in answer.leases]

    def _ask_here(self, lease_ids: Sequence[int], **what: Unpack[LeaseFlags]) -> InlineFuture[LeaseAnswers]:
        future: InlineFuture[LeaseAnswers] = InlineFuture()
        self._member.requests.ask_about_leases(future, lease_ids, self._host.now_ms(), **what)
        self._host.wake()
        return future

    async def answer_peer(self, encoded: bytes) -> bytes:
        """Answers a peer's LeaseQuestion. It is not forwarded: a follower answers NotPrimaryLessor."""
        question = peer_pb2.LeaseQuestion.FromString(encoded)
        if question.only_extend:
            self._member.requests.lessor.extend(question.lease_ids, self._host.now_ms())
            return b""
        what: LeaseFlags = {
            "renew": question.renew,
            "at_once": question.at_once,
            "skip_expired": question.skip_expired,
        }
        try:
            leases = map(_write_times, await self._ask_here(question.lease_ids, **what))
            answer = peer_pb2.LeaseAnswer(leases=leases)
        except EtcdError as error:
            if isinstance(error, ServerStopped):
                error = NotPrimaryLessor()  # this member is stopping; the peer should ask the next leader
            answer = peer_pb2.LeaseAnswer(error_code=int(error.code), error=error.message)
        return answer.SerializeToString()


def _answer_each(
    futures: Sequence[InlineFuture[LeaseTimes | None]], answers: LeaseAnswers, error: BaseException | None
) -> None:
    for position, future in enumerate(futures):
        if error is None:
            future.resolve(answers[position])
        else:
            future.fail(error)


def _write_times(times: LeaseTimes | None) -> peer_pb2.LeaseTimes:
    if times is None:
        return peer_pb2.LeaseTimes()
    granted, remaining = times
    return peer_pb2.LeaseTimes(
        granted_ttl=granted, remaining_ttl=remaining, awaits_entry=times is AWAITS_ENTRY
    )


def _read_times(times: peer_pb2.LeaseTimes) -> LeaseTimes | None:
    if times.awaits_entry:
        return AWAITS_ENTRY
    return LeaseTimes(times.granted_ttl, times.remaining_ttl) if times.granted_ttl else None
