"""Logs what happens to the link to one peer, without repeating itself. It decides nothing for the link."""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.absence import Evidence
from miniraft.http.http2.connection import CONNECTION_LOST
from miniraft.server.peers.diagnosis import evidence_in, explain_failure
from miniraft.server.peers.handshake import TRANSIENT, PeerRefusal, RefusalKind, describe_member
from miniraft.server.reporting import log
from miniraft.server.reporting.causes import UNEXPLAINED_HANDSHAKE, tls_cause
from miniraft.server.tls.handshake import describe_tls_error

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.server.peers.finder import Route
    from miniraft.server.peers.handshake import LocalMember
    from miniraft.server.tls.context import TlsOptions

_DIAGNOSE_AGAIN_SECONDS = 30.0  # the diagnosis is expensive
_LOG_AGAIN_SECONDS = 600.0  # the same failure
_UNCONFIRMED_WARNING_SECONDS = 5.0  # a shorter failure to call back is normal while members start


class Outcome(NamedTuple):
    """How an attempt to connect, or the stream that it had opened, has ended."""

    url: str
    failure: Exception
    was_connected: bool = False
    lacks_call_back: bool = False  # the peer answered, but did not confirm the call
    previous_refusal: RefusalKind | None = None  # that ended the attempt before


class LinkReporter:
    """Writes the log lines of one `PeerLink`. `peer` returns the peer's current entry in the member list."""

    def __init__(self, peer: Callable[[], MemberInfo], local: LocalMember, tls: TlsOptions) -> None:
        self.reason = "no connection has been attempted yet"  # why there is no connection
        self._peer = peer
        self._local = local
        self._tls = tls
        self._logged_at = -math.inf
        self._explained_at = -math.inf  # when the cause of a failure was last known
        self._unconfirmed_since = math.inf  # since when the peer answers, but does not accept the call
        self._tls_causes: set[str] = set()  # those explained since the last connection
        self._was_absent = False  # at the last diagnosis, nothing listened at the peer's URL
        self._warned_at: dict[str, float] = {}  # by cause
        self._working_url = ""  # of the last stream

    # While connected ------------------------------------------------------------------------
    def connected(self, route: Route) -> None:
        """Logs a new control stream."""
        self._logged_at = -math.inf
        self._working_url = route.url
        self._tls_causes.clear()
        self._was_absent = False
        found = {} if route.is_by_name else {"found_at": route.connection.remote.host}
        self._log("info", "connected to peer", route.url, **found)

    def bulk_failed(self, url: str, error: Exception) -> None:
        """Logs that the bulk connection cannot be opened."""
        summary = describe_tls_error(error) if str(error) else "timed out"
        reason = f"{summary}; large writes can delay heartbeats"
        message = "cannot open a second connection to peer"
        self._log("warn", message, url, cause="peer-second-connection", error=reason)

    def warn(self, cause: str, message: str) -> None:
        """Logs a warning about a link that is connected, unless the same cause was logged recently."""
        now = time.monotonic()
        if now - self._warned_at.get(cause, -math.inf) >= _LOG_AGAIN_SECONDS:
            self._warned_at[cause] = now
            self._event("warn", message, cause=cause)

    # Failures -------------------------------------------------------------------------------
    async def ended(self, outcome: Outcome) -> None:
        """Logs why there is no connection. To find out, it may connect to the peer itself."""
        url = outcome.url
        failure = outcome.failure
        now = time.monotonic()
        self._unconfirmed_since = min(self._unconfirmed_since, now) if outcome.lacks_call_back else math.inf
        if now - self._unconfirmed_since >= _UNCONFIRMED_WARNING_SECONDS:
            self._log_one_way(url)
        elif isinstance(failure, PeerRefusal):
            self._log_refusal(url, failure, is_repeated=failure.kind is outcome.previous_refusal)
        elif outcome.was_connected:
            self._log("warn", "lost connection to peer", url, cause="peer-lost", error=str(failure))
        elif self._is_diagnosis_due(url, failure):
            await self._diagnose(outcome)
        else:
            return
        self._explained_at = time.monotonic()

    def _log_one_way(self, url: str) -> None:
        reason = (
            f"it answers, but has not called this member back at {', '.join(self._local.peer_urls)}. "
            "Members must reach each other in both directions: check the firewall, DNS and the peer URL"
        )
        self._log("warn", "peer cannot verify this member", url, cause="peer-one-way", error=reason)

    def _log_refusal(self, url: str, refusal: PeerRefusal, *, is_repeated: bool) -> None:
        if refusal.kind is RefusalKind.CUT:
            self.reason = str(refusal)
            if not is_repeated:
                self._event("warn", "peer has cut the link on request", cause="link-cut")
        # Log a stale directory only if it is refused twice. After the first refusal it knows, and recovers;
        # a Hello that was slow to arrive is also refused once.
        elif refusal.kind is not RefusalKind.STALE_DIRECTORY or is_repeated:
            level = "debug" if refusal.kind in TRANSIENT else "error"
            message = "peer refused the connection"
            self._log(
                level, message, url, fallback_cause=f"refused-by-peer-{refusal.kind}", error=refusal.message
            )

    def _is_diagnosis_due(self, url: str, failure: Exception) -> bool:
        """Returns whether to diagnose a failed connection now, which is expensive and so rate-limited.

        A new kind of TLS error is diagnosed at once, and so is the first failure of a peer that has begun to
        listen. The last log line may only have said that the peer is down.
        """
        cause = tls_cause(failure)
        is_new_tls_error = cause != UNEXPLAINED_HANDSHAKE and cause not in self._tls_causes
        has_appeared = self._was_absent and evidence_in(url, failure) is Evidence.OTHER
        is_overdue = time.monotonic() - self._explained_at >= _DIAGNOSE_AGAIN_SECONDS
        return is_new_tls_error or has_appeared or is_overdue

    async def _diagnose(self, outcome: Outcome) -> None:
        url = outcome.url
        failure = outcome.failure
        self._tls_causes.add(tls_cause(failure))
        self._was_absent = evidence_in(url, failure) is Evidence.NOTHING_LISTENS
        is_first_attempt = self._explained_at == -math.inf
        if is_first_attempt and isinstance(failure, ConnectionRefusedError):
            # Members that start together do not listen at the same instant. The next diagnosis warns.
            self._log("info", "waiting for peer", url, error=f"nothing listens at {url} yet")
            return
        if outcome.lacks_call_back:
            reason = f"{url} answers, but has not accepted this member's call in time"
        else:
            reason = await explain_failure(url, failure, self._tls, has_worked=url == self._working_url)
        self._log(
            "warn", "cannot connect to peer, retrying", url, fallback_cause="peer-unreachable", error=reason
        )

    # Log lines ------------------------------------------------------------------------------
    def _log(self, level: str, message: str, url: str, **fields: str) -> None:
        """Writes a log line, unless one with the same reason was written recently."""
        reason, now = fields.get("error", ""), time.monotonic()
        if reason != self.reason or now - self._logged_at >= _LOG_AGAIN_SECONDS:
            self.reason = reason
            self._logged_at = now
            if not self._peer().peer_urls:
                level = "debug"  # not in the member list: anyone can cause many of these
            self._event(level, message, url=url, **fields)

    def _event(self, level: str, message: str, **fields: str) -> None:
        peer, reason = self._peer(), fields.get("error", "")
        name = describe_member(peer.id, peer.name)
        is_telling = reason not in ("", CONNECTION_LOST)
        brief = message.replace("peer", peer.name or name) + (": " + reason if is_telling else "")
        log.event(level, message, brief=brief, logger="peer", peer=name, **fields)
