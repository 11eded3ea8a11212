"""What the leader decides about a lease does not hit a later one with the same id."""

import pytest

from miniraft.member.commands import RequestKind
from miniraft.member.leases.successors import revoked_ahead
from miniraft.member.proposals import encode_proposal
from miniraft.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest
from miniraft.raft.entry import Entry, EntryKind
from miniraft.raft.log import RaftLog
from tests.member.harness import MemoryCluster
from tests.member.leases.helpers import grant, ticks


@pytest.mark.parametrize("ttl_seconds", [2, 30], ids=["its revocation", "its checkpoint"])
def test_the_successor_keeps_its_whole_time(ttl_seconds):
    cluster = MemoryCluster()
    leader = cluster.elect()
    grant(cluster, 7, ttl_seconds)
    followers = cluster.nodes[1:]
    for follower in followers:
        follower.hold_log = True  # so nothing is committed, and the leader goes on deciding about the first
    requests, revocation = leader.member.requests, LeaseRevokeRequest(ID=7).SerializeToString()
    requests.propose("revoke", RequestKind.LEASE_REVOKE, revocation, b"", cluster.now_ms)
    requests.grant_lease("grant", 7, 600, b"", cluster.now_ms)
    cluster.pump()
    cluster.tick(ticks(4000))
    for follower in followers:
        cluster.release(follower)
    cluster.tick(ticks(1000))
    assert [(lease.id, lease.seconds_left) for lease in leader.member.keyspace.leases] == [(7, 600)]


def test_unapplied_entries_that_are_no_requests_revoke_nothing():
    log = RaftLog(0, 0)
    revocation = encode_proposal(
        1, RequestKind.LEASE_REVOKE, LeaseRevokeRequest(ID=7).SerializeToString(), b""
    )
    log.append([Entry(1, 1, EntryKind.NORMAL, b""), Entry(1, 2, EntryKind.CONFIG_CHANGE, revocation)])
    assert not revoked_ahead(log)
    log.append([Entry(1, 3, EntryKind.NORMAL, revocation)])
    assert set(revoked_ahead(log)) == {7}
    granting = encode_proposal(2, RequestKind.LEASE_GRANT, LeaseGrantRequest(TTL=60).SerializeToString())
    malformed = encode_proposal(3, RequestKind.LEASE_REVOKE, b"\x08")
    log.append([Entry(1, 4, EntryKind.NORMAL, granting), Entry(1, 5, EntryKind.NORMAL, malformed)])
    assert set(revoked_ahead(log)) == {7}
