"""Waits until a member is ready for clients, and logs what it is waiting for."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING

from miniraft.member.bootstrap import BootstrapError
from miniraft.raft.quorum import majority
from miniraft.server import log
from miniraft.server.bootstrap import check_earlier_incarnation

if TYPE_CHECKING:
    from miniraft.datadir.directory import DataDirectory
    from miniraft.server.bootstrap import BootstrapResult
    from miniraft.server.config.settings import ServerConfig
    from miniraft.server.node import Node
    from miniraft.server.tls.context import TlsOptions


_POLL_SECONDS = 0.01
_LOG_INTERVAL_SECONDS = 5.0
_INITIAL_BACKOFF_SECONDS = 0.05
_MAX_BACKOFF_SECONDS = 1.0
_WAIT_FOR_PEERS_SECONDS = 5.0


def is_ready(node: Node, config: ServerConfig) -> bool:
    """Whether the member knows a leader, has caught up, and is listed as started in the member list."""
    own = node.member.cluster.member(node.member.member_id)
    return bool(
        node.member.raft.leader
        and own is not None
        and own.name == config.name
        and own.client_urls == config.advertise_client_urls
        and node.member.raft.applied >= min(node.member.raft.committed, node.member.raft.durable)
    )


async def wait_until_ready(node: Node, config: ServerConfig) -> bool:
    """Returns True once the member is ready, False if it stopped before that."""
    log_at = time.monotonic() + _LOG_INTERVAL_SECONDS
    while not node.stopped.done():
        if is_ready(node, config):
            return True
        if time.monotonic() >= log_at:
            log_at += _LOG_INTERVAL_SECONDS
            _log_missing(node)
        await asyncio.sleep(_POLL_SECONDS)
    return False


def _log_missing(node: Node) -> None:
    voters = node.member.raft.config.voters
    quorum = majority(len(voters))
    connected = [
        node.service.name_of(voter) for voter in voters if node.connected_since_ms(voter) is not None
    ]
    missing = [
        node.service.name_of(voter)
        for voter in voters
        if voter != node.member.member_id and node.connected_since_ms(voter) is None
    ]
    reached = len(connected) + (node.member.member_id in voters)
    if not voters:
        message = "waiting for the leader to send this new member its data"
    elif reached < quorum:
        message = f"waiting for a majority: {reached} of {len(voters)} members are up, {quorum} are needed"
    else:
        message = "waiting for a leader, and for this member's client URLs to be registered"
    log.event("warn", message, connected=connected, missing=missing, leader=f"{node.member.raft.leader:x}")


async def shorten_first_election(node: Node) -> None:
    """Skips most of the first election timeout after a start, once another member is connected.

    This is what etcd does; before that, no other member could vote.
    """
    until = time.monotonic() + _WAIT_FOR_PEERS_SECONDS
    while time.monotonic() < until and not node.member.raft.leader and not node.stopped.done():
        if any(node.connected_since_ms(voter) is not None for voter in node.member.raft.config.voters):
            node.member.raft.shorten_first_timeout()
            return
        await asyncio.sleep(_POLL_SECONDS)


async def verify_peers(node: Node, started: BootstrapResult, folder: DataDirectory, tls: TlsOptions) -> None:
    """Asks every peer of a new cluster whether it knows this member from before.

    Messages are sent to a peer only after it has answered; see `PeerTransport`. If the member is refused
    before it has sent any, the data that this start created is removed.
    """
    may_have_sent = False

    async def verify(peer_id: int, urls: tuple[str, ...]) -> None:
        nonlocal may_have_sent
        backoff_seconds = _INITIAL_BACKOFF_SECONDS
        while not node.stopped.done():
            try:
                is_verified = await check_earlier_incarnation(
                    started.cluster_id, started.member_id, started.incarnation, urls, tls
                )
                if node.stopped.done():
                    return  # another peer has refused the member meanwhile: nothing more may be sent
                if is_verified:
                    folder.set_unverified(False)
                    may_have_sent = True
                    node.transport.verified(peer_id)
                    return
            except (BootstrapError, OSError) as error:
                if not may_have_sent and not started.is_restart:
                    folder.discard()
                node.fail(str(error))
                return
            await asyncio.sleep(backoff_seconds)
            backoff_seconds = min(2 * backoff_seconds, _MAX_BACKOFF_SECONDS)

    await asyncio.gather(*(verify(peer_id, urls) for peer_id, urls in started.unverified_peers.items()))
