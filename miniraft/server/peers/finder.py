"""Connects to a peer whose DNS record may be out of date.

A restarted pod has a new address, and DNS returns the old one, or none, for half a minute more. So if
connecting by name does not succeed quickly, a search tries two more addresses: the one at which the peer was
last reached, and the source of any incoming call that claims to be from the peer. Whoever answers there must
first prove that it has the peer's key (`address_book.py`). Searches run alongside the attempt by name, so an
impostor cannot delay that attempt.

TLS still checks the certificate against the listed name.
"""

from __future__ import annotations

import asyncio
import secrets
from asyncio.tasks import sleep
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.common.urls import parse_url
from miniraft.errors import EtcdError
from miniraft.pb import peer_pb2
from miniraft.server.network.names import addresses_of
from miniraft.server.peers.address_book import Claim, can_move
from miniraft.server.peers.dialing import PROVE, SERVICE, dial, prepare
from miniraft.server.reporting import log

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.server.network.calls import ClientConnection
    from miniraft.server.peers.address_book import KnownPeer
    from miniraft.server.peers.handshake import LocalMember
    from miniraft.server.tls.context import TlsOptions

_HEAD_START_SECONDS = 0.3  # of the name over other addresses
_RESOLVE_AGAIN_SECONDS = 1.0  # while the addresses of a name are silent
_PROOF_TIMEOUT_SECONDS = 10.0
_MAX_SEARCHES = 4  # at a time: anyone can call in a peer's name
_CHALLENGE_BYTES = 16


class Route(NamedTuple):
    """An open connection to a peer, its peer URL, and whether it was found by DNS or by a search."""

    url: str
    connection: ClientConnection
    is_by_name: bool


class Finder:
    """Opens connections to one peer."""

    def __init__(
        self, member_id: int, local: LocalMember, tls: TlsOptions, on_found: Callable[[], None]
    ) -> None:
        self._member_id = member_id
        self._local = local
        self._tls = tls
        self._on_found = on_found
        self._resolved: set[str] = set()  # the result of the last lookup
        self._searches: dict[str, asyncio.Task[None]] = {}  # by address
        self._found: Route | None = None
        self._interruption: asyncio.Timeout | None = None  # of the attempt by name

    async def connect(self, url: str, timeout_seconds: float) -> Route:
        """Connects to `url`, unless a search finds the peer first. Raises the errors of `dial`."""
        if self._found is None:
            try:
                async with asyncio.timeout(None) as self._interruption:
                    return Route(url, await self._dial_by_name(url, timeout_seconds), is_by_name=True)
            except TimeoutError:
                if self._found is None:
                    raise
            finally:
                self._interruption = None
        found, self._found = self._found, None
        return found

    def search(self, contact: KnownPeer, address: str) -> None:
        """Looks for the peer at an IP address in the background; if it is there, `connect` returns that.

        `contact` has the peer's URL and the key that it must prove to own.
        """
        searches = self._searches = {known: task for known, task in self._searches.items() if not task.done()}
        if self._found is None and address not in searches and len(searches) < _MAX_SEARCHES:
            searches[address] = asyncio.get_running_loop().create_task(self._search(contact, address))

    def stop(self) -> None:
        """Ends all searches."""
        for task in self._searches.values():
            task.cancel()
        if self._found is not None:
            self._found.connection.close()
            self._found = None

    async def dial_proven(self, contact: KnownPeer, address: str) -> ClientConnection:
        """Connects to `address`, and has whoever answers prove that it has the peer's key.

        Raises EtcdError, OSError or ValueError if the connection or the proof fails.
        """
        claim = Claim(self._local.cluster_id, self._member_id, address, secrets.token_bytes(_CHALLENGE_BYTES))
        question = peer_pb2.ProveRequest(challenge=claim.challenge).SerializeToString()
        async with asyncio.timeout(_PROOF_TIMEOUT_SECONDS):
            connection = await dial(contact.url, self._tls, address)
        try:
            answer = await connection.ask(SERVICE + PROVE, question, int(_PROOF_TIMEOUT_SECONDS * 1000))
            _check_proof(answer, claim, contact)
        except BaseException:
            connection.close()
            raise
        return connection

    async def _search(self, contact: KnownPeer, address: str) -> None:
        await sleep(_HEAD_START_SECONDS)
        if address in self._resolved:
            return
        try:
            connection = await self.dial_proven(contact, address)
        except (EtcdError, OSError, ValueError) as error:
            fields = {"url": contact.url, "address": address, "error": repr(error)}
            log.event("debug", "peer is not at this address", logger="peer", **fields)
            return
        if self._found is not None:
            connection.close()
            return
        self._found = Route(contact.url, connection, is_by_name=False)
        self._on_found()
        if self._interruption is not None:
            _expire(self._interruption)

    async def _dial_by_name(self, url: str, timeout_seconds: float) -> ClientConnection:
        self._resolved = set()  # if the lookup is slow or fails
        self._resolved = await prepare(url)
        async with asyncio.timeout(timeout_seconds) as limit:
            watching = asyncio.get_running_loop().create_task(self._expire_if_moved(url, limit))
            try:
                return await dial(url, self._tls)
            finally:
                watching.cancel()

    async def _expire_if_moved(self, url: str, limit: asyncio.Timeout) -> None:
        """Ends the attempt under `limit` as soon as DNS returns other addresses for the host of `url`.

        An address that was given up does not even refuse connections, so the attempt would have to time out.
        """
        while can_move(url):
            await sleep(_RESOLVE_AGAIN_SECONDS)
            addresses = dict(await addresses_of(parse_url(url.rstrip("/")).host))
            if addresses and self._resolved.isdisjoint(addresses):
                _expire(limit)
                return


def _check_proof(answer: bytes, claim: Claim, contact: KnownPeer) -> None:
    with suppress(DecodeError):
        if claim.is_signed(peer_pb2.ProveReply.FromString(answer).signature, contact.public_key):
            return
    raise ConnectionAbortedError(f"the program at {claim.address} is not the member of {contact.url}")


def _expire(limit: asyncio.Timeout) -> None:
    if not limit.expired():
        limit.reschedule(0)
