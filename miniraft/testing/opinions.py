"""What a member says about its leader, and how to ask an etcd for that without a user."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from miniraft.client import PermissionDeniedError, UnauthenticatedError
from miniraft.client import messages as pb
from miniraft.client.transport.endpoints import connect, host_and_port
from miniraft.errors import EtcdError

if TYPE_CHECKING:
    from miniraft.client import Client


class Opinion(NamedTuple):
    """A member's id and term, and what it knows of that term's leader."""

    member_id: int
    term: int
    has_leader: bool
    is_leader: bool

    @classmethod
    def of(cls, member_id: int, leader_id: int, term: int) -> Opinion:
        """Returns the opinion of a member that names its leader, or 0 for none."""
        return cls(member_id, term, has_leader=bool(leader_id), is_leader=leader_id == member_id)


def ask_etcd(member: Client, tls_files: dict[str, Any], timeout_seconds: float) -> Opinion | None:
    """Returns the opinion of the member at a client's only endpoint, or None if it does not respond."""
    member = member.within(timeout_seconds, wait_for_ready=False)
    with suppress(EtcdError, OSError, ValueError):
        with suppress(PermissionDeniedError, UnauthenticatedError):
            status = member.maintenance.status()
            return Opinion.of(status.member_id, status.leader, status.term)
        # A test has enabled authentication. The refusal of a watch still has a header, and metrics are open.
        with member.watch_responses(pb.WatchCreateRequest(key=b"any")) as responses:
            header = next(responses).header
        metrics = _metrics(member.endpoints[0], tls_files, timeout_seconds)
        return Opinion(
            header.member_id,
            header.raft_term,
            has_leader="etcd_server_has_leader 1" in metrics,
            is_leader="etcd_server_is_leader 1" in metrics,
        )
    return None


def _metrics(url: str, tls_files: dict[str, Any], timeout_seconds: float) -> list[str]:
    import ssl

    from miniraft.common.fetch import Request

    host, port = host_and_port(url)
    if not tls_files:
        return Request("/metrics").send_on(connect(url, timeout_seconds), host).text.splitlines()
    context = ssl.create_default_context(cafile=tls_files["cacert"])
    context.load_cert_chain(tls_files["cert"], tls_files["key"])
    return Request("/metrics").send(host, port, context, timeout_seconds).text.splitlines()
