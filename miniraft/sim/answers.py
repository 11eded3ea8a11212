"""What the clients were promised: every answer is the one that the committed log means.

By its applied index a server tells which state it answers from, and the model knows that state: so each
answer can be compared whole, with its header, values, counts, order and errors. What makes them strictly
serializable is the order of the log against that of the clients' clocks: whoever asks after somebody was
told of an entry must not be answered from before it, and what a write did stands after it. Every request
in the log answers one client at most, and what failed for certain did nothing.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from miniraft.api.operations import COMMANDS
from miniraft.errors import (
    DeadlineExceeded,
    EtcdError,
    InvalidAuthToken,
    LeaderReplaced,
    LearnerUnsupported,
    NoLeader,
    NoSpace,
    ServerStopped,
    TimedOut,
    TimedOutConnectionLost,
    TimedOutLeaderFailure,
    TooManyRequests,
)
from miniraft.member.bootstrap import FIRST_INDEX
from miniraft.member.commands import RequestKind
from miniraft.pb import rpc_pb2 as rpc
from miniraft.sim.model import identity
from miniraft.sim.users import Who
from miniraft.sim.world import Violation

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from miniraft.sim.membership import MembershipModel
    from miniraft.sim.model import Model, Outcome
    from miniraft.sim.server import SimServer
    from miniraft.sim.world import World

_TIMEOUTS = (TimedOut, TimedOutConnectionLost, TimedOutLeaderFailure)
# Who is told one of these does not know what has become of the request, or will.
UNCERTAIN = [error.message for error in (LeaderReplaced, NoLeader, ServerStopped, *_TIMEOUTS)]
_WITHOUT_EFFECT = [error.message for error in (DeadlineExceeded, TooManyRequests)]
_KINDS = {command.request: int(command.kind) for command in COMMANDS}


@dataclass(slots=True, eq=False)
class Question:
    """What one client asked one server for, once."""

    number: int
    request: Any
    data: bytes  # the request, serialized
    server: SimServer
    user: str  # whose token came with it; empty: none
    refusal: str  # what such a request is always told; empty: it makes sense
    floor: int  # the newest entry of which anybody had been told when it began
    told: dict[str, int]  # by this incarnation of the server, ever
    server_floor: tuple[int, int]  # term and revision that it had told when the question began

    def __str__(self) -> str:
        name = type(self.request).__name__.removesuffix("Request")
        key = getattr(self.request, "key", b"").decode()
        return f"question {self.number} ({name} {key} at {self.server.name})"


class AnswerChecker:
    """Judges all answers of a run."""

    def __init__(self, world: World, model: Model, membership: MembershipModel) -> None:
        self.told_index = FIRST_INDEX  # the newest entry of which anybody was told
        self.counts: Counter[str] = Counter()  # of answers, by request and how it ended
        self._world = world
        self._model = model
        self._membership = membership
        self._number = 0  # of questions
        self._asked: Counter[bytes] = Counter()  # serialized requests
        self._claimed: set[int] = set()  # entries whose outcome somebody was told
        self._failed: list[tuple[Question, str]] = []  # certainly without effect
        self._told: dict[tuple[str, int], dict[str, int]] = {}  # by server and incarnation

    @property
    def told_revision(self) -> int:
        """The newest revision of which anybody can know."""
        return self._model.state(self.told_index).revision

    def asked(self, request: Message, server: SimServer, user: str = "", refusal: str = "") -> Question:
        """A client asks for something."""
        data = request.SerializeToString()
        self._asked[data] += 1
        self._number += 1
        told = self._told.setdefault((server.name, server.incarnation), {"term": 0, "revision": 0})
        floor = (told["term"], told["revision"])
        return Question(self._number, request, data, server, user, refusal, self.told_index, told, floor)

    def answered(self, question: Question, response: Any, error: EtcdError | None, index: int) -> None:
        """A server that had applied everything up to `index` answered, with a response or an error."""
        told = "" if error is None else error.message
        self.counts[f"{type(question.request).__name__} {'failed' if told else 'done'}"] += 1
        self._world.trace.tell("client", f"{question}: {told or f'done at entry {index}'}")
        if told.startswith("unexpected error"):
            raise Violation(f"{question} meets an {told}")
        if told in _WITHOUT_EFFECT:
            self._failed.append((question, told))
        elif error is None or not self._may_fail(question, told, index):
            if response is not None and response.HasField("header"):
                self._check_header(question, response.header)
            if _is_read(question.request):
                self._check_read(question, response, told, index)
            elif type(question.request) in _KINDS:
                self._check_write(question, response, told, index)

    def check_end(self) -> None:
        """Nothing that failed for certain has taken effect after all."""
        for question, told in self._failed:
            if self._asked[question.data] == 1:  # or another one, which may have succeeded, looks the same
                for outcome in self._model.outcomes(_KINDS.get(type(question.request), 0), question.data):
                    if not outcome.error:
                        raise Violation(f"{question} failed: {told}, yet it took effect at {outcome.index}")

    # Parts ------------------------------------------------------------------------------------
    def _may_fail(self, question: Question, told: str, index: int) -> bool:
        """Whether the asked member may say so by itself, whatever is in the log."""
        state = self._model.state(index)
        if told in UNCERTAIN or told == question.refusal:
            return True
        if told == NoSpace.message and self._world.options.quota_bytes:
            return True  # the write may stand: the others may have had room for it
        if told == InvalidAuthToken.message:
            return bool(question.user)  # tokens live in memory: a member that starts anew knows none
        if told == LearnerUnsupported.message:
            return question.server.member_id in self._membership.at(index).config.learners
        try:
            if not hasattr(question.request, "key"):
                state.users.check_root(self._who(question, index))
        except EtcdError as refusal:
            return refusal.message == told
        return False

    def _who(self, question: Question, index: int) -> Who:
        return Who(question.user, self._model.state(index).users.revision) if question.user else Who()

    def _check_header(self, question: Question, header: rpc.ResponseHeader) -> None:
        """It names the server, and neither term nor revision goes back. Then only the revision is kept."""
        if header.member_id != question.server.member_id:
            raise Violation(
                f"{question} is answered in the name of {self._world.names.get(header.member_id)}"
            )
        term, revision = question.server_floor
        if header.raft_term < term or (header.revision and header.revision < revision):
            raise Violation(
                f"{question} is answered in term {header.raft_term} at revision {header.revision}; the same"
                f" server had told of term {term} and revision {revision} when it began"
            )
        question.told["term"] = max(question.told["term"], header.raft_term)
        question.told["revision"] = max(question.told["revision"], header.revision)
        for field in ("cluster_id", "member_id", "raft_term"):
            header.ClearField(field)

    def _check_read(self, question: Question, response: Any, told: str, index: int) -> None:
        while response is not None and response.header.revision < self._model.state(index).revision:
            index -= 1  # a read in steps shows the keyspace as it was when it began
        if index < question.floor and not _may_be_stale(question.request):
            raise Violation(
                f"{question} is answered from entry {index}, but {question.floor} had been told when it began"
            )
        wanted: Any = None
        refusal = ""
        try:
            if not isinstance(question.request, rpc.AlarmRequest):
                users = self._model.state(index).users
                users.check_request(self._who(question, index), question.request)
            wanted = self._model.read(question.request, index)
        except EtcdError as error:
            refusal = error.message
        if told != refusal or response != wanted:
            raise Violation(
                f"{question} reads {told or response} at entry {index}, where there is {refusal or wanted}"
            )
        self.told_index = max(self.told_index, index)

    def _check_write(self, question: Question, response: Any, told: str, index: int) -> None:
        kind = _KINDS[type(question.request)]
        name = identity(kind, question.request, question.data)
        if kind == RequestKind.LEASE_GRANT and not name:
            name = response.ID  # of the member's choice
        outcomes = self._model.outcomes(kind, name)
        newest = self._model.state(index).revision
        for outcome in outcomes:
            is_free = outcome.index > question.floor and outcome.index not in self._claimed
            if is_free and outcome.error == told and (told or _fits(response, outcome, newest)):
                self._claimed.add(outcome.index)
                self.told_index = max(self.told_index, outcome.index)
                return
        raise Violation(
            f"{question} was answered at entry {index} {told or response}, which is none of {list(outcomes)}"
            f" after entry {question.floor}, of which somebody had been told when it began"
        )


def _is_read(request: Any) -> bool:
    """Whether a request for keys or alarms needs no entry in the log."""
    if isinstance(request, rpc.TxnRequest):
        return all(one.HasField("request_range") for one in (*request.success, *request.failure))
    if isinstance(request, rpc.AlarmRequest):
        return request.action == rpc.AlarmRequest.GET
    return isinstance(request, rpc.RangeRequest)


def _may_be_stale(request: Any) -> bool:
    """Whether a read may be answered from any state."""
    if isinstance(request, rpc.TxnRequest):
        return all(one.request_range.serializable for one in (*request.success, *request.failure))
    return isinstance(request, rpc.RangeRequest) and request.serializable


def _fits(response: Any, outcome: Outcome, newest: int) -> bool:
    """Whether a response tells of this outcome."""
    wanted: Any = outcome.response
    if wanted is not None and wanted.HasField("header"):
        return bool(response == wanted)
    complete = type(response)(header=response.header)
    if wanted is not None:
        complete.MergeFrom(wanted)
    # It tells what is current, which may be a later revision.
    return outcome.revision <= response.header.revision <= newest and bool(response == complete)
