"""A member is its data directory: who may exchange Raft messages, and who stops if two may not.

Raft assumes that a member never forgets. But cluster and member ids are computed from flags, so a directory
that was wiped, restored or copied returns under a name whose votes and acknowledgements it does not know.
Therefore each directory has a random id and a lineage (`DirectoryIdentity`), and each member publishes its
directory id and how far its log has reached. Two members introduce themselves before any Raft message, and
talk only if they have the same cluster id and lineage, and neither contradicts the other's member list.

Which of the two stops:

| this member                 | stops if                                                                  |
|-----------------------------|---------------------------------------------------------------------------|
| is new (not established)    | a peer knows its member id with another directory, or an established peer |
|                             | of another cluster or lineage lists it                                    |
| is new, and was restored    | a peer of its lineage knows it with another directory, and has a leader;  |
|                             | otherwise it waits, because the others may be restored next               |
| is established              | so many of its voters now belong to another history, and have a leader,   |
|                             | that the rest is no majority                                              |
| is either                   | a peer of its own history knows that it was removed, or that its log was  |
|                             | longer: it is an old copy                                                 |

A peer counts only if it answers at an address in the member list. A directory is established once the
cluster has recorded it and all peers have had their say, or a moment to start; only then are clients served.

A member that founded a cluster alone has no peers, although it may be the wiped first member of a larger
cluster. So it believes callers too, and counts as new for its first minutes, in which it does serve.

The limit: only a peer that has applied what a member published can contradict it.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member import remedies
from miniraft.member.identity import DirectoryIdentity, format_id
from miniraft.member.membership import voters_of
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from miniraft.member.membership import Cluster, MemberInfo

# How long a new directory waits for objections before it is established
ALONE_WAIT_MS = 300_000
ABSENT_PEER_WAIT_MS = 2_000  # members that are started together come up within this time
_STARTING_PEER_WAIT_MS = 60_000  # for one that is loading its data

_OLD_COPY = (
    "its data directory is an old copy. Starting it could lose acknowledged writes. If the current data is "
    "elsewhere, put it back or point --data-dir at it. If it is lost,"
)


class Record(NamedTuple):
    """What a member list says about a member's directory."""

    member_id: int
    has_run: bool = False
    directory_id: int = 0  # 0: not published yet, or by an earlier release
    held_index: int = 0


def records_of(members: Iterable[MemberInfo]) -> tuple[Record, ...]:
    """Returns the records in a member list."""
    return tuple(Record(one.id, one.has_run, one.directory_id, one.held_index) for one in members)


class Introduction(NamedTuple):
    """What a member tells another about itself. The defaults describe a member of an earlier release."""

    cluster_id: int
    member_id: int
    name: str
    directory: DirectoryIdentity = DirectoryIdentity()
    last_index: int = 0
    has_leader: bool = False
    records: tuple[Record, ...] = ()
    is_receiver_removed: bool = False
    expected_id: int = 0  # of the member that the sender expects at the receiver's address

    def record_of(self, member_id: int) -> Record | None:
        """Returns what the sender's member list says about a member."""
        return next((record for record in self.records if record.member_id == member_id), None)

    def record_for(self, receiver: Introduction) -> Record | None:
        """Like `record_of`, for a receiver that may have another id there: its address counts then."""
        return self.record_of(receiver.member_id) or self.record_of(self.expected_id)

    def __str__(self) -> str:
        shown = format_id(self.member_id)
        return f"member {self.name} ({shown})" if self.name else f"member {shown}"


class Difference(StrEnum):
    """Why two members must not talk."""

    CLUSTER = "wrong-cluster"
    LINEAGE = "wrong-lineage"
    DIRECTORY = "wrong-directory"
    OLD_COPY = "old-copy"
    REMOVED = "removed-member"


class Verdict(NamedTuple):
    """A difference as one of the two members sees it."""

    difference: Difference
    text: str  # the cause and the remedy
    must_stop: bool = False


