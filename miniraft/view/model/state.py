"""The state of a cluster as immutable values, which the renderers turn into text."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.local.partitions import link
from miniraft.local.state import ClusterError
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from miniraft.view.model.elections import Step


class Answer(NamedTuple):
    """A member's status (the response to Maintenance.Status)."""

    member_id: int
    leader_id: int
    term: int
    revision: int
    applied_index: int
    database_bytes: int
    errors: tuple[str, ...] = ()
    commit_index: int = 0
    learner: bool = False


class MemberView(NamedTuple):
    """One member: its process, and its status if it answers."""

    number: int
    name: str
    client_url: str
    pid: int | None
    state: str  # of its process: running, paused, stopped, killed, exited N; else running or unreachable
    answer: Answer | None  # its status, None if it did not answer the last request
    leader: str  # the name of the leader that it reports, or empty
    started_at: float = 0.0  # start of its process, in seconds since the epoch; 0: never
    asked_at: float = 0.0  # when its status was requested, likewise
    changed_at: float = 0.0  # when the state of its process began, likewise
    is_learner: bool = False
    is_listed: bool = True  # in the cluster's member list; a process may outlive its removal
    is_heard: bool = False  # the viewer has never reached it, but another member hears from it
    has_started: bool = True  # whether the member list has its client URLs, as it must before it serves
    refusal: str = ""  # if it runs but refuses the viewer: why, and what to do
    absence: str = ""  # of an unreachable one, if known: its connection is "closed", or only "silent"

    @property
    def is_voter(self) -> bool:
        """Whether it counts for the quorum."""
        return self.is_listed and not self.is_learner

    @property
    def is_alive(self) -> bool:
        """Whether the member responds to the viewer, even with a refusal, or another member hears from it."""
        return self.is_heard or bool(self.refusal) or (self.answer is not None and self.state == "running")

    @property
    def role(self) -> str:
        """The role to display: leader, follower or learner, or else a reason such as "no answer"."""
        if not self.is_listed:
            return "removed"
        if self.state != "running":
            return "heard" if self.is_heard else "-"
        if self.answer is None:
            return "no access" if self.refusal else "no answer"
        if not self.answer.leader_id:
            return "no leader"
        if self.is_learner:
            return "learner"
        return "leader" if self.answer.leader_id == self.answer.member_id else "follower"


# The texts of the events about whether the viewer reaches a member
FELL_SILENT = "does not answer"
ANSWERS_AGAIN = "answers again"


class ViewEvent(NamedTuple):
    """Something that happened, in a short sentence."""

    time: str  # ISO 8601 in UTC with microseconds, which sorts
    member: str
    text: str
    kind: str = "event"  # event, election, action, problem, write, membership, partition or restore
    step: Step | None = None  # the member's step in an election, if it is one


class Side(NamedTuple):
    """Members that links connect. The best connected one reaches `voters` living voters, of `total`."""

    members: tuple[str, ...]
    voters: int
    total: int
    needs: int

    def __str__(self) -> str:
        return f"{','.join(self.members)}: {self.voters} of {self.total}, needs {self.needs}"


