"""Decides how a member starts, from its data folder, its flags and the answers of its peers.

| data folder | --initial-cluster-state | what happens                                           |
|-------------|-------------------------|--------------------------------------------------------|
| has a log   | ignored                 | restart with the identity stored in the log; with      |
|             |                         | --force-new-cluster the member continues alone, if     |
|             |                         | the others are really gone. A damaged or missing       |
|             |                         | keyspace is replaced by a copy of another member's     |
|             |                         | (`keyspace_replacement`)                               |
| empty       | new                     | forms a new cluster, unless a peer knows this member   |
|             |                         | from before: then its data was lost, and the start     |
|             |                         | fails with instructions                                |
| empty       | existing                | asks the others for this member's id, starts empty     |
|             |                         | and waits for the leader                               |

Why a lost disk must be detected: an entry is acknowledged because a majority has it on disk. A voter that
returns without data under its old id could vote for a candidate that lacks such an entry. A member that
is stopped before any peer has answered therefore asks again when it restarts.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, field, replace
from random import SystemRandom
from typing import TYPE_CHECKING

from miniraft.member.bootstrap import (
    FIRST_INDEX,
    NOTHING,
    BootstrapError,
    find_own_member,
    new_cluster,
    plan_new_cluster,
    seed_store,
)
from miniraft.member.host import PeerUnreachableError
from miniraft.member.identity import format_id
from miniraft.member.membership import Cluster, MemberInfo
from miniraft.member.position import load_position
from miniraft.raft.quorum import majority
from miniraft.raft.state import NO_MEMBER, HardState
from miniraft.server import log
from miniraft.server.discovery import DiscoveryError
from miniraft.server.peers.questions import describe_peer
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import RecoveredLog

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.datadir.directory import DataDirectory
    from miniraft.datadir.lmdb_store import LmdbStore
    from miniraft.member.bootstrap import NewCluster
    from miniraft.pb import peer_pb2
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.tls.context import TlsOptions
    from miniraft.storage.log.write_ahead_log import WriteAheadLog
    from miniraft.storage.store import Store


_DESCRIBE_TIMEOUT_MS = 1000
_JOIN_ATTEMPTS = 60
_JOIN_PAUSE_SECONDS = 0.5


@dataclass(slots=True)
class BootstrapResult:
    """The parts from which a node is created."""

    cluster_id: int
    member_id: int
    wal: WriteAheadLog
    recovered: RecoveredLog
    store: LmdbStore
    assumed_members: tuple[MemberInfo, ...] = ()  # the member list received from a peer, before joining
    unverified_peers: dict[int, tuple[str, ...]] = field(default_factory=dict)  # see `PeerTransport`
    # A random number for a start without data. It distinguishes this incarnation of the member from an
    # earlier one that a peer may know.
    incarnation: int = 0
    is_restart: bool = False


async def bootstrap(config: ServerConfig, folder: DataDirectory, tls: TlsOptions) -> BootstrapResult:
    """Opens or creates the log and the store, and determines the member's identity.

    Raises BootstrapError, WalError, OSError; their messages say what to do.
    """
    if folder.has_log():
        return await _restart(config, folder, tls)
    if config.force_new_cluster:
        raise BootstrapError(
            f"--force-new-cluster creates a cluster from the data of one member, but there is no log in "
            f"{folder.wal}: point --data-dir (and --wal-dir) at that member's folder, or omit the flag"
        )
    with contextlib.ExitStack() as opened:
        store = await asyncio.to_thread(folder.open_keyspace)
        opened.callback(store.close)
        _check_store_has_log(folder, store)
        opened.callback(folder.discard)
        config = await _with_discovered_members(config)
        make = _join_cluster if config.initial_cluster_state == "existing" else _form_cluster
        folder.set_unverified(make is _form_cluster and len(config.initial_members) > 1)  # before the log
        started = await make(config, folder, store, tls)
        opened.pop_all()
    return started


# Restart ------------------------------------------------------------------------------------
async def _restart(config: ServerConfig, folder: DataDirectory, tls: TlsOptions) -> BootstrapResult:
    wal, recovered = await asyncio.to_thread(folder.open_log)
    cluster_id, member_id = recovered.metadata
    log.event(
        "info",
        "restarting from the data directory: --initial-cluster, --initial-cluster-state and "
        "--initial-cluster-token are ignored",
        data_dir=str(folder.root),
        cluster_id=format_id(cluster_id),
        member_id=format_id(member_id),
        commit_index=recovered.hard_state.commit,
        entries=len(recovered.entries),
    )
    with contextlib.ExitStack() as opened:  # closed again if the start fails
        opened.callback(wal.close)
        store = await asyncio.to_thread(folder.open_keyspace, recovered)
        opened.callback(store.close)
        await asyncio.to_thread(
            folder.defragment_at_start, store, config.bootstrap_defrag_threshold_megabytes
        )
        started = BootstrapResult(cluster_id, member_id, wal, recovered, store, is_restart=True)
        if config.force_new_cluster:
            started.recovered = await force_new_cluster(config, wal, recovered, store, tls)
        elif not load_position(store).index:
            # It was stopped before it received anything from the leader, so it does not know its peers yet.
            started.assumed_members = await fetch_members(config, tls, cluster_id)
        elif folder.is_unverified:
            members = Cluster(store).members()
            started.unverified_peers = {one.id: one.peer_urls for one in members if one.id != member_id}
            started.incarnation = _new_incarnation()
        folder.set_unverified(bool(started.unverified_peers))
        opened.pop_all()
    return started


# First start --------------------------------------------------------------------------------
async def _form_cluster(
    config: ServerConfig, folder: DataDirectory, store: LmdbStore, tls: TlsOptions
) -> BootstrapResult:
    first = new_cluster(config.initial_members, config.name, config.initial_cluster_token)
    if config.discovery_srv:  # SRV records have no member names, and all members must start with equal data
        first = first._replace(members=tuple(member._replace(name="") for member in first.members))
    others = {member.id: member.peer_urls for member in first.members if member.id != first.member_id}
    incarnation = _new_incarnation()
    await asyncio.gather(
        *(
            check_earlier_incarnation(first.cluster_id, first.member_id, incarnation, urls, tls)
            for urls in others.values()
        )
    )
    seed_store(store, first)
    await asyncio.to_thread(store.commit_now)
    metadata = WalMetadata(first.cluster_id, first.member_id)
    wal = await asyncio.to_thread(folder.create_log, metadata, first.snapshot)
    log.event(
        "info",
        "forming a new cluster",
        cluster_id=format_id(first.cluster_id),
        member_id=format_id(first.member_id),
        members={member.name or format_id(member.id): ",".join(member.peer_urls) for member in first.members},
        quorum=majority(len(first.members)),
    )
    hard_state = HardState(first.snapshot.term, NO_MEMBER, first.snapshot.index)
    recovered = RecoveredLog(metadata, hard_state, first.snapshot, [])
    return BootstrapResult(
        first.cluster_id, first.member_id, wal, recovered, store, (), dict(others), incarnation
    )


def _new_incarnation() -> int:
    return SystemRandom().getrandbits(63) or 1


async def _join_cluster(
    config: ServerConfig, folder: DataDirectory, store: LmdbStore, tls: TlsOptions
) -> BootstrapResult:
    description = await _find_cluster(config, tls, frozenset(config.initial_advertise_peer_urls))
    members = _members_of(description)
    own = find_own_member(members, config.name, config.initial_advertise_peer_urls)
    metadata = WalMetadata(description.cluster_id, own.id)
    wal = await asyncio.to_thread(folder.create_log, metadata, NOTHING)
    log.event(
        "info",
        "joining an existing cluster",
        cluster_id=format_id(description.cluster_id),
        member_id=format_id(own.id),
        learner=own.is_learner,
    )
    recovered = RecoveredLog(metadata, HardState(0, NO_MEMBER, 0), NOTHING, [])
    return BootstrapResult(description.cluster_id, own.id, wal, recovered, store, members)


# Queries to peers ---------------------------------------------------------------------------
async def check_earlier_incarnation(
    cluster_id: int, member_id: int, incarnation: int, urls: Sequence[str], tls: TlsOptions
) -> bool:
    """Asks a peer of a new cluster whether it knows an earlier incarnation of this member.

    Returns True if it does not, False if the peer is down or still starting. Raises BootstrapError if it
    does: then this member's data has been lost.
    """
    for url in urls:
        try:
            description = await describe_peer(url, tls, _DESCRIBE_TIMEOUT_MS)
        except PeerUnreachableError:
            continue
        if description.bootstrapped:
            _refuse_second_incarnation(cluster_id, member_id, incarnation, description)
            return True
    return False


def _refuse_second_incarnation(
    cluster_id: int, member_id: int, incarnation: int, description: peer_pb2.DescribeReply
) -> None:
    if description.cluster_id != cluster_id:
        raise BootstrapError(
            f"member {description.member_name} belongs to cluster {format_id(description.cluster_id)}, which "
            f"is already running; the flags of this member define cluster {format_id(cluster_id)}. If the "
            f"running one was restored from a snapshot: restore it for this member too ('etcdutl-py snapshot "
            f"restore'). To join it: 'etcdctl member add', then start with --initial-cluster-state=existing. "
            f"To form a new one: give all its members empty data directories and the same --initial-cluster "
            f"and --initial-cluster-token. If this member has already run in the restored cluster and lost "
            f"its data, do not restore it again, which could lose acknowledged writes: 'etcdctl member "
            f"remove' it, then join"
        )
    own = next((member for member in description.members if member.id == member_id), None)
    shown = format_id(member_id)
    again = "then start it with an empty data directory and --initial-cluster-state=existing"
    if own is None:
        raise BootstrapError(
            f"member {shown} has been removed from cluster {format_id(cluster_id)} (reported by "
            f"{description.member_name}); add it with 'etcdctl member add NAME --peer-urls=URL', {again}"
        )
    # The member has published its client URLs, so it has had data before; unless this incarnation did so just
    # now, and the peer applied that before it was asked.
    if own.client_urls and own.incarnation != incarnation:
        urls = ",".join(own.peer_urls)
        raise BootstrapError(
            f"member {own.name} ({shown}) has already been bootstrapped: it took part in cluster "
            f"{format_id(cluster_id)} before (reported by {description.member_name}), but its data directory "
            f"is empty. Starting it could lose acknowledged writes. If the data is elsewhere, point "
            f"--data-dir at it. If it is lost, run on a member that is up: 'etcdctl member remove {shown}' "
            f"and 'etcdctl member add {own.name} --peer-urls={urls}', {again}"
        )


async def _find_cluster(
    config: ServerConfig, tls: TlsOptions, added_urls: frozenset[str] = frozenset()
) -> peer_pb2.DescribeReply:
    """Asks the other members of --initial-cluster until one knows its cluster.

    `added_urls`: the peer URLs of a member that was just added. Some followers may not know it yet, so a
    member that does is preferred.
    """
    urls = other_urls(config)
    if not urls:
        raise BootstrapError(
            "--initial-cluster-state=existing needs the other members in --initial-cluster: "
            "'etcdctl member add' prints the value to use"
        )
    answers: dict[str, str] = {}
    known: peer_pb2.DescribeReply | None = None
    for attempt in range(_JOIN_ATTEMPTS):
        for url in urls:
            try:
                description = await describe_peer(url, tls, _DESCRIBE_TIMEOUT_MS)
            except PeerUnreachableError as error:
                answers[url] = str(error)
                continue
            if description.bootstrapped:
                if not added_urls or any(added_urls == set(one.peer_urls) for one in description.members):
                    return description
                known = description
            answers[url] = f"{url} is still starting and does not know its cluster yet"
        if known is not None:
            return known
        if attempt == 0:
            log.event(
                "warn", "no member of the cluster answers yet, retrying", answers=list(answers.values())
            )
        await asyncio.sleep(_JOIN_PAUSE_SECONDS)
    raise BootstrapError(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given "
        f"URLs ({'; '.join(answers.values())}); start the other members, or correct --initial-cluster"
    )


async def fetch_members(config: ServerConfig, tls: TlsOptions, cluster_id: int) -> tuple[MemberInfo, ...]:
    """Fetches the member list from one of the other members. Raises BootstrapError."""
    description = await _find_cluster(config, tls)
    if description.cluster_id != cluster_id:
        raise BootstrapError(
            f"cluster ID mismatch: the data directory belongs to cluster {format_id(cluster_id)}, "
            f"{description.member_name} to cluster {format_id(description.cluster_id)}; correct "
            f"--initial-cluster, or start with an empty data directory"
        )
    return _members_of(description)


def other_urls(config: ServerConfig) -> list[str]:
    """Returns the peer URLs of the other members in --initial-cluster."""
    own = set(config.initial_advertise_peer_urls)
    listed = config.initial_members.items()
    return [url for name, urls in listed for url in urls if name != config.name and url not in own]


def _members_of(description: peer_pb2.DescribeReply) -> tuple[MemberInfo, ...]:
    return tuple(
        MemberInfo(
            member.id, member.name, tuple(member.peer_urls), tuple(member.client_urls), member.is_learner
        )
        for member in description.members
    )


# The disk -----------------------------------------------------------------------------------
def _check_store_has_log(folder: DataDirectory, store: LmdbStore) -> None:
    """Raises BootstrapError for a keyspace without its log, which must not be used for a first start."""
    index = load_position(store).index
    if index > FIRST_INDEX:
        raise BootstrapError(
            f"{folder.store_file} holds a keyspace up to log entry {index}, but there is no log in "
            f"{folder.wal}: point --wal-dir at it, or start with an empty data directory after "
            f"'etcdctl member remove' and 'etcdctl member add'"
        )


async def force_new_cluster(
    config: ServerConfig, wal: WriteAheadLog, recovered: RecoveredLog, store: Store, tls: TlsOptions
) -> RecoveredLog:
    """Makes this member the only one of its cluster; returns its log afterwards.

    Raises BootstrapError if another member is running or this one cannot form a cluster alone;
    RestoreError, OSError.
    """
    plan = plan_new_cluster(recovered, store, config.max_learners)
    remedy = "remove the flag before adding members: the next start with it would remove them again"
    if not plan.is_needed:
        log.event("warn", "--force-new-cluster: this is already the only member", fix=remedy)
        return recovered
    cluster_id = recovered.metadata.cluster_id
    await asyncio.gather(*(_check_is_gone(member, cluster_id, tls) for member in plan.others))
    log.event(
        "warn",
        "forcing restart member",
        cluster_id=format_id(cluster_id),
        local_member_id=format_id(plan.own.id),
        wal_commit_index=recovered.hard_state.commit,
        commit_index=plan.hard_state.commit + len(plan.changes),
        removed_members={format_id(member.id): ",".join(member.peer_urls) for member in plan.others},
        fix=remedy,
    )
    if set(plan.own.peer_urls) != set(config.initial_advertise_peer_urls):
        urls = ",".join(config.initial_advertise_peer_urls)
        log.event(
            "warn",
            "the member list keeps this member's previous peer URLs",
            peer_urls=",".join(plan.own.peer_urls),
            fix=f"etcdctl member update {format_id(plan.own.id)} --peer-urls={urls}",
        )
    await asyncio.to_thread(write_new_cluster, wal, plan)
    return replace(
        recovered,
        hard_state=plan.hard_state._replace(commit=plan.hard_state.commit + len(plan.changes)),
        entries=[entry for entry in recovered.entries if entry.index <= plan.hard_state.commit]
        + list(plan.changes),
    )


async def _check_is_gone(member: MemberInfo, cluster_id: int, tls: TlsOptions) -> None:
    """Raises BootstrapError if a member is running: there would be two clusters with the same ids."""
    for url in member.peer_urls:
        try:
            description = await describe_peer(url, tls, _DESCRIBE_TIMEOUT_MS)
        except PeerUnreachableError:
            continue
        if description.bootstrapped and description.cluster_id == cluster_id:
            raise BootstrapError(
                f"--force-new-cluster is only for a cluster whose other members are permanently lost, but "
                f"{member.name} ({format_id(member.id)}) answers at {url}. To only restart this member: "
                f"omit the flag. If most members are lost: stop those that still run, start the one with the "
                f"newest data with the flag, then remove the data of the others and add them again"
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


async def _with_discovered_members(config: ServerConfig) -> ServerConfig:
    """Returns the configuration with the members found by the discovery flags, if any are set.

    With a discovery service, waits until all members have registered. Raises BootstrapError.
    """
    try:
        if config.discovery_srv:
            from miniraft.server.discovery.srv import find_members

            found = await find_members(
                config.discovery_srv,
                config.discovery_srv_name,
                config.name,
                config.initial_advertise_peer_urls,
            )
            entries = [f"{name}={url}" for name, urls in found.items() for url in urls]
            for entry in entries:
                log.event("info", "got bootstrap from DNS for etcd-server", node=entry)
            return replace(config, initial_cluster=",".join(entries))
        if config.discovery_endpoints:
            from miniraft.server.discovery.service import join_cluster

            token = config.discovery_token
            log.event("info", "Bootstrapping cluster using v3 discovery.", discovery_token=token)
            members = await join_cluster(config)
            log.event("info", "discovery joined cluster successfully", cluster=members)
            return replace(config, initial_cluster=members, initial_cluster_token=token)
    except DiscoveryError as error:
        raise BootstrapError(f"discovery failed: {error}") from error
    return config