def compare(one: Introduction, other: Introduction) -> Verdict | None:
    """Returns why two members must not talk, or None. Both come to the same result, and neither stops."""
    if one.cluster_id != other.cluster_id:
        return Verdict(
            Difference.CLUSTER,
            f"cluster ID mismatch: {one} belongs to cluster {format_id(one.cluster_id)}, {other} to cluster "
            f"{format_id(other.cluster_id)}. One of them keeps data of an earlier cluster or was started "
            "with another --initial-cluster or --initial-cluster-token: correct its flags, or stop it and "
            "remove its data directory if it is the one that should join. If the others were restored from a "
            f"snapshot, move its data directory away and {remedies.RESTORE_ALIKE}",
        )
    if one.directory.lineage != other.directory.lineage:
        return Verdict(
            Difference.LINEAGE,
            f"{one} and {other} do not continue the same data: only one of them was restored or started "
            f"with --force-new-cluster, or they were restored from different snapshots. To finish a restore, "
            f"{remedies.RESTORE_ALIKE}. To undo it, put back the previous data directory",
        )
    for subject, witness in ((one, other), (other, one)):
        if _is_replaced(subject, witness.record_of(subject.member_id)):
            return Verdict(
                Difference.DIRECTORY,
                f"{subject} has another data directory than the one that {witness} knows: it was wiped, "
                "restored again or exchanged. Put back its own directory, or remove it and add it again. If "
                "you are restoring the whole cluster, go on with the other members",
            )
        if _is_old_copy(subject, witness.record_of(subject.member_id)):
            return Verdict(
                Difference.OLD_COPY,
                f"{subject} has less data than {witness} knows it to have: its directory is an old copy. "
                "Put back the current one, or remove the member and add it again",
            )
    for record in one.records:
        theirs = other.record_of(record.member_id)
        if theirs and record.directory_id and theirs.directory_id not in (0, record.directory_id):
            return Verdict(
                Difference.DIRECTORY,
                f"{one} and {other} know member {format_id(record.member_id)} with different data "
                "directories: the cluster was formed twice with the same flags. Stop the members of the one "
                "that you do not want, and add them to the other with empty data directories",
            )
    return None


def _is_replaced(subject: Introduction, record: Record | None) -> bool:
    if record is None:
        return False
    if record.directory_id:
        return record.directory_id != subject.directory.id
    return record.has_run and not subject.directory.is_established  # it ran an earlier release


def _is_old_copy(subject: Introduction, record: Record | None) -> bool:
    return record is not None and record.held_index > subject.last_index


def judge(own: Introduction, own_urls: Sequence[str], peer: Introduction) -> Verdict | None:
    """Like `compare`, for a peer whose word counts: decides whether that word alone stops this member."""
    verdict = compare(own, peer)
    has_other_origin = verdict is not None and verdict.difference in _OTHER_ORIGIN
    record = peer.record_for(own) if has_other_origin else peer.record_of(own.member_id)
    replace = remedies.replace_member(own.member_id, own.name, own_urls, has_leader=peer.has_leader)
    cluster = format_id(own.cluster_id)
    if peer.is_receiver_removed and _may_report_removal(own, peer, verdict):
        return Verdict(
            Difference.REMOVED,
            f"{own} has been removed from cluster {cluster}, and ids are not reused: add it again with "
            f"{remedies.add_member(own.name, own_urls)}",
            must_stop=True,
        )
    if verdict is None or record is None:
        return verdict
    is_new = not own.directory.is_established
    # The peer may be the one that was left out of a restore, even of a second one from the same snapshot.
    may_be_restored_next = own.directory.lineage and (has_other_origin or not peer.has_leader)
    if verdict.difference is Difference.OLD_COPY and _is_old_copy(own, record):
        text = (
            f"{own} had log entry {record.held_index} (reported by {peer.name}), but its log ends at "
            f"{own.last_index}: {_OLD_COPY} {replace}"
        )
    elif not is_new or may_be_restored_next or _may_adopt(own, peer):
        return verdict
    elif verdict.difference is not Difference.CLUSTER and _is_replaced(own, record):
        text = (
            f"{own} has already been bootstrapped: it took part in cluster {cluster} with another data "
            f"directory (reported by {peer.name}). This one was made or restored since, and starting on it "
            f"could lose acknowledged writes. If the data is elsewhere, point --data-dir at it. To start or "
            f"restore the whole cluster anew, stop all its members and do so for each. Otherwise, {replace}"
        )
    elif has_other_origin and peer.directory.is_established:
        text = _left_out(own, peer, record, own_urls)
    else:
        return verdict
    return Verdict(verdict.difference, text, must_stop=True)


