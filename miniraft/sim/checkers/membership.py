"""A model of the membership after each committed entry, and the checker that compares members with it.

The model reads only the committed log, and refuses changes by etcd's rules. A change takes effect on a
member when that member applies it, so a membership belongs to an index, not to a time. The guarantees:

- members with the same applied index have the same membership, in Raft and in the member list;
- a member that has applied a change still knows after a crash that it is committed, because removed members
  may be gone permanently;
- a leader is a voter in its own configuration: a removed leader steps down;
- a member stops soon after it learns of its removal, and never for another reason;
- --strict-reconfig-check accepts no change that by itself loses the quorum, as far as the member that
  received the request can know;
- a learner whose log lags far behind the leader's is not promoted.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.start.bootstrap import FIRST_INDEX
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft.entry import EntryKind
from miniraft.raft.state import ConfigState
from miniraft.sim.world import Observer, Violation

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Container, Mapping, Sequence

    from miniraft.member.effects import Effects
    from miniraft.member.member import Member
    from miniraft.member.start.bootstrap import FirstState
    from miniraft.raft.entry import Entry
    from miniraft.sim.checkers.raft_checker import RaftChecker
    from miniraft.sim.cluster.server import SimServer

_ADDITIONS = (ConfigChange.ADD_VOTER, ConfigChange.ADD_LEARNER)
_MAX_GRACE_PERIOD_TICKS = 60
_READY_SHARE = 0.9  # share of the leader's log that a learner needs for promotion


class ListedMember(NamedTuple):
    """An item of the member list."""

    urls: tuple[str, ...]
    is_learner: bool


class Removal(NamedTuple):
    """The index of the entry that removed a member, and the member's last peer URLs."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    urls: tuple[str, ...]


class Membership(NamedTuple):
    """All members at one point of the log."""

    members: Mapping[int, ListedMember]
    config: ConfigState

    @property
    def voters(self) -> tuple[int, ...]:
        """The ids of the voters."""
        return self.config.voters


_EMPTY = Membership({}, ConfigState((), ()))  # of a member that has applied nothing yet


