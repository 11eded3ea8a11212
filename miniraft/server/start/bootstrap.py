"""Decides how a member starts, from its data directory, its flags and the answers of its peers.

| data directory | --initial-cluster-state | what happens                                           |
|----------------|-------------------------|--------------------------------------------------------|
| has a log      | ignored                 | restart with the identity stored in the log; with      |
|                |                         | --force-new-cluster the member continues alone, if     |
|                |                         | the others are really gone. A damaged or missing       |
|                |                         | keyspace is replaced by a copy of another member's     |
|                |                         | (`keyspace_replacement`)                               |
| empty          | new                     | forms a new cluster, unless a peer objects: then the   |
|                |                         | start fails with instructions. A member that was       |
|                |                         | removed and added again joins                          |
| empty          | existing                | asks the others for this member's id, starts empty     |
|                |                         | and waits for the leader                               |

With --self-heal, `member/healing/decisions.py` decides about an empty directory instead, and may set a full
one aside. Peers that are down now can object later, by the same rule: `member/identity/recognition.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from dataclasses import dataclass, replace
from random import SystemRandom
from typing import TYPE_CHECKING

from miniraft.datadir.directory import DataDirectoryError
from miniraft.member.host import PeerUnreachableError
from miniraft.member.identity.ids import DirectoryIdentity, forced_identity, format_id, new_identity
from miniraft.member.position import load_position
from miniraft.member.start.bootstrap import (
    FIRST_INDEX,
    NOTHING,
    BootstrapError,
    check_objections,
    find_own_member,
    new_cluster,
    plan_new_cluster,
    seed_store,
    was_added_again,
)
from miniraft.raft.quorum import majority
from miniraft.raft.state import NO_MEMBER, HardState
from miniraft.server.discovery import DiscoveryError
from miniraft.server.network.names import await_match, describe_unresolved, find_match
from miniraft.server.peers import introductions
from miniraft.server.peers.questions import describe_peer
from miniraft.server.reporting import log
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import RecoveredLog

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from miniraft.datadir.directory import DataDirectory
    from miniraft.datadir.lmdb_store import LmdbStore
    from miniraft.member.healing.decisions import Place
    from miniraft.member.identity.introduction import Introduction
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.member.start.bootstrap import FirstState, NewCluster
    from miniraft.pb import peer_pb2
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.start.self_heal import SelfHeal
    from miniraft.server.tls.context import TlsOptions
    from miniraft.storage.log.write_ahead_log import WriteAheadLog


_DESCRIBE_TIMEOUT_MS = 1000
_MAX_DESCRIBE_TIMEOUT_MS = 10_000  # as in etcd; reached by doubling, so that a silent member delays little
_JOIN_SECONDS = 30.0
_JOIN_PAUSE_SECONDS = 0.5


class DisownedError(Exception):
    """The start has ended because the data directory has to be set aside, which needs it closed."""

    def __init__(self, *, has_data: bool) -> None:
        super().__init__()
        self.has_data = has_data


@dataclass(slots=True)
class BootstrapResult:
    """The parts from which a node is created."""

    cluster_id: int
    member_id: int
    wal: WriteAheadLog
    recovered: RecoveredLog
    store: LmdbStore
    identity: DirectoryIdentity
    assumed_members: tuple[MemberInfo, ...] = ()  # the member list received from a peer, before joining
    is_restart: bool = False


async def bootstrap(
    config: ServerConfig, folder: DataDirectory, tls: TlsOptions, self_heal: SelfHeal | None = None
) -> BootstrapResult:
    """Opens or creates the log and the store, and determines the member's identity.

    Raises BootstrapError, WalError, OSError; their messages say what to do. Raises DisownedError.
    """
    if folder.has_log():
        return await _restart(config, folder, tls, self_heal)
    if config.force_new_cluster:
        raise BootstrapError(
            f"--force-new-cluster creates a cluster from the data of one member, but there is no log in "
            f"{folder.wal}: point --data-dir (and --wal-dir) at that member's data directory, "
            "or omit the flag"
        )
    with contextlib.ExitStack() as opened:
        store = await asyncio.to_thread(folder.open_keyspace)
        opened.callback(store.close)
        _check_store_has_log(folder, store)
        if self_heal is not None and load_position(store).index:
            raise DisownedError(has_data=False)  # an interrupted founding, whose ids are not drawn again
        opened.callback(folder.discard)
        if self_heal is not None:
            started = await _take_place(config, folder, store, await self_heal.find_place(None))
        else:
            config = await _with_discovered_members(config)
            make = _join_cluster if config.initial_cluster_state == "existing" else _form_cluster
            started = await make(config, folder, store, tls)
        opened.pop_all()
    return started


# Restart ------------------------------------------------------------------------------------
async def _restart(
    config: ServerConfig, folder: DataDirectory, tls: TlsOptions, self_heal: SelfHeal | None
) -> BootstrapResult:
    wal, recovered = await asyncio.to_thread(folder.open_log)
    cluster_id, member_id = recovered.metadata
    ignored = ": --initial-cluster, --initial-cluster-state and --initial-cluster-token are ignored"
    briefly = "; the --initial-cluster flags are ignored"
    log.event(
        "info",
        f"restarting from the data directory{'' if self_heal else ignored}",
        brief=f"restarting from the data in {folder.root}{'' if self_heal else briefly}",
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
        identity = _identity_at_restart(config, folder)
        started = BootstrapResult(cluster_id, member_id, wal, recovered, store, identity, is_restart=True)
        if config.force_new_cluster:
            await _force(config, folder, started, tls)
        elif self_heal is not None:
            from miniraft.member.healing.decisions import Holding  # loaded with --self-heal only

            place = await self_heal.find_place(Holding.on_disk(recovered, store, identity))
            started.assumed_members = place.cluster.members
        elif not load_position(store).index:
            # It was stopped before it received anything from the leader, so it does not know its peers yet.
            started.assumed_members = await fetch_members(config, tls, cluster_id)
        opened.pop_all()
    return started


def _identity_at_restart(config: ServerConfig, folder: DataDirectory) -> DirectoryIdentity:
    try:
        return folder.read_identity()
    except DataDirectoryError:
        if not config.force_new_cluster:
            raise
        return DirectoryIdentity()


# First start --------------------------------------------------------------------------------
async def _form_cluster(
    config: ServerConfig, folder: DataDirectory, store: LmdbStore, tls: TlsOptions
) -> BootstrapResult:
    first = new_cluster(config.initial_members, config.name, config.initial_cluster_token)
    if config.discovery_srv:  # SRV records have no member names, and all members must start with equal data
        first = first._replace(members=tuple(member._replace(name="") for member in first.members))
    peers = await _running_peers(first, tls)
    if was_added_again(first, peers):
        return await _join_cluster(config, folder, store, tls)
    identity = new_identity(SystemRandom())
    check_objections(first, config.name, identity, peers)
    return await _found(folder, store, first, identity)


async def _take_place(
    config: ServerConfig, folder: DataDirectory, store: LmdbStore, place: Place
) -> BootstrapResult:
    if place.member is not None:
        seen = place.cluster
        return await _join_as(folder, store, place.member, seen.cluster_id, seen.lineage, seen.members)
    random = SystemRandom()
    # New ids, so that no volume left over from an earlier cluster at these addresses passes for a member's.
    token = f"{config.initial_cluster_token} {random.getrandbits(64)}"
    first = new_cluster({config.name: config.initial_members[config.name]}, config.name, token)
    return await _found(folder, store, first, new_identity(random))


async def _found(
    folder: DataDirectory, store: LmdbStore, first: FirstState, identity: DirectoryIdentity
) -> BootstrapResult:
    seed_store(store, first)
    await asyncio.to_thread(store.commit_now)
    metadata = WalMetadata(first.cluster_id, first.member_id)
    wal = await asyncio.to_thread(folder.create_log, metadata, first.snapshot, identity)
    names = ", ".join(sorted(member.name or format_id(member.id) for member in first.members))
    log.event(
        "info",
        "forming a new cluster",
        brief=f"forming a new cluster {format_id(first.cluster_id)} of {names}",
        cluster_id=format_id(first.cluster_id),
        member_id=format_id(first.member_id),
        members={member.name or format_id(member.id): ",".join(member.peer_urls) for member in first.members},
        quorum=majority(len(first.members)),
    )
    hard_state = HardState(first.snapshot.term, NO_MEMBER, first.snapshot.index)
    recovered = RecoveredLog(metadata, hard_state, first.snapshot, [])
    return BootstrapResult(first.cluster_id, first.member_id, wal, recovered, store, identity)


async def _join_cluster(
    config: ServerConfig, folder: DataDirectory, store: LmdbStore, tls: TlsOptions
) -> BootstrapResult:
    urls = config.initial_members.get(config.name, config.initial_advertise_peer_urls)

    async def lists_this_member(answer: peer_pb2.DescribeReply) -> bool:
        return (await find_match(urls, [one.peer_urls for one in answer.members])).position is not None

    description = await _find_cluster(config, tls, lists_this_member)
    members, peer = introductions.members_in(description), introductions.in_description(description)
    match = await await_match(urls, [member.peer_urls for member in members])
    if match.unresolved:
        raise BootstrapError(
            f"cannot tell which member of the running cluster has the peer URLs {','.join(urls)}: "
            f"{describe_unresolved(match)}. Add the name to DNS, or write the URLs in --initial-cluster as "
            "'etcdctl member list' shows them; if this member is not listed, add it with 'etcdctl member add'"
        )
    if match.position is not None:
        urls = members[match.position].peer_urls
    own = find_own_member(members, config.name, urls, has_leader=peer.has_leader)
    return await _join_as(folder, store, own, description.cluster_id, peer.directory.lineage, members)


async def _join_as(
    folder: DataDirectory,
    store: LmdbStore,
    own: MemberInfo,
    cluster_id: int,
    lineage: int,
    members: tuple[MemberInfo, ...],
) -> BootstrapResult:
    identity = new_identity(SystemRandom(), lineage)
    metadata = WalMetadata(cluster_id, own.id)
    wal = await asyncio.to_thread(folder.create_log, metadata, NOTHING, identity)
    log.event(
        "info",
        "joining an existing cluster",
        cluster_id=format_id(cluster_id),
        member_id=format_id(own.id),
        learner=own.is_learner,
    )
    recovered = RecoveredLog(metadata, HardState(0, NO_MEMBER, 0), NOTHING, [])
    return BootstrapResult(cluster_id, own.id, wal, recovered, store, identity, members)


# Queries to peers ---------------------------------------------------------------------------
async def _running_peers(
    first: FirstState, tls: TlsOptions
) -> list[tuple[Introduction, Sequence[MemberInfo]]]:
    """Returns what answers at the other addresses of a new cluster, each with its member list."""
    others = [member for member in first.members if member.id != first.member_id]
    answers = await asyncio.gather(*(_describe(member.peer_urls, tls) for member in others))
    return [
        (introductions.in_description(answer), introductions.members_in(answer))
        for answer in answers
        if answer is not None
    ]


async def _describe(urls: Sequence[str], tls: TlsOptions) -> peer_pb2.DescribeReply | None:
    """Returns the description of the member at one of these URLs, or None if it is down or still starting."""
    for url in urls:
        with contextlib.suppress(PeerUnreachableError):
            description = await describe_peer(url, tls, _DESCRIBE_TIMEOUT_MS)
            if description.bootstrapped:
                return description
    return None


async def _find_cluster(
    config: ServerConfig, tls: TlsOptions, is_wanted: Callable[[peer_pb2.DescribeReply], Awaitable[bool]]
) -> peer_pb2.DescribeReply:
    """Asks the other members of --initial-cluster until one knows its cluster.

    An answer that `is_wanted` is preferred: another one may be from a follower that lags, or from a stranger.
    """
    urls = other_urls(config)
    if not urls:
        raise BootstrapError(
            "--initial-cluster-state=existing needs the other members in --initial-cluster: "
            "'etcdctl member add' prints the value to use"
        )
    answers: dict[str, str] = {}
    known: peer_pb2.DescribeReply | None = None
    timeout_ms, deadline = _DESCRIBE_TIMEOUT_MS, time.monotonic() + _JOIN_SECONDS
    while time.monotonic() < deadline:
        for url in urls:
            try:
                description = await describe_peer(url, tls, timeout_ms)
            except PeerUnreachableError as error:
                answers[url] = str(error)
                continue
            if description.bootstrapped:
                if await is_wanted(description):
                    return description
                known = description
            answers[url] = f"{url} is still starting and does not know its cluster yet"
        if known is not None:
            return known
        if timeout_ms == _DESCRIBE_TIMEOUT_MS:
            log.event(
                "warn", "no member of the cluster answers yet, retrying", answers=list(answers.values())
            )
        timeout_ms = min(2 * timeout_ms, _MAX_DESCRIBE_TIMEOUT_MS)
        await asyncio.sleep(_JOIN_PAUSE_SECONDS)
    raise BootstrapError(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given "
        f"URLs ({'; '.join(answers.values())}); start the other members, or correct --initial-cluster"
    )


async def fetch_members(config: ServerConfig, tls: TlsOptions, cluster_id: int) -> tuple[MemberInfo, ...]:
    """Fetches the member list from one of the other members. Raises BootstrapError."""

    async def is_own_cluster(answer: peer_pb2.DescribeReply) -> bool:
        return answer.cluster_id == cluster_id

    description = await _find_cluster(config, tls, is_own_cluster)
    if description.cluster_id != cluster_id:
        raise BootstrapError(
            f"cluster ID mismatch: the data directory belongs to cluster {format_id(cluster_id)}, "
            f"{description.member_name} to cluster {format_id(description.cluster_id)}; correct "
            f"--initial-cluster, or start with an empty data directory"
        )
    return introductions.members_in(description)


def other_urls(config: ServerConfig) -> list[str]:
    """Returns the peer URLs of the other members in --initial-cluster."""
    own = set(config.initial_advertise_peer_urls)
    listed = config.initial_members.items()
    return [url for name, urls in listed for url in urls if name != config.name and url not in own]


# The disk -----------------------------------------------------------------------------------
def store_identity(folder: DataDirectory, identity: DirectoryIdentity) -> bool:
    """See `Recognition.store_identity`."""
    try:
        folder.set_identity(identity)
    except OSError as error:
        log.event("warn", "cannot update the identity of the data directory", error=str(error))
        return False
    return True


def _check_store_has_log(folder: DataDirectory, store: LmdbStore) -> None:
    """Raises BootstrapError for a keyspace without its log, which must not be used for a first start."""
    index = load_position(store).index
    if index > FIRST_INDEX:
        raise BootstrapError(
            f"{folder.store_file} holds a keyspace up to log entry {index}, but there is no log in "
            f"{folder.wal}: point --wal-dir at it, or start with an empty data directory after "
            f"'etcdctl member remove' and 'etcdctl member add'"
        )


async def _force(
    config: ServerConfig, folder: DataDirectory, started: BootstrapResult, tls: TlsOptions
) -> None:
    """Makes this member the only one of its cluster, with a new lineage; updates `started`.

    Raises BootstrapError if another member is running or this one cannot form a cluster alone;
    RestoreError, OSError.
    """
    recovered = started.recovered
    plan = plan_new_cluster(recovered, started.store, config.max_learners)
    cluster_id = recovered.metadata.cluster_id
    await asyncio.gather(*(_check_is_gone(member, cluster_id, tls) for member in plan.others))
    identity = started.identity
    if plan.is_needed or identity.is_catching_up or not identity.is_established or not identity.id:
        # Before the log: half of the plan must not meet the other members as if nothing had happened.
        started.identity = forced_identity(plan.own.directory_id or started.identity.id, SystemRandom())
        await asyncio.to_thread(folder.set_identity, started.identity)
    remedy = "remove the flag before adding members: the next start with it would remove them again"
    if not plan.is_needed:
        log.event("warn", "--force-new-cluster: this is already the only member", fix=remedy)
        return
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
    await asyncio.to_thread(write_new_cluster, started.wal, plan)
    started.recovered = replace(
        recovered,
        hard_state=plan.hard_state._replace(commit=plan.hard_state.commit + len(plan.changes)),
        entries=[entry for entry in recovered.entries if entry.index <= plan.hard_state.commit]
        + list(plan.changes),
    )


async def _check_is_gone(member: MemberInfo, cluster_id: int, tls: TlsOptions) -> None:
    """Raises BootstrapError if a member is running: there would be two clusters with the same ids."""
    description = await _describe(member.peer_urls, tls)
    if description is not None and description.cluster_id == cluster_id:
        raise BootstrapError(
            f"--force-new-cluster is only for a cluster whose other members are permanently lost, but "
            f"{member.name} ({format_id(member.id)}) answers at {','.join(member.peer_urls)}. To only "
            "restart this member: omit the flag. If most members are lost: stop those that still run, start "
            "the one with the newest data with the flag, then remove the data of the others and add them "
            "again"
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