_OTHER_ORIGIN = (Difference.CLUSTER, Difference.LINEAGE)


def _may_adopt(own: Introduction, peer: Introduction) -> bool:
    """Whether this member was started empty beside restored ones, and so can simply receive their data."""
    record = peer.record_of(own.member_id)
    is_empty = not own.directory.is_established and not own.directory.lineage and own.last_index <= 1
    is_awaited = own.cluster_id == peer.cluster_id and record is not None and not record.has_run
    return is_empty and is_awaited and peer.directory.lineage != 0


def _may_report_removal(own: Introduction, peer: Introduction, verdict: Verdict | None) -> bool:
    """A restore brings back the ids of removed members, so only a peer of the same history can tell.

    A peer with the directory that this member knows is one, even after --force-new-cluster.
    """
    known = own.record_of(peer.member_id)
    is_known = known is not None and 0 != known.directory_id == peer.directory.id
    if verdict is None:  # two restores of one snapshot have the same lineage
        return is_known or peer.has_leader or not own.directory.lineage
    return verdict.difference is Difference.LINEAGE and is_known


def _left_out(own: Introduction, peer: Introduction, record: Record, own_urls: Sequence[str]) -> str:
    """Returns the message for a new member whose place is in a cluster that runs already."""
    if record.has_run:
        join = remedies.replace_member(record.member_id, own.name, own_urls, has_leader=peer.has_leader)
    else:
        join = (
            "start it with an empty data directory, --initial-cluster-state=existing and all members in "
            "--initial-cluster. Or, if that cluster was restored from a snapshot: restore it for this member "
            "too ('etcdutl-py snapshot restore')"
        )
    return (
        f"with its flags and its new data directory, {own.name} would form a new cluster, but cluster "
        f"{format_id(peer.cluster_id)} is already running and has a member at this address (reported by "
        f"{peer.name}). If you want a new one, stop the members of that one first. To join it, {join}"
    )