class MembershipModel:
    """The history of the membership, by index."""

    def __init__(self, first: FirstState) -> None:
        listed = {member.id: ListedMember(member.peer_urls, member.is_learner) for member in first.members}
        self.removed: dict[int, Removal] = {}
        self.accepted: set[tuple[int, int]] = set()  # kind, member id
        self.on_added: Callable[[int, str], None] | None = None  # called with id and URL of a new member
        self._indexes = [FIRST_INDEX]
        self._memberships = [_membership(listed)]

    def follow(self, entry: Entry) -> None:
        """Applies the next committed entry to the model, if it is a membership change that etcd accepts."""
        if entry.kind != EntryKind.CONFIG_CHANGE:
            return
        change = ConfigChange.FromString(entry.data)
        members = dict(self.newest.members)
        if self._is_refused(change, members):
            return
        self.accepted.add((change.kind, change.member_id))
        before = members.pop(change.member_id, None)
        if change.kind == ConfigChange.REMOVE:
            self.removed[change.member_id] = Removal(entry.index, before.urls if before else ())
        elif before is None:
            urls = tuple(change.peer_urls)
            members[change.member_id] = ListedMember(urls, change.kind == ConfigChange.ADD_LEARNER)
        elif change.kind == ConfigChange.UPDATE:
            members[change.member_id] = ListedMember(tuple(change.peer_urls), before.is_learner)
        else:
            members[change.member_id] = ListedMember(before.urls, False)
        self._indexes.append(entry.index)
        self._memberships.append(_membership(members))
        if before is None and self.on_added is not None:
            self.on_added(change.member_id, change.peer_urls[0])

    @property
    def change_count(self) -> int:
        """The number of membership changes in the committed log."""
        return len(self._indexes) - 1

    @property
    def newest_index(self) -> int:
        """The index of the last change."""
        return self._indexes[-1]

    @property
    def newest(self) -> Membership:
        """The membership at the end of the committed log."""
        return self._memberships[-1]

    def at(self, index: int) -> Membership:
        """Returns the membership of a member whose applied index is `index`."""
        position = bisect_right(self._indexes, index)
        return self._memberships[position - 1] if position else _EMPTY

    def last_change(self, index: int) -> int:
        """Returns the index of the last change up to `index`, 0 if there is none."""
        position = bisect_right(self._indexes, index)
        return self._indexes[position - 1] if position else 0

    def index_of(self, members: Mapping[int, ListedMember]) -> int:
        """Returns the index of the first entry after which the member list equalled `members`."""
        return self._indexes[[membership.members for membership in self._memberships].index(members)]

    def between(self, first: int, last: int) -> Sequence[Membership]:
        """Returns the memberships in effect while the applied index went from `first` to `last`."""
        begin, end = bisect_right(self._indexes, first), bisect_right(self._indexes, last)
        return [self.at(first), *self._memberships[begin:end]]

    def _is_refused(self, change: ConfigChange, members: Mapping[int, ListedMember]) -> bool:
        member = members.get(change.member_id)
        others = [listed for member_id, listed in members.items() if member_id != change.member_id]
        taken = {url for listed in others for url in listed.urls}
        if change.member_id in self.removed:
            return True
        if change.kind in _ADDITIONS:
            learners = sum(listed.is_learner for listed in others)
            is_full = change.kind == ConfigChange.ADD_LEARNER and learners >= change.max_learners
            return member is not None or is_full or not taken.isdisjoint(change.peer_urls)
        if member is None:
            return True
        if change.kind == ConfigChange.PROMOTE:
            return not member.is_learner
        if change.kind == ConfigChange.UPDATE:
            return not taken.isdisjoint(change.peer_urls)
        return not member.is_learner and all(listed.is_learner for listed in others)  # the last voter stays


def _membership(members: Mapping[int, ListedMember]) -> Membership:
    voters = sorted(member_id for member_id, listed in members.items() if not listed.is_learner)
    learners = sorted(member_id for member_id, listed in members.items() if listed.is_learner)
    return Membership(members, ConfigState(tuple(voters), tuple(learners)))


def is_majority(member_ids: Container[int], voters: Collection[int]) -> bool:
    """Whether `member_ids` includes more than half of the voters."""
    return sum(voter in member_ids for voter in voters) > len(voters) // 2


