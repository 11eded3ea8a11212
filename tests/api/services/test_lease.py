"""Who may use a lease, and what a member that lags answers about it."""

import pytest

from miniraft import errors
from miniraft.api.call import Call
from miniraft.member.commands import RequestKind
from miniraft.member.config import Limits
from miniraft.member.maintenance.alarms import CORRUPT, NOSPACE, alarm_request
from miniraft.pb import rpc_pb2 as rpc
from tests.api.services.keep_alive_client import Client
from tests.member.driven import DrivenCluster, error_of
from tests.member.harness import ANN_TOKEN, ROOT_TOKEN, enable_authentication, entries_for

REQUESTS = {
    "Grant": rpc.LeaseGrantRequest(ID=8, TTL=60),
    "Revoke": rpc.LeaseRevokeRequest(ID=7),
    "TimeToLive": rpc.LeaseTimeToLiveRequest(ID=7, keys=True),
    "Leases": rpc.LeaseLeasesRequest(),
}


def with_a_lease(*keys, count=1):
    """Returns a cluster in which these keys are attached to lease 7."""
    cluster = DrivenCluster(count)
    leader = cluster.nodes[0]
    leader.service.grant_lease(7, 60)
    for key in keys:
        leader.propose(key, RequestKind.PUT, rpc.PutRequest(key=key, lease=7))
    cluster.tick()
    return cluster


def call(cluster, name, token=None):
    """Sends one of REQUESTS to the last member."""
    return cluster.call(cluster.nodes[-1], f"Lease/Lease{name}", REQUESTS[name], token)


@pytest.mark.parametrize("name", REQUESTS)
def test_even_a_lease_without_keys_needs_a_login(name):
    cluster = with_a_lease()
    enable_authentication(*cluster.nodes)
    assert error_of(call(cluster, name)) is errors.UserNameEmpty
    assert error_of(call(cluster, name, ANN_TOKEN)) is None


@pytest.mark.parametrize(
    ("key", "allowed"), [(b"own", {"Revoke", "KeepAlive"}), (b"shown", {"TimeToLive", "Leases"})]
)
def test_a_lease_is_shown_to_readers_of_its_keys_and_changed_by_writers(key, allowed):
    cluster = with_a_lease(key)
    enable_authentication(*cluster.nodes)
    renewer = Client(cluster.nodes[0].driver.context, 7, metadata={b"token": ANN_TOKEN})
    cluster.settle()
    assert renewer.ttls == ([(7, 60)] if "KeepAlive" in allowed else [])
    for name in ("TimeToLive", "Leases", "Revoke"):
        assert error_of(call(cluster, name, ANN_TOKEN)) is (
            None if name in allowed else errors.PermissionDenied
        )


def test_the_time_to_live_without_keys_needs_no_permission():
    cluster = with_a_lease(b"secret")
    enable_authentication(*cluster.nodes)
    cluster.tick(15)
    answer = cluster.call(
        cluster.nodes[0], "Lease/LeaseTimeToLive", rpc.LeaseTimeToLiveRequest(ID=7), ANN_TOKEN
    )
    response = rpc.LeaseTimeToLiveResponse.FromString(answer.result())
    assert (response.TTL, response.grantedTTL, response.keys) == (58, 60, [])


def test_a_member_that_lags_returns_the_current_keys():
    cluster = with_a_lease(b"a", count=3)
    cluster.lose = entries_for(cluster.nodes[-1])
    cluster.call(cluster.nodes[0], "KV/Put", rpc.PutRequest(key=b"b", lease=7)).result()
    answer = call(cluster, "TimeToLive")
    cluster.lose = lambda message: False
    cluster.tick(8)
    assert rpc.LeaseTimeToLiveResponse.FromString(answer.result()).keys == [b"a", b"b"]


def test_a_member_that_lags_revokes_nothing_for_roots_former_password():
    cluster = with_a_lease(b"secret", count=3)
    leader = cluster.nodes[0]
    enable_authentication(*cluster.nodes)
    cluster.lose = entries_for(cluster.nodes[-1])
    change = rpc.AuthUserChangePasswordRequest(name="root", hashedPassword="aGFzaA==")
    cluster.call(leader, "Auth/UserChangePassword", change, ROOT_TOKEN).result()
    revoked = call(cluster, "Revoke", ROOT_TOKEN)
    cluster.lose = lambda message: False
    cluster.tick(8)
    assert error_of(revoked) is errors.InvalidAuthToken
    assert leader.member.keyspace.leases.exists(7)


def test_a_grant_beyond_the_quota_raises_the_alarm_and_grants_nothing():
    cluster = DrivenCluster(1, limits=Limits(quota_backend_bytes=1))
    member = cluster.nodes[0].member
    assert error_of(call(cluster, "Grant")) is errors.NoSpace
    assert member.alarms.has(NOSPACE)
    assert not member.keyspace.leases.exists(8)


def test_a_full_disk_refuses_a_grant_without_an_alarm():
    cluster = DrivenCluster(1)
    member = cluster.nodes[0].member
    member.is_full = True
    with pytest.raises(errors.EtcdError, match="this member is out of space"):
        call(cluster, "Grant").result()
    assert not member.alarms.has(NOSPACE)


@pytest.mark.parametrize(
    ("alarm", "expected"), [(NOSPACE, [errors.NoSpace, None]), (CORRUPT, [errors.CorruptCluster] * 2)]
)
def test_any_alarm_refuses_a_grant_and_only_corrupt_a_revocation(alarm, expected):
    cluster = with_a_lease()
    cluster.run(cluster.nodes[0].service.propose(RequestKind.ALARM, alarm_request(77, alarm)))
    assert [error_of(call(cluster, name)) for name in ("Grant", "Revoke")] == expected


@pytest.mark.parametrize("name", ["TimeToLive", "Leases"])
def test_a_long_response_reserves_its_memory(name, monkeypatch):
    cluster = with_a_lease(bytes(2000))
    node = cluster.nodes[0]
    for lease_id in range(100, 200):
        node.member.keyspace.leases.grant(lease_id, 60)
    reserved_bytes = []
    monkeypatch.setattr(Call, "reserve", lambda _call, size_bytes: reserved_bytes.append(size_bytes))
    call(cluster, name).result()
    assert sum(reserved_bytes) >= 2000