class ClusterView(NamedTuple):
    """The state of the whole cluster."""

    directory: str  # with the members' data; empty if they are not the viewer's processes
    members: tuple[MemberView, ...]
    events: tuple[ViewEvent, ...] = ()  # oldest first
    page_url: str = ""  # the link to the web UI, with its secret; or empty
    links: tuple[tuple[str, str], ...] = ()  # those that are cut
    sides: tuple[Side, ...] = ()  # empty unless a link is cut
    mismatch: str = ""  # a warning of several lines, if the endpoints belong to different clusters
    had_quorum: bool = True  # since the viewer started
    alarms: tuple[str, ...] = ()  # NOSPACE or CORRUPT; each makes all members refuse puts

    def member(self, text: str) -> MemberView:
        """Finds a member by name, else by number. Raises ClusterError."""
        found = [member for member in self.members if member.name == text]
        found += [member for member in self.members if str(member.number) == text]
        if not found:
            names = ", ".join(member.name for member in self.members)
            advice = f"use one of {names}" if names else "no member has answered yet"
            raise ClusterError(f"there is no member {text!r}; {advice}")
        return found[0]

    @property
    def voters(self) -> int:
        """The number of members that count for the quorum."""
        return sum(member.is_voter for member in self.members)

    @property
    def quorum(self) -> int:
        """The number of voters that are a majority."""
        return majority(self.voters)

    @property
    def alive(self) -> int:
        """The number of voters that answer."""
        return sum(member.is_voter and member.is_alive for member in self.members)

    @property
    def reach(self) -> dict[str, int]:
        """For each living voter, how many it reaches, with itself. Members do not relay Raft's messages."""
        living = [member.name for member in self.members if member.is_voter and member.is_alive]
        return {name: sum(link(name, other) not in self.links for other in living) for name in living}

    @property
    def can_lose(self) -> int:
        """How many more voters may fail, whichever they are, and leave a quorum; negative if it is lost.

        It is 2 if three voters each reach two more than a quorum: one of them survives, and has its quorum.
        """
        quorum, counts = self.quorum, sorted(self.reach.values(), reverse=True)
        return max((min(failures, count - quorum) for failures, count in enumerate(counts)), default=-quorum)

    @property
    def is_out_of_reach(self) -> bool:
        """Whether the viewer reaches no member and runs none, so that the cluster may be in any state."""
        return all(member.state == "unreachable" for member in self.members)

    @property
    def leader(self) -> MemberView | None:
        """The member with the highest term that reports itself as leader. A deposed one may still do so."""
        claims = self._claims()
        return self.member(max(claims)[1]) if claims else None

    def _claims(self) -> list[tuple[int, str]]:
        """Returns each leader's term and name. An unreachable one counts if its followers name it."""
        heard = {member.name for member in self.members if member.is_heard}
        return [
            (member.answer.term, member.name if member.role == "leader" else member.leader)
            for member in self.members
            if member.answer and (member.role == "leader" or member.leader in heard)
        ]

    @property
    def refusing(self) -> list[MemberView]:
        """The members that refuse the viewer. Leader, member list and cuts may then be unknown."""
        return [member for member in self.members if member.is_listed and member.refusal]

    @property
    def term(self) -> int:
        """The term of `leader`, which may be behind that of others. Without a leader, the highest term."""
        if claims := self._claims():
            return max(claims)[0]
        return max((member.answer.term for member in self.members if member.answer), default=0)

    @property
    def revision(self) -> int:
        """The highest revision that any member has applied."""
        return max((member.answer.revision for member in self.members if member.answer), default=0)


def quorum_words(view: ClusterView) -> str:
    """Describes how many voters are alive, and how many more may fail or why puts do."""
    if view.refusing:
        lose = f"no access to {len(view.refusing)}"
    elif view.can_lose >= 0 and view.alarms:
        lose = alarm_words(view.alarms)
    elif view.can_lose >= 0:
        lose = f"can lose {view.can_lose}"
    elif view.leader and view.leader.is_heard:  # it would step down without a majority
        lose = "the others cannot be reached from here"
    elif not view.had_quorum and all(member.state == "running" for member in view.members):
        lose = "starting"
    else:
        lose = "quorum lost: no puts or linearizable gets"
    return f"alive {view.alive}/{view.voters}, quorum {view.quorum}, {lose}"


def alarm_words(alarms: tuple[str, ...]) -> str:
    """Names the active alarms and their effect."""
    return f"{' and '.join(alarms)} alarm: no puts" if alarms else "no alarm is active any more"


def refusal_words(view: ClusterView) -> str:
    """Says which members refuse the viewer, why, and what to do; empty if none does."""
    if not (refusing := view.refusing):
        return ""
    return f"the viewer is refused by {', '.join(member.name for member in refusing)}: {refusing[0].refusal}"


def partition_words(view: ClusterView) -> str:
    """Describes the partition: each side with its count of voters, or else the cut links; empty if none."""
    if len(view.sides) > 1:
        return "split: " + " | ".join(map(str, view.sides))
    if not view.links:
        return ""
    return "cut: " + ", ".join(f"{one}-{other}" for one, other in view.links)