class MembershipChecker(Observer):
    """Checks the membership on all servers of a run."""

    def __init__(self, model: MembershipModel, logs: RaftChecker) -> None:
        self._model = model
        self._logs = logs
        self._leaving: dict[str, tuple[int, int]] = {}  # server -> incarnation and tick of its removal
        self._applied_change: dict[str, int] = {}  # server -> index of the last change that it applied

    # Observer ---------------------------------------------------------------------------------
    def started(self, server: SimServer, recovered: object) -> None:  # noqa: ARG002 (see Observer)
        """Checks a restarted member's member list, and that it knows its last change to be committed."""
        self._check_members(server)
        applied_change = self._applied_change.get(server.name, 0)
        if server.member is not None and server.member.raft.committed < applied_change:
            raise Violation(
                f"membership: {server.name} had applied the change at entry {applied_change}, and after a"
                f" crash knows only {server.member.raft.committed} to be committed"
            )
        if self._has_applied_removal(server):
            self._leaving[server.name] = (server.incarnation, server.ticks)

    def rolled_back(self, server: SimServer) -> None:
        """Forgets the last change that the server applied, since its stale data directory may lack it."""
        self._applied_change.pop(server.name, None)

    def drained(self, server: SimServer, member: Member, effects: Effects) -> None:
        """Checks a member after a batch: its membership must be the model's, and it stops only if removed."""
        applied = member.raft.applied
        if effects.membership_changed:
            self._check_members(server)
            self._applied_change[server.name] = self._model.last_change(applied)
        config = self._model.at(applied).config
        if member.raft.config != config:
            raise Violation(
                f"membership: Raft at {server.name} has {member.raft.config}, the model has {config}"
            )
        if server.leads and server.member_id not in config.voters:
            raise Violation(f"{server.name} leads term {member.raft.term}, but it is no longer a voter")
        may_stop = server.member_id in self._model.removed or server.may_be_rejected
        if effects.stop_reason and not may_stop:
            raise Violation(f"{server.name} stops, though it was not removed: {effects.stop_reason}")
        if self._model.removed:
            self._check_stops_after_removal(server, effects)

    def change_accepted(self, server: SimServer, change: ConfigChange) -> None:
        """Checks that `server` was right to accept a change, given its own view of the cluster."""
        if server.member is None or server.process is None:
            return
        learner = self._logs.servers.get(change.member_id)
        if (
            change.kind == ConfigChange.PROMOTE
            and server.leads
            and learner is not None
            # The leader may not know yet that it has lost entries, by a rollback or with its volume.
            and not (learner.is_behind or learner.persistence.identity.is_catching_up)
        ):
            self._check_ready(server, learner)
        if server.is_strict and change.kind != ConfigChange.UPDATE:
            self._check_quorum(
                server, change, {server.member_id, *server.process.connections.connected_at_us}
            )

    # Checks -----------------------------------------------------------------------------------
    def _check_quorum(self, server: SimServer, change: ConfigChange, reached: set[int]) -> None:
        voters = set(self._model.at(server.applied_index).voters)
        after = voters - {change.member_id} if change.kind == ConfigChange.REMOVE else voters
        if change.kind in (ConfigChange.ADD_VOTER, ConfigChange.PROMOTE):
            after = voters | {change.member_id}
        is_second = change.kind == ConfigChange.ADD_VOTER and len(voters) == 1  # the only way to get two
        if is_majority(reached, voters) and not is_majority(reached, after) and not is_second:
            raise Violation(
                f"quorum: {server.name} accepts the change {ConfigChange.Kind.Name(change.kind)}, after"
                f" which it is connected to {len(after & reached)} of {len(after)} voters"
            )

    def _check_ready(self, leader: SimServer, learner: SimServer) -> None:
        listed = leader.member.cluster.member(learner.member_id) if leader.member else None
        if listed and learner.had_other_directory and listed.directory_id != learner.persistence.identity.id:
            # The leader promotes the directory that the log has recorded, which was lost a moment ago. That
            # is like a loss just after the promotion: the members refuse the new directory.
            return
        expected = int(_READY_SHARE * self._logs.durable_end(leader.member_id))
        found = self._logs.durable_end(learner.member_id)
        if found < expected:
            raise Violation(
                f"{leader.name} considers {learner.name} ready to vote, but its log ends at {found},"
                f" not at {expected}"
            )

    def _check_members(self, server: SimServer) -> None:
        if server.member is None or not server.applied_index:
            return
        expected = self._model.at(server.applied_index).members
        found = {
            listed.id: ListedMember(listed.peer_urls, listed.is_learner)
            for listed in server.member.cluster.members()
        }
        if found != expected:
            raise Violation(
                f"membership: at entry {server.applied_index} {server.name} lists {found}, the model has"
                f" {expected}"
            )

    def _check_stops_after_removal(self, server: SimServer, effects: Effects) -> None:
        leaving = self._leaving.get(server.name)
        if leaving is not None and leaving[0] == server.incarnation:
            if server.ticks > leaving[1] + _MAX_GRACE_PERIOD_TICKS:
                raise Violation(f"{server.name} knows of its removal and does not stop")
        elif effects.membership_changed and self._has_applied_removal(server):
            self._leaving[server.name] = (server.incarnation, server.ticks)

    def _has_applied_removal(self, server: SimServer) -> bool:
        removal = self._model.removed.get(server.member_id)
        return removal is not None and removal.index <= server.applied_index
