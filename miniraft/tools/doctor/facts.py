"""What an examination has seen of a cluster: the input of every check."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.advice import Advice, Shell
from miniraft.common.deployment import Deployment
from miniraft.common.loss import Loss, Probed
from miniraft.tools.doctor.report import Command, Unchecked

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.cli.splits import Standpoint
    from miniraft.client import messages as pb
    from miniraft.client.inspection import Certificate
    from miniraft.client.transport.diagnosis import Cause
    from miniraft.tools.doctor.metrics import Metrics

LEASES_EXPIRED = "etcd_debugging_server_lease_expired_total"
OPENED_PEER_URL = "http://miniraft-open.invalid:2380"  # of the one member that `miniraft open` lists


class Look(NamedTuple):
    """A member's status and metrics at one moment."""

    status: pb.StatusResponse
    metrics: Metrics


class Hash(NamedTuple):
    """The hash of a member's keys. Those with the same two revisions must be equal."""

    revision: int
    compact_revision: int
    value: int


@dataclass
class Answering:
    """A member that answers. It is read twice, to tell a momentary state from a lasting one."""

    url: str
    name: str
    first: Look
    last: Look
    hash: Hash | None = None
    gateway_error: str = ""  # what its JSON gateway answers, if it fails

    @property
    def id(self) -> int:
        """The member's id."""
        return self.status.header.member_id

    @property
    def status(self) -> pb.StatusResponse:
        """The latest status."""
        return self.last.status

    @property
    def metrics(self) -> Metrics:
        """The latest metrics."""
        return self.last.metrics

    @property
    def is_miniraft(self) -> bool:
        """Whether it is known to be miniraft. Only the metrics tell."""
        return bool(self.metrics.label("miniraft_version", "version"))

    @property
    def answered_twice(self) -> bool:
        """Whether the member also answered the second time that its status was requested."""
        return self.status is not self.first.status

    def reaches(self, peer_id: int) -> bool:
        """Whether its metrics show a connection to a peer."""
        return bool(self.metrics.value("etcd_network_active_peers", Remote=f"{peer_id:x}"))

    def increase(self, metric: str, **labels: str) -> int:
        """Returns how much a counter has grown between doctor's two readings of /metrics.

        It is 0 if either lacks the counter.
        """
        before, now = (look.metrics.value(metric, **labels) for look in (self.first, self.last))
        return 0 if before is None or now is None else max(int(now - before), 0)

    @property
    def quota_bytes(self) -> int:
        """The quota; 0 if it is unknown or off. Before 3.6, only the metrics have it."""
        return max(
            self.status.dbSizeQuota or int(self.metrics.value("etcd_server_quota_backend_bytes") or 0), 0
        )


class Failure(NamedTuple):
    """Why an address gave no status."""

    url: str
    cause: Cause
    metrics: Metrics  # a member without a leader lets no user log in, but still shows these
    member_id: int = 0  # 0: a given endpoint that the member list does not have
    other_cluster_id: int = 0  # if a member of another cluster answers there

    @property
    def is_silent(self) -> bool:
        """Whether the address takes connections, and then says nothing."""
        return self.cause.is_silent


class MemberState(Enum):
    """Whether a member of the list runs, as far as doctor can see."""

    ANSWERING = auto()
    # It runs, but serves no clients yet, as after a restart without quorum. It may have no data, or the
    # newest of all: so advice neither starts it nor offers it for --lost.
    WAITING = auto()
    # Its client port is open, but neither that nor its peer URL answers, as for a paused process.
    SILENT = auto()
    # Another member is connected to it, but this machine gets no status from it.
    HIDDEN = auto()
    DOWN = auto()


def has_never_joined(member: pb.Member) -> bool:
    """Whether a member of a restored or new cluster is listed without the client URLs that joining adds.

    A member that was added later has no name until then either, and checks of its own.
    """
    return bool(member.name) and not member.clientURLs


class Seen(NamedTuple):
    """A certificate, and where it was found."""

    role: str  # server, peer, client or authority
    place: str  # a URL or a file
    certificate: Certificate
    member_name: str = ""
    host: str = ""  # that it must cover, if any


class LeaseSample(NamedTuple):
    """How many leases there are, and the time to live of some. That of an expired one is negative."""

    total: int
    ttls_seconds: list[int]


