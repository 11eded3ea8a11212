"""How a member finds its cluster without --self-heal: as in etcd, by the flags of its first start.

| data directory | --initial-cluster-state | what happens                                                |
|----------------|-------------------------|-------------------------------------------------------------|
| has a log      | ignored                 | it restarts as the member that the log names                |
| empty          | new                     | it waits for peers that may run but cannot be asked         |
|                |                         | (`presence.py`), and forms a new cluster unless one objects.|
|                |                         | A member that was removed and added again joins             |
| empty          | existing                | it asks the others for its id, and waits for the leader     |

Peers that are down now can object later, by the same rule: `member/identity/recognition.py`.
"""

from __future__ import annotations

import time
from asyncio.tasks import sleep
from dataclasses import replace
from random import SystemRandom
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Cause, Fix
from miniraft.common.procedures import MISMATCH_RECIPE, PROMOTE
from miniraft.member.host import PeerUnreachableError
from miniraft.member.identity.ids import format_id, new_identity
from miniraft.member.position import load_position
from miniraft.member.start.bootstrap import (
    BootstrapError,
    check_objections,
    find_own_member,
    new_cluster,
    was_added_again,
)
from miniraft.server.config.checks import explain_disagreement
from miniraft.server.config.settings import DEFAULT_PEER_URLS
from miniraft.server.discovery import DiscoveryError
from miniraft.server.network.names import await_match, describe_unresolved, find_match
from miniraft.server.peers import introductions
from miniraft.server.peers.questions import describe_peer
from miniraft.server.reporting import log
from miniraft.server.start.placement import Bootstrap, Join, Placement
from miniraft.server.start.presence import Search, may_be_running

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from miniraft.member.identity.ids import DirectoryIdentity
    from miniraft.member.identity.introduction import Introduction
    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.member.start.bootstrap import FirstState
    from miniraft.pb import peer_pb2
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.tls.context import TlsOptions
    from miniraft.storage.log.recovery import RecoveredLog
    from miniraft.storage.store import Store

_DESCRIBE_TIMEOUT_MS = 1000
_MAX_DESCRIBE_TIMEOUT_MS = 10_000  # as in etcd; reached by doubling, so that a silent member delays little
_JOIN_SECONDS = 30.0
_JOIN_PAUSE_SECONDS = 0.5


class ByFlags(Placement):
    """The placement without --self-heal: bootstraps or joins as the module's table says."""

    _config: ServerConfig  # both set by `begin_run`
    _tls: TlsOptions

    def begin_run(self, config: ServerConfig, tls: TlsOptions) -> ServerConfig:
        self._config = config
        self._tls = tls
        return config

    async def place_empty(self, _store: Store) -> Bootstrap | Join:
        config = await _with_discovered_members(self._config)
        if config.initial_cluster_state == "existing":
            return await _join_cluster(config, self._tls)
        return await _form_cluster(config, self._tls)

    async def place_restarted(
        self, recovered: RecoveredLog, store: Store, _identity: DirectoryIdentity
    ) -> tuple[MemberInfo, ...]:
        if load_position(store).index:
            return ()
        # It was stopped before it received anything from the leader, so it does not know its peers yet.
        return await fetch_members(self._config, self._tls, recovered.metadata.cluster_id)


async def _form_cluster(config: ServerConfig, tls: TlsOptions) -> Bootstrap | Join:
    first = new_cluster(config.initial_members, config.name, config.initial_cluster_token)
    if config.discovery_srv:  # SRV records have no member names, and all members must start with equal data
        first = first._replace(members=tuple(member._replace(name="") for member in first.members))
    peers = await _running_peers(first, tls)
    if was_added_again(first, peers):
        return await _join_cluster(config, tls)
    identity = new_identity(SystemRandom())
    check_objections(first, config.name, identity, peers)
    return Bootstrap(first, identity)


async def _join_cluster(config: ServerConfig, tls: TlsOptions) -> Join:
    urls = config.initial_members.get(config.name, config.initial_advertise_peer_urls)

    async def lists_this_member(answer: peer_pb2.DescribeReply) -> bool:
        return (await find_match(urls, [member.peer_urls for member in answer.members])).position is not None

    description = await _find_cluster(config, tls, lists_this_member)
    members, peer = introductions.members_in(description), introductions.in_description(description)
    match = await await_match(urls, [member.peer_urls for member in members])
    if match.unresolved:
        raise BootstrapError(
            Advice(
                Cause("dns"),
                f"cannot tell which member of the running cluster has the peer URLs {','.join(urls)}: "
                f"{describe_unresolved(match)}",
                Fix(". "),
                "Add the name to DNS, or write the URLs in --initial-cluster as "
                "'etcdctl member list' shows them; if this member is not listed, add it with "
                f"'etcdctl-py member add --learner'; {PROMOTE}",
            )
        )
    if match.position is not None:
        urls = members[match.position].peer_urls
    try:
        own = find_own_member(members, config.name, urls, has_leader=peer.has_leader)
    except BootstrapError:
        await _check_flags_agree(config)  # with a copied --name, that remedy would be about another member
        raise
    return Join(own, description.cluster_id, peer.directory.lineage, members)


