"""Opens the log and the keyspace of a member, or creates them as its `Placement` decides.

With --force-new-cluster, a member that has a log continues alone, if the others are really gone.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass, replace
from random import SystemRandom
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Cause, Fix, Setting, Steps, Task
from miniraft.datadir.directory import DataDirectoryError
from miniraft.member.identity.ids import DirectoryIdentity, forced_identity, format_id, new_identity
from miniraft.member.identity.remedies import REPLACE_THIS
from miniraft.member.position import load_position
from miniraft.member.start.bootstrap import FIRST_INDEX, NOTHING, BootstrapError, plan_new_cluster, seed_store
from miniraft.raft.quorum import majority
from miniraft.raft.state import NO_MEMBER, HardState
from miniraft.server.reporting import log
from miniraft.server.start.by_flags import describe_running
from miniraft.server.start.placement import Bootstrap
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import RecoveredLog

if TYPE_CHECKING:
    from miniraft.datadir.directory import DataDirectory
    from miniraft.datadir.keyspace.lmdb_store import LmdbStore
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.member.start.bootstrap import NewCluster
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.start.placement import Join, Placement
    from miniraft.server.tls.context import TlsOptions
    from miniraft.storage.log.write_ahead_log import WriteAheadLog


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
    config: ServerConfig, directory: DataDirectory, tls: TlsOptions, placement: Placement
) -> BootstrapResult:
    """Opens or creates the log and the store, and determines the member's identity.

    Raises BootstrapError, WalError, OSError; their messages say what to do. Raises DisownedError.
    """
    if directory.has_log():
        return await _restart(config, directory, tls, placement)
    if config.force_new_cluster:
        raise BootstrapError(
            Advice(
                Cause("force-refused"),
                Setting("--force-new-cluster"),
                f" creates a cluster from the data of one member, but there is no log in {directory.wal}",
                Fix(),
                Steps(
                    Task.RECOVER_MAJORITY,
                    "point --data-dir (and --wal-dir) at that member's data directory, or omit the flag",
                ),
            )
        )
    with contextlib.ExitStack() as opened:
        store = await asyncio.to_thread(directory.open_keyspace)
        opened.callback(store.close)
        _check_store_has_log(directory, store)
        opened.callback(directory.discard)
        place = await placement.place_empty(store)
        if isinstance(place, Bootstrap):
            started = await _bootstrap(directory, store, place)
        else:
            started = await _join(directory, store, place)
        opened.pop_all()
    return started


# Restart ------------------------------------------------------------------------------------
async def _restart(
    config: ServerConfig, directory: DataDirectory, tls: TlsOptions, placement: Placement
) -> BootstrapResult:
    wal, recovered = await asyncio.to_thread(directory.open_log)
    cluster_id, member_id = recovered.metadata
    message, brief = "restarting from the data directory", f"restarting from the data in {directory.root}"
    if placement.ignores_flags_at_restart:
        message += ": --initial-cluster, --initial-cluster-state and --initial-cluster-token are ignored"
        brief += "; the --initial-cluster flags are ignored"
    log.event(
        "info",
        message,
        brief=brief,
        data_dir=str(directory.root),
        cluster_id=format_id(cluster_id),
        member_id=format_id(member_id),
        commit_index=recovered.hard_state.commit,
        entries=len(recovered.entries),
    )
    with contextlib.ExitStack() as opened:  # closed again if the start fails
        opened.callback(wal.close)
        store = await asyncio.to_thread(directory.open_keyspace, recovered)
        opened.callback(store.close)
        await asyncio.to_thread(
            directory.defragment_at_start, store, config.bootstrap_defrag_threshold_megabytes
        )
        identity = _identity_at_restart(config, directory)
        started = BootstrapResult(cluster_id, member_id, wal, recovered, store, identity, is_restart=True)
        if config.force_new_cluster:
            await _force(config, directory, started, tls)
        else:
            started.assumed_members = await placement.place_restarted(recovered, store, identity)
        opened.pop_all()
    return started


def _identity_at_restart(config: ServerConfig, directory: DataDirectory) -> DirectoryIdentity:
    try:
        return directory.read_identity()
    except DataDirectoryError:
        if not config.force_new_cluster:
            raise
        return DirectoryIdentity()


# First start --------------------------------------------------------------------------------
async def _bootstrap(directory: DataDirectory, store: LmdbStore, place: Bootstrap) -> BootstrapResult:
    first, identity = place
    seed_store(store, first)
    await asyncio.to_thread(store.commit_now)
    metadata = WalMetadata(first.cluster_id, first.member_id)
    wal = await asyncio.to_thread(directory.create_log, metadata, first.snapshot, identity)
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


async def _join(directory: DataDirectory, store: LmdbStore, place: Join) -> BootstrapResult:
    own, cluster_id, lineage, members = place
    identity = new_identity(SystemRandom(), lineage)
    metadata = WalMetadata(cluster_id, own.id)
    wal = await asyncio.to_thread(directory.create_log, metadata, NOTHING, identity)
    log.event(
        "info",
        "joining an existing cluster",
        cluster_id=format_id(cluster_id),
        member_id=format_id(own.id),
        learner=own.is_learner,
    )
    recovered = RecoveredLog(metadata, HardState(0, NO_MEMBER, 0), NOTHING, [])
    return BootstrapResult(cluster_id, own.id, wal, recovered, store, identity, members)


# The disk -----------------------------------------------------------------------------------
def store_identity(directory: DataDirectory, identity: DirectoryIdentity) -> bool:
    """Saves the data directory's identity; returns False, after a warning, if that fails."""
    try:
        directory.set_identity(identity)
    except OSError as error:
        log.event(
            "warn",
            "cannot update the identity of the data directory",
            cause="identity-not-saved",
            error=str(error),
        )
        return False
    return True


def _check_store_has_log(directory: DataDirectory, store: LmdbStore) -> None:
    """Raises BootstrapError for a keyspace without its log, which must not be used for a first start."""
    index = load_position(store).index
    if index > FIRST_INDEX:
        raise BootstrapError(
            Advice(
                Cause("wal-missing"),
                f"{directory.store_file} holds a keyspace up to log entry {index}, but there is no log in "
                f"{directory.wal}",
                Fix(),
                Setting("--wal-dir", "point {} at it, or "),
                "if the log is lost, ",
                REPLACE_THIS,
            )
        )


async def _force(
    config: ServerConfig, directory: DataDirectory, started: BootstrapResult, tls: TlsOptions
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
        await asyncio.to_thread(directory.set_identity, started.identity)
    remedy = "remove the flag before adding members: the next start with it would remove them again"
    if not plan.is_needed:
        log.event(
            "warn",
            "--force-new-cluster: this is already the only member",
            cause="forced-new-cluster",
            fix=remedy,
        )
        return
    log.event(
        "warn",
        "forcing restart member",
        cause="forced-new-cluster",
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
    description = await describe_running(member.peer_urls, tls)
    if description is not None and description.cluster_id == cluster_id:
        raise BootstrapError(
            Advice(
                Cause("force-refused"),
                f"--force-new-cluster is only for a cluster whose other members are permanently lost, but "
                f"{member.name} ({format_id(member.id)}) answers at {','.join(member.peer_urls)}",
                Fix(". "),
                "To only "
                "restart this member: omit the flag. If most members are lost: stop those that "
                "still run, start "
                "the one with the newest data with the flag, then remove the data of the others and add them "
                "again",
            )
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