@dataclass
class Facts:
    """Everything that doctor has read from a cluster."""

    now_unix_seconds: float = 0.0
    sample_seconds: float = 0.0  # between the two readings of each member
    clusters: dict[int, list[str]] = field(default_factory=dict)  # given URLs by id; the first is examined
    members: list[pb.Member] = field(default_factory=list)
    sides: list[list[Standpoint]] = field(default_factory=list)  # several: the cluster has split
    lost: str = ""  # the value of --lost
    loss: Loss = field(default_factory=Loss)  # what that permits
    container: Deployment | None = None  # the one in which doctor runs
    must_compare_data: bool = False  # the user has given --hashes
    peer_answers: dict[int, str] = field(default_factory=dict)  # by member ID; asked only in case of doubt
    probed: dict[int, Probed] = field(default_factory=dict)  # the peer URLs by member ID; only for --lost
    answering: list[Answering] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)
    certificates: list[Seen] = field(default_factory=list)
    closed_peer_urls: list[str] = field(default_factory=list)  # tried only while a new member is missing
    leases: LeaseSample | None = None  # taken only while many expire
    unchecked: list[Unchecked] = field(default_factory=list)
    write: Callable[[Command], str] = str  # makes the line that the user copies

    @property
    def is_backup(self) -> bool:
        """Whether `miniraft open` serves this from files."""
        return any(OPENED_PEER_URL in member.peerURLs for member in self.members)

    @property
    def is_miniraft(self) -> bool:
        """Whether all members that answer are miniraft. Otherwise the advice is that for etcd."""
        return bool(self.answering) and all(member.is_miniraft for member in self.answering)

    @property
    def deployment(self) -> Deployment:
        """The members' deployment; BY_HAND also if it is unknown, because etcd's steps work everywhere.

        The members' metrics count for more than the container: --endpoints may name any cluster.
        """
        with_metrics = [member for member in self.answering if member.metrics]
        flags = [member.metrics.value("miniraft_self_heal") for member in with_metrics]
        if 0 in flags or not all(member.is_miniraft for member in with_metrics):
            return Deployment.BY_HAND
        return self.container or (Deployment.OTHER if flags and all(flags) else Deployment.BY_HAND)

    @property
    def is_self_healing(self) -> bool:
        """Whether the members remove and add each other."""
        return self.deployment is not Deployment.BY_HAND

    @property
    def is_in_containers(self) -> bool:
        """Whether the chart or the Compose file runs the members, so that the user does not."""
        return self.deployment in (Deployment.COMPOSE, Deployment.STATEFULSET)

    @property
    def voters(self) -> list[pb.Member]:
        """The members that count for a majority."""
        return [member for member in self.members if not member.isLearner]

    @property
    def leader_id(self) -> int:
        """The leader of the latest term in which a member follows one, or 0."""
        led = [member.status for member in self.answering if member.status.leader]
        return max(led, key=lambda status: status.raftTerm).leader if led else 0

    @property
    def first_commit_index(self) -> int:
        """The highest commit index that any member reported at the first reading."""
        return max((member.first.status.raftIndex for member in self.answering), default=0)

    def is_behind(self, member: Answering) -> bool:
        """Whether a member has no leader, or has not applied what was committed when doctor began."""
        return not member.status.leader or member.status.raftAppliedIndex < self.first_commit_index

    def find(self, member_id: int) -> Answering | None:
        """Returns the member with this id if it answers, or else None."""
        return next((member for member in self.answering if member.id == member_id), None)

    def name_of(self, member_id: int) -> str:
        """Returns a member's name, or else its id."""
        names = (member.name for member in self.members if member_id == member.ID)
        return next(names, "") or f"{member_id:x}"

    def is_connected(self, member_id: int) -> bool:
        """Whether a member that works with the leader reports a connection to this one."""
        return any(member.reaches(member_id) for member in self.answering if member.status.leader)

    def state_of(self, member: pb.Member) -> MemberState:
        """Returns whether a member runs. Silence outweighs its connections, which a hung process keeps."""
        if self.find(member.ID):
            return MemberState.ANSWERING
        if any(failure.is_silent for failure in self.failures if failure.member_id == member.ID):
            return MemberState.WAITING if self.peer_answers.get(member.ID) else MemberState.SILENT
        if any(peer.reaches(member.ID) for peer in self.answering):
            return MemberState.HIDDEN
        is_waiting = has_never_joined(member) and self.peer_answers.get(member.ID)
        return MemberState.WAITING if is_waiting else MemberState.DOWN

    def has_started(self, member: pb.Member) -> bool:
        """Whether a member has run. During an upgrade to etcd 3.6, a serving one can lack its name."""
        return bool(member.name or self.find(member.ID) or self.is_connected(member.ID))

    def uptime_seconds(self, member: Answering) -> float | None:
        """Returns how long a member's process has been running; None if its metrics do not say."""
        started = member.metrics.value("process_start_time_seconds")
        return None if started is None else max(self.now_unix_seconds - started, 1.0)

    def working_urls(self, without: int = 0) -> tuple[str, ...]:
        """Returns the URLs of the voters that take requests, the leader last.

        `without` is the id of a member to leave out.
        """
        working = [
            member for member in self.answering if member.status.leader and not member.status.isLearner
        ]
        return tuple(
            member.url
            for member in sorted(working, key=lambda voter: voter.id == self.leader_id)
            if member.id != without
        )

    def command(self, *words: str, without: int = 0) -> tuple[Command, ...]:
        """Returns a tuple of one command, addressed to the working voters other than the member `without`.

        The tuple is empty if there is no such voter, because the command would fail.
        """
        urls = self.working_urls(without)
        return (Command(words, urls),) if urls else ()

    def line(self, *words: str, without: int = 0) -> str:
        """Returns the shell line of a command. `without` is the id of a member that it must not go to."""
        urls = self.working_urls(without) or tuple(member.url for member in self.answering)
        return self.write(Command(words, urls))

    def quoted(self, *words: str, without: int = 0) -> str:
        """Returns a command for use in a sentence of advice. Join them with `+`, so that it stays a command.

        That is for commands that must wait for an earlier step, or that have a placeholder.
        """
        return Advice(Shell(self.line(*words, without=without)))
