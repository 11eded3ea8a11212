"""The initial state of a member: in a new cluster, in an existing one, or alone after a disaster.

All members of a new cluster compute the same initial state from --initial-cluster. It contains the first
membership and is treated as a snapshot at log entry 1 of term 1. A member that is added later starts with
an empty log, and since entry 1 is in no log, it always gets the whole state from the leader. It can therefore
not derive a different initial state from the member list that it happens to be started with.

With an empty data directory, the driver has to do the following:
- state "new": call `new_cluster`, `check_objections` and `seed_store`, commit the store, then create a log
  that starts after `FirstState.snapshot`.
- state "existing": get the member list from the peers, call `find_own_member`, create a log that starts
  after `NOTHING`, leave the store empty, and pass the member list to `Cluster.assume`.
In this order, a crash leaves at most a store without a log, and everything is repeated at the next start.

With --force-new-cluster (`plan_new_cluster`), a member continues alone after all others have been lost.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.advice import Advice, Cause, Fix
from miniraft.common.deployment import by_hand
from miniraft.common.procedures import FORCE_NEWEST, REPLACE_RECIPE, join, worded
from miniraft.errors import EtcdError
from miniraft.member.identity import remedies
from miniraft.member.identity.ids import bootstrap_member_id, cluster_id, format_id
from miniraft.member.identity.introduction import Introduction
from miniraft.member.identity.recognition import objection
from miniraft.member.membership.member_list import (
    Cluster,
    MemberInfo,
    config_of,
    decode_change,
    voters_of,
    write_member,
)
from miniraft.member.position import FIRST_TERM, load_position, store_config, store_position
from miniraft.member.start.fit import check_fit
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft.entry import Entry, EntryKind
from miniraft.raft.quorum import majority
from miniraft.raft.state import ConfigState, HardState, SnapshotMetadata
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from miniraft.member.identity.ids import DirectoryIdentity
    from miniraft.storage.log.recovery import RecoveredLog
    from miniraft.storage.log.write_ahead_log import WriteAheadLog
    from miniraft.storage.store import Store


FIRST_INDEX = 1
# Where the log of a restored member begins: the same for all, and after that of a member started empty
# beside them, which therefore receives their data.
RESTORED_INDEX = 2
NOTHING = SnapshotMetadata(0, 0, ConfigState((), ()))  # the initial position of a joining member


class BootstrapError(Exception):
    """A member cannot be started with these settings. The message says what to do instead."""


class FirstState(NamedTuple):
    """The initial state of a member of a new cluster."""

    cluster_id: int
    member_id: int  # of this member
    members: tuple[MemberInfo, ...]
    snapshot: SnapshotMetadata


def new_cluster(initial_cluster: Mapping[str, Sequence[str]], name: str, cluster_token: str) -> FirstState:
    """Returns the initial state of member `name`, which differs between the members only in `member_id`.

    Raises BootstrapError if `name` is not in `initial_cluster`.
    """
    if name not in initial_cluster:
        raise BootstrapError(
            Advice(
                Cause("initial-cluster"),
                f'couldn\'t find local name "{name}" in the initial cluster configuration',
            )
        )
    members = tuple(
        sorted(
            MemberInfo(bootstrap_member_id(urls, cluster_token), member_name, tuple(urls), (), False)
            for member_name, urls in initial_cluster.items()
        )
    )
    own = next(member for member in members if member.name == name)
    return FirstState(
        cluster_id(member.id for member in members),
        own.id,
        members,
        SnapshotMetadata(FIRST_INDEX, FIRST_TERM, config_of(members)),
    )


def was_added_again(first: FirstState, peers: Sequence[tuple[Introduction, Sequence[MemberInfo]]]) -> bool:
    """Whether the cluster that the flags define runs, and awaits a new member at this member's address.

    That is so after `member remove` and `member add`. The member then joins although its flags still say
    `new`, because those of a Compose file or of `miniraft cluster` are the same at every start.
    `peers` are the introductions of the running peers, each with its member list.
    """
    (own_urls,) = (member.peer_urls for member in first.members if member.id == first.member_id)
    return any(
        member.id != first.member_id and not member.has_run and set(member.peer_urls) == set(own_urls)
        for peer, members in peers
        if peer.cluster_id == first.cluster_id
        for member in members
    )


def check_objections(
    first: FirstState,
    name: str,
    identity: DirectoryIdentity,
    peers: Sequence[tuple[Introduction, Sequence[MemberInfo]]],
) -> None:
    """Raises BootstrapError if a running peer, given with its member list, objects to this first start."""
    own = Introduction(first.cluster_id, first.member_id, name, identity, first.snapshot.index)
    (own_urls,) = (member.peer_urls for member in first.members if member.id == first.member_id)
    for peer, members in peers:
        if peer.cluster_id == first.cluster_id:
            # A member list that lacks an initial member has removed it.
            is_removed = peer.record_of(first.member_id) is None
            if is_removed and any(set(member.peer_urls) == set(own_urls) for member in members):
                # The flags give the first id, but the lost data was that of its successor at this address.
                # This raises if the successor has run, with steps that remove it.
                find_own_member(members, name, own_urls, has_leader=peer.has_leader)
            reason = objection(own, own_urls, peer._replace(is_receiver_removed=is_removed))
        else:
            # Other flags give other ids: what counts is that cluster's member at this address.
            there = (member.id for member in members if not set(own_urls).isdisjoint(member.peer_urls))
            reason = objection(own._replace(member_id=next(there, own.member_id)), own_urls, peer)
        if reason:
            raise BootstrapError(reason)


def seed_store(store: Store, first: FirstState) -> None:
    """Writes the initial state into an empty store. Idempotent."""
    for member in first.members:
        write_member(store, member)
    store_config(store, first.snapshot.config)
    store_position(store, first.snapshot.index, first.snapshot.term)


def find_own_member(
    members: Iterable[MemberInfo], name: str, advertised_peer_urls: Sequence[str], *, has_leader: bool = True
) -> MemberInfo:
    """Finds this member in the member list of a running cluster (--initial-cluster-state=existing).

    `has_leader`: whether that cluster has one, which decides the remedy.
    Raises BootstrapError if no member has these peer URLs, or if the one that has them was started before.
    """
    advertised = set(advertised_peer_urls)
    listed = sorted(members)
    for member in listed:
        if set(member.peer_urls) != advertised:
            continue
        if member.has_run:
            raise BootstrapError(
                Advice(
                    Cause("already-bootstrapped"),
                    f"member {format_id(member.id)} ({member.name}) with these peer URLs has run "
                    "before, but its"
                    " data is missing",
                    Fix("."),
                )
                + remedies.IF_ELSEWHERE
                + " If it is lost, "
                + remedies.replace_member(member.id, name, sorted(advertised), has_leader=has_leader)
            )
        return member
    known = "; ".join(f"{format_id(m.id)} {','.join(m.peer_urls)}" for m in listed) or "no members"
    raise BootstrapError(
        Advice(
            Cause("member-list-mismatch"),
            f"the running cluster has no member with peer URLs {','.join(sorted(advertised))} "
            f"(it has {known})",
            Fix("; "),
            _how_to_be_listed(listed, name, sorted(advertised), has_leader=has_leader),
        )
    )


def _how_to_be_listed(
    members: Sequence[MemberInfo], name: str, peer_urls: Sequence[str], *, has_leader: bool
) -> str:
    """Returns the remedy for a joining member whose peer URLs the member list lacks."""
    voters = voters_of(members)
    awaited = [voter for voter in voters if not voter.name]
    # A leader that has just added such a voter still reports itself, but can commit nothing.
    if awaited and len(voters) - len(awaited) < majority(len(voters)):
        urls = " and ".join(",".join(voter.peer_urls) for voter in awaited)
        return Advice(
            f"the member list cannot be changed until a voter has started at {urls}. If that URL is right, "
            "start one there, or correct this member's URL flags and --initial-cluster. If it is wrong, the "
            "majority is lost: ",
            FORCE_NEWEST,
        )
    if namesake := next((member for member in members if member.has_run and member.name == name), None):
        return (
            f"the name {name} is taken by the member at {','.join(namesake.peer_urls)}. Give a further "
            f"member its own name, in --name and --initial-cluster. If this is {name}, check its URLs and "
            f"--data-dir; if its data is lost, see {REPLACE_RECIPE}"
        )
    steps = worded(join(by_hand(name, peer_urls)))
    # After a typo in `member add`, a second one would leave a member that never starts.
    if unstarted := [member for member in members if not member.has_run]:
        updates = "".join(
            f"If {','.join(member.peer_urls)} was meant for this member, and no other runs there, run "
            f"'{remedies.update_member(member.id, peer_urls)}' and start this member again. "
            for member in unstarted
        )
        steps = f"check the members that have never started. {updates}If this is a further member, " + steps
    return Advice(
        "if this member's URL is wrong, correct it in --initial-advertise-peer-urls and --initial-cluster. "
        "Otherwise ",
        steps if has_leader else remedies.once_there_is_a_leader(steps),
    )


class NewCluster(NamedTuple):
    """What to append to the log, in this order. Each part must be durable before the next is written."""

    hard_state: HardState  # commits the whole existing log
    changes: tuple[Entry, ...]  # each has to be committed by its own hard state
    own: MemberInfo
    others: tuple[MemberInfo, ...]  # the members that are removed
    is_needed: bool  # False: this member is already the only one, and nothing has to be written


def plan_new_cluster(recovered: RecoveredLog, store: Store, max_learners: int) -> NewCluster:
    """Plans how the member that wrote this log and this store becomes a single-member cluster.

    It keeps its ids, its log and its keyspace. The other members are removed by regular membership changes
    at the end of the log, each committed before the next is written, as a leader would do it. A crash in
    between therefore leaves a valid log, and repeating the procedure completes it. The whole log becomes
    committed, as if this member had been elected, because its last entries may have been acknowledged to
    clients even if this member did not know yet that they were committed. (etcd discards those entries.)

    Raises BootstrapError if this is not possible, RestoreError if log and store are inconsistent.
    `max_learners` is the limit for membership changes in the log that carry none.
    """
    position = load_position(store)
    check_fit(recovered, position)
    member_id = recovered.metadata.member_id
    if not position.index:
        raise BootstrapError(
            Advice(
                Cause("force-refused"),
                f"--force-new-cluster: member {format_id(member_id)} never received any data of its cluster",
                Fix(),
                "use the data directory of a member that has some, or start a new cluster in an empty one",
            )
        )
    entries = [entry for entry in recovered.entries if entry.term >= recovered.snapshot.term]
    cluster = _cluster_at_the_end(store, entries, position.index, max_learners)
    own = cluster.member(member_id)
    if own is None:
        raise BootstrapError(
            Advice(
                Cause("force-refused"),
                f"--force-new-cluster: member {format_id(member_id)} has been removed from its "
                "cluster, and a "
                "removed id cannot be used again",
                Fix(". "),
                "To start a new cluster with its data, run 'etcdutl-py snapshot "
                "restore DATA-DIR --skip-hash-check --data-dir NEW-DIR' with the DATA-DIR of this member",
            )
        )
    others = tuple(member for member in cluster.members() if member.id != member_id)
    last = entries[-1] if entries else None
    last_index = last.index if last else recovered.snapshot.index
    term = 1 + max(recovered.hard_state.term, recovered.snapshot.term, last.term if last else 0)
    return NewCluster(
        HardState(term, member_id, last_index),
        tuple(_changes(own, others, last_index + 1, term)),
        own,
        others,
        bool(others) or position.config != ConfigState((member_id,)),
    )


def write_new_cluster(wal: WriteAheadLog, plan: NewCluster) -> None:
    """Appends the planned entries to the log, each durable before the next. Blocks. Raises OSError."""
    wal.append(plan.hard_state, ())
    wal.sync()
    for change in plan.changes:
        wal.append(None, (change,))
        wal.sync()
        wal.append(plan.hard_state._replace(commit=change.index), ())
        wal.sync()


def _cluster_at_the_end(
    store: Store, entries: Sequence[Entry], applied_index: int, max_learners: int
) -> Cluster:
    """Returns the membership after the whole log is applied, without changing the store."""
    scratch = MemoryStore()
    for bucket in (Bucket.MEMBERS, Bucket.MEMBERS_REMOVED):
        for key, value in store.scan(bucket):
            scratch.put(bucket, key, value)
    cluster = Cluster(scratch)
    for entry in entries:
        if entry.kind != EntryKind.CONFIG_CHANGE or entry.index <= applied_index:
            continue
        try:
            cluster.apply(scratch, decode_change(entry.data, max_learners))
        except EtcdError:
            continue  # apply will reject it in the same way, so it changes nothing
    return cluster


def _changes(own: MemberInfo, others: Sequence[MemberInfo], first_index: int, term: int) -> list[Entry]:
    changes = [ConfigChange(kind=ConfigChange.PROMOTE, member_id=own.id)] if own.is_learner else []
    changes += [ConfigChange(kind=ConfigChange.REMOVE, member_id=other.id) for other in others]
    return [
        Entry(term, index, EntryKind.CONFIG_CHANGE, change.SerializeToString())
        for index, change in enumerate(changes, first_index)
    ]
