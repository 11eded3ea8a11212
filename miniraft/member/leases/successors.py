"""Which lease ids may name another lease by the time that a new entry is applied.

A client may revoke a lease and grant one with the same id. The leader decides by the state that it has
applied, so its revocation or checkpoint, appended after those two entries, would hit the successor.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError

from miniraft.member.commands import RequestKind
from miniraft.member.proposals import peek_proposal
from miniraft.pb.rpc_pb2 import LeaseRevokeRequest
from miniraft.raft.entry import EntryKind

if TYPE_CHECKING:
    from miniraft.raft.log import RaftLog


def revoked_ahead(log: RaftLog) -> set[int]:
    """Returns the ids of the leases that an unapplied entry may revoke."""
    lease_ids = set()
    for entry in log.slice(log.applied + 1, log.last_index):
        if entry.kind == EntryKind.NORMAL and entry.data:
            _, kind, request = peek_proposal(entry.data)
            if kind == RequestKind.LEASE_REVOKE:
                with suppress(DecodeError):  # applying it reports that
                    lease_ids.add(LeaseRevokeRequest.FromString(bytes(request)).ID)
    return lease_ids
