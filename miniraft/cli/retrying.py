"""Decides which requests without a timeout are retried for as long as the cluster refuses them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.client import rpcs
from miniraft.client.errors import http_status
from miniraft.errors import LearnerUnsupported

if TYPE_CHECKING:
    from miniraft.client.connection import FailedAttempt


def keeps_retrying(attempt: FailedAttempt, endpoint_count: int) -> bool:
    """Whether etcdctl would go on after such a failure. If not, we stop after --command-timeout."""
    message = attempt.failure.message
    if http_status(message) or (message == LearnerUnsupported.message and endpoint_count == 1):
        return False
    if attempt.rpc is rpcs.TXN:
        return not rpcs.is_repeatable(attempt.rpc, attempt.request)
    return attempt.rpc not in (rpcs.AUTHENTICATE, rpcs.COMPACT, rpcs.LEASE_KEEP_ALIVE)