async def _check_flags_agree(config: ServerConfig) -> None:
    """Raises BootstrapError if this member advertises other URLs than --initial-cluster has for its name."""
    advertised = config.initial_advertise_peer_urls
    listed = config.initial_members.get(config.name, advertised)
    if advertised != DEFAULT_PEER_URLS and (await find_match(advertised, [listed])).position is None:
        raise BootstrapError(
            Advice(
                Cause("initial-cluster"),
                f"the running cluster awaits no member at {','.join(listed)}, which --initial-cluster has "
                f"for {config.name}, and this member advertises {','.join(advertised)}",
                Fix(),
                explain_disagreement(config),
            )
        )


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
        raise BootstrapError(Advice(Cause("discovery"), f"discovery failed: {error}")) from error
    return config


# Queries to peers ---------------------------------------------------------------------------
async def _running_peers(
    first: FirstState, tls: TlsOptions
) -> list[tuple[Introduction, Sequence[MemberInfo]]]:
    """Returns the introduction and member list of each other initial member that is already running.

    Waits as long as one may be running but cannot be asked: it may have the data of this cluster.
    """
    others = [member for member in first.members if member.id != first.member_id]
    findings = await may_be_running(others, Search(tls, is_first_start=True))
    answers = [finding.description for finding in findings.values() if finding.description is not None]
    return [(introductions.in_description(answer), introductions.members_in(answer)) for answer in answers]


async def _find_cluster(
    config: ServerConfig, tls: TlsOptions, is_preferred: Callable[[peer_pb2.DescribeReply], Awaitable[bool]]
) -> peer_pb2.DescribeReply:
    """Asks the other members of --initial-cluster until one describes a running cluster; returns that.

    An answer for which `is_preferred` is true wins: others may be from a lagging follower or another cluster.
    Raises BootstrapError after a timeout.
    """
    urls = other_urls(config)
    if not urls:
        raise BootstrapError(
            Advice(
                Cause("member-list-mismatch"),
                "--initial-cluster-state=existing needs the other members in --initial-cluster",
                Fix(),
                "'etcdctl member add' prints the value to use",
            )
        )
    fix = "start the other members, or correct --initial-cluster"
    if config.initial_cluster_state == "existing":
        fix += (
            ". With --initial-cluster-state=existing, a member only joins a running cluster. If it had data, "
            "check --data-dir. Only if the cluster has never run, start all members with the state 'new'"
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
                if await is_preferred(description):
                    return description
                known = description
            answers[url] = f"{url} is still starting and does not know its cluster yet"
        if known is not None:
            return known
        if timeout_ms == _DESCRIBE_TIMEOUT_MS:
            log.event(
                "warn",
                "no member of the cluster answers yet, retrying",
                cause="cannot-join",
                answers=list(answers.values()),
                fix=fix,
            )
        timeout_ms = min(2 * timeout_ms, _MAX_DESCRIBE_TIMEOUT_MS)
        await sleep(_JOIN_PAUSE_SECONDS)
    raise BootstrapError(
        Advice(
            Cause("cannot-join"),
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given "
            f"URLs ({'; '.join(answers.values())})",
            Fix("; "),
            fix,
        )
    )


async def fetch_members(config: ServerConfig, tls: TlsOptions, cluster_id: int) -> tuple[MemberInfo, ...]:
    """Fetches the member list from one of the other members. Raises BootstrapError."""

    async def is_own_cluster(answer: peer_pb2.DescribeReply) -> bool:
        return answer.cluster_id == cluster_id

    description = await _find_cluster(config, tls, is_own_cluster)
    if description.cluster_id != cluster_id:
        raise BootstrapError(
            Advice(
                Cause("cluster-id-mismatch"),
                f"cluster ID mismatch: the data directory belongs to cluster {format_id(cluster_id)}, "
                f"{description.member_name} to cluster {format_id(description.cluster_id)}",
                Fix("; "),
                f"check --initial-cluster and --data-dir. If both are right, see {MISMATCH_RECIPE}",
            )
        )
    return introductions.members_in(description)


def other_urls(config: ServerConfig) -> list[str]:
    """Returns the peer URLs of the other members in --initial-cluster."""
    own = set(config.initial_advertise_peer_urls)
    listed = config.initial_peer_urls.items()
    return [url for name, urls in listed for url in urls if name != config.name and url not in own]