class Recognition:
    """Applies the rule for one member, with its current member list."""

    def __init__(
        self,
        ids: tuple[int, int],
        name: str,
        directory: DirectoryIdentity,
        cluster: Cluster,
        state: Callable[[], tuple[int, bool]],
    ) -> None:
        """`ids`: of cluster and member. `state` returns the end of the log and whether there is a leader."""
        self.directory = directory
        # Makes a change durable, and returns whether it could. Set by the driver.
        self.store_identity: Callable[[DirectoryIdentity], bool] = lambda _directory: True
        self.is_turned_away = False  # whether a verdict has stopped the member
        self._cluster_id, self._member_id = ids
        self._name = name
        self._cluster = cluster
        self._state = state
        self._first_tick_ms: int | None = None
        self._heard: set[int] = set()  # the peers that have answered
        self._starting: set[int] = set()  # those whose process is up, but could not answer yet
        self._elsewhere: dict[int, bool] = {}  # the peers in another history, and whether it has a leader

    @property
    def may_be_expected(self) -> bool:
        """Whether the member founded a cluster alone, so recently that another one may still claim it."""
        directory = self.directory
        return not directory.is_established and not directory.lineage and len(self._cluster.members()) == 1

    def introduce(self, receiver_id: int) -> Introduction:
        """Returns this member's introduction for a peer."""
        last_index, has_leader = self._state()
        return Introduction(
            self._cluster_id,
            self._member_id,
            self._name,
            self.directory,
            last_index,
            has_leader,
            records_of(self._cluster.members()),
            self._cluster.is_removed(receiver_id),
        )

    def meet(self, peer: Introduction, *, is_listed: bool, listed_id: int = 0) -> Verdict | None:
        """Returns why this member must not talk to a peer, or None.

        `is_listed`: the peer has answered at an address in the member list. `listed_id`: the member that is
        listed there, if the peer may have another id.
        """
        own = self.introduce(peer.member_id)
        if not is_listed and not self.may_be_expected:
            return compare(own, peer)
        # Once the restored members have a leader, empty ones cannot elect one among themselves.
        if is_listed and peer.has_leader and _may_adopt(own, peer):
            adopted = self.directory._replace(lineage=peer.directory.lineage)
            if self.store_identity(adopted):
                self.directory = adopted
                own = self.introduce(peer.member_id)
        verdict = judge(own, self._own_urls(), peer)
        if is_listed:
            self._heard.add(listed_id or peer.member_id)
        if is_listed and not (verdict and verdict.must_stop):
            verdict = self._count(own, peer, verdict, listed_id or peer.member_id)
        self.is_turned_away |= bool(verdict and verdict.must_stop)
        return verdict

    def note_starting(self, member_id: int, *, is_starting: bool) -> None:
        """Notes whether the last attempt to meet a peer failed because it is still starting."""
        (self._starting.add if is_starting else self._starting.discard)(member_id)

    def _count(
        self, own: Introduction, peer: Introduction, verdict: Verdict | None, listed_id: int
    ) -> Verdict | None:
        """Notes whether a peer is in another history; stops a member that is left without a majority."""
        self._elsewhere.pop(listed_id, None)
        if verdict is None or verdict.difference is Difference.OLD_COPY:
            return verdict
        was_restored = peer.directory.lineage != 0  # which may change all ids
        is_stranger = peer.record_for(own) is None or (own.cluster_id != peer.cluster_id and not was_restored)
        if is_stranger or not peer.directory.is_established:  # a new one may still give way
            return verdict
        self._elsewhere[listed_id] = peer.has_leader
        voters = [voter.id for voter in voters_of(self._cluster.members())]
        gone = [self._elsewhere[voter] for voter in voters if voter in self._elsewhere]
        if not own.directory.is_established or not any(gone):
            return verdict
        if len(voters) - len(gone) >= majority(len(voters)):
            return verdict
        return Verdict(verdict.difference, self._outnumbered(own, peer), must_stop=True)

    def _outnumbered(self, own: Introduction, peer: Introduction) -> str:
        record = peer.record_for(own) or Record(own.member_id)
        if not record.has_run and peer.directory.lineage:
            join = f"move this data directory away and {remedies.RESTORE_ALIKE}"
        else:
            join = remedies.replace_member(record.member_id, own.name, self._own_urls(), has_leader=True)
        return (
            f"{own} has data that its cluster no longer continues: a majority of the members was restored or "
            f"started with other data directories, and has a leader (reported by {peer.name}). Nothing was "
            f"changed here. To join them, {join}. To keep this member's data instead, as "
            f"{remedies.LOST_MAJORITY}"
        )

    def tick(self, now_ms: int) -> str:
        """Establishes a directory that its cluster has recorded. Returns a reason to stop, or ""."""
        if self._first_tick_ms is None:
            self._first_tick_ms = now_ms
        own = self._cluster.member(self._member_id)
        if own is None or not own.directory_id:
            return ""
        if own.directory_id != self.directory.id:
            self.is_turned_away = True
            return (
                f"the cluster knows member {own.name} ({format_id(own.id)}) with another data directory. If "
                "that is elsewhere, point --data-dir at it. If it is lost, "
                + remedies.replace_member(own.id, self._name, own.peer_urls, has_leader=True)
            )
        if not self.directory.is_established and now_ms >= self._first_tick_ms + self._wait_ms():
            self.directory = self.directory._replace(is_established=True)
            self.store_identity(self.directory)  # if the disk is full, the next start decides again
        return ""

    def _wait_ms(self) -> int:
        if self.may_be_expected:
            return ALONE_WAIT_MS
        unheard = {member.id for member in self._cluster.members()} - self._heard - {self._member_id}
        if unheard & self._starting:
            return _STARTING_PEER_WAIT_MS
        return ABSENT_PEER_WAIT_MS if unheard else 0

    def explain_lost_entries(self, cause: str) -> str:
        """Returns the reason to stop for a member whose leader knows it to have had more entries."""
        replace = remedies.replace_member(self._member_id, self._name, self._own_urls(), has_leader=True)
        return f"{cause}: {_OLD_COPY} {replace}"

    def _own_urls(self) -> Sequence[str]:
        own = self._cluster.member(self._member_id)
        return own.peer_urls if own is not None else ("URL",)
