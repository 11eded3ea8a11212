"""A member that has missed a change of users or roles, and returns without a restart. Time is simulated."""

import pytest

from miniraft.api.direct import DirectStreamCall, DirectUnaryCall
from miniraft.errors import Code, EtcdError
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission
from miniraft.storage.steps import STEP_KEYS
from tests.api.observed_cluster import ObservedCluster, Viewer

KEY = b"secret"
READ_ALL = Permission(permType=Permission.READ, key=b"a", range_end=b"z")
REVOCATIONS = {
    "UserDelete": rpc.AuthUserDeleteRequest(name="ada"),
    "UserChangePassword": rpc.AuthUserChangePasswordRequest(name="ada", password="other"),
    "UserRevokeRole": rpc.AuthUserRevokeRoleRequest(name="ada", role="r"),
    "RoleRevokePermission": rpc.AuthRoleRevokePermissionRequest(role="r", key=b"a", range_end=b"z"),
}


class Users(ObservedCluster):
    """Three members with the users root and ada, who may read. `late` is a follower."""

    def __init__(self):
        super().__init__()
        self.late, self.root = self.followers[0], None
        for name in ("root", "ada"):
            self.administer("UserAdd", rpc.AuthUserAddRequest(name=name, password="word"))
        self.administer("RoleAdd", rpc.AuthRoleAddRequest(name="r"))
        self.administer("RoleGrantPermission", rpc.AuthRoleGrantPermissionRequest(name="r", perm=READ_ALL))
        for user, role in (("root", "root"), ("ada", "r")):
            self.administer("UserGrantRole", rpc.AuthUserGrantRoleRequest(user=user, role=role))

    def administer(self, method, request):
        answer = self.ask(f"Auth/{method}", request, metadata=self.root)
        assert isinstance(answer, bytes), answer

    def enable(self):
        self.administer("AuthEnable", rpc.AuthEnableRequest())
        self.root = self.log_in("root")

    def log_in(self, name):
        answer = self.ask("Auth/Authenticate", rpc.AuthenticateRequest(name=name, password="word"))
        return {b"token": rpc.AuthenticateResponse.FromString(answer).token.encode()}

    def write(self, value, key=KEY):
        assert isinstance(self.put(key, value, metadata=self.root), bytes)

    def partition(self):
        pairs = [(self.late.member_id, other.member_id) for other in (self.leader, self.followers[1])]
        self.world.network.cut([*pairs, *(pair[::-1] for pair in pairs)])

    def heal(self):
        self.world.network.heal()
        self.run(3)
        assert self.late.applied_index == self.leader.applied_index

    def begin_at_late(self, method, request, metadata):
        """Returns a list that gets the response or the error."""
        answers = []
        DirectUnaryCall(
            self.late.process.api,
            f"/etcdserverpb.{method}",
            request.SerializeToString(),
            lambda response, error: answers.append(error or response),
            metadata,
        )
        return answers


class Watch:
    def __init__(self, server, metadata, start_revision=0):
        self.responses, self.error = [], None
        path = "/etcdserverpb.Watch/Watch"
        self.call = call = DirectStreamCall(server.process.api, path, self._add, self._end, metadata)
        call.add_request(
            rpc.WatchRequest(
                create_request={"key": KEY, "start_revision": start_revision}
            ).SerializeToString()
        )

    def _add(self, response):
        self.responses.append(rpc.WatchResponse.FromString(response))

    def _end(self, error):
        self.error = error

    @property
    def is_created(self):
        return self.responses[0].created and not self.responses[0].canceled

    @property
    def values(self):
        return [event.kv.value for response in self.responses for event in response.events]


@pytest.fixture
def cluster():
    return Users()


# Watches --------------------------------------------------------------------------------------
@pytest.mark.medium
@pytest.mark.parametrize("method", REVOCATIONS)
def test_a_watch_that_an_old_rule_admitted_gets_nothing_from_after_the_change(cluster, method):
    cluster.enable()
    ada = cluster.log_in("ada")
    cluster.partition()
    cluster.write(b"before")
    cluster.administer(method, REVOCATIONS[method])
    cluster.write(b"after")
    watch = Watch(cluster.late, ada)
    assert watch.is_created
    cluster.heal()
    assert b"after" not in watch.values
    assert watch.error.code == Code.UNAVAILABLE
    again = Watch(cluster.late, ada)
    assert not again.is_created


def test_nor_does_one_that_a_paused_member_finds_before_the_leaders_messages(cluster):
    cluster.enable()
    ada = cluster.log_in("ada")
    cluster.late.pause()
    cluster.administer("UserDelete", REVOCATIONS["UserDelete"])
    cluster.write(b"after")
    cluster.late.resume()
    watch = Watch(cluster.late, ada)
    assert watch.is_created
    cluster.heal()
    assert (watch.values, watch.error.code) == ([], Code.UNAVAILABLE)


def test_nor_does_a_watch_without_a_user_if_authentication_was_enabled(cluster):
    cluster.partition()
    cluster.enable()
    cluster.write(b"after")
    watch = Watch(cluster.late, None)
    assert watch.is_created
    cluster.heal()
    assert (watch.values, watch.error.code) == ([], Code.UNAVAILABLE)


def test_a_watch_that_is_still_allowed_misses_nothing(cluster):
    cluster.enable()
    ada = cluster.log_in("ada")
    cluster.partition()
    cluster.write(b"1")
    cluster.administer("RoleAdd", rpc.AuthRoleAddRequest(name="other"))
    cluster.write(b"2")
    watch = Watch(cluster.late, ada)
    cluster.heal()
    cluster.write(b"3")
    assert (watch.values, watch.error) == ([b"1", b"2", b"3"], None)


def test_a_watch_from_before_authentication_resumes_with_a_login(cluster):
    watch = Watch(cluster.late, None)
    cluster.write(b"1")
    cluster.enable()
    cluster.write(b"2")
    assert (watch.values, watch.error.code) == ([b"1"], Code.UNAVAILABLE)
    resumed = Watch(cluster.late, cluster.log_in("ada"), watch.responses[-1].header.revision + 1)
    cluster.write(b"3")
    assert (resumed.values, resumed.error) == ([b"2", b"3"], None)


@pytest.mark.medium
@pytest.mark.parametrize("method", REVOCATIONS)
def test_a_running_watch_ends_with_its_permission(cluster, method):
    cluster.enable()
    watch, roots = Watch(cluster.late, cluster.log_in("ada")), Watch(cluster.late, cluster.root)
    cluster.write(b"before")
    cluster.administer(method, REVOCATIONS[method])
    assert watch.error.code == Code.UNAVAILABLE
    cluster.write(b"after")
    assert (watch.values, roots.values) == ([b"before"], [b"before", b"after"])


# Reads ----------------------------------------------------------------------------------------
def test_a_partitioned_member_serves_its_old_data_by_its_old_rules(cluster):
    cluster.enable()
    ada, read = cluster.log_in("ada"), rpc.RangeRequest(key=KEY, serializable=True)
    cluster.write(b"before")
    cluster.partition()
    cluster.administer("UserRevokeRole", REVOCATIONS["UserRevokeRole"])
    cluster.write(b"after")
    answer = cluster.ask("KV/Range", read, cluster.late, metadata=ada)
    assert rpc.RangeResponse.FromString(answer).kvs[0].value == b"before"
    cluster.heal()
    assert cluster.ask("KV/Range", read, cluster.late, metadata=ada).code == Code.PERMISSION_DENIED


LONG = rpc.RangeRequest(key=b"a", range_end=b"z", serializable=True)


@pytest.mark.parametrize(
    ("method", "read"), [("Range", LONG), ("Txn", rpc.TxnRequest(success=[{"request_range": LONG}]))]
)
def test_a_long_read_is_checked_again_at_its_end(cluster, method, read):
    for first in range(0, 3 * STEP_KEYS, 100):
        puts = [{"request_put": {"key": b"k%d" % number}} for number in range(first, first + 100)]
        assert isinstance(cluster.ask("KV/Txn", rpc.TxnRequest(success=puts), seconds=0.1), bytes)
    cluster.enable()
    answers = cluster.begin_at_late(f"KV/{method}", read, cluster.log_in("ada"))
    assert not answers
    cluster.late.member.authorization.users.revoke_role("ada", "r")
    cluster.run(1)
    assert answers[0].code == Code.PERMISSION_DENIED


def test_a_member_that_is_starting_shows_no_keys_even_to_root(cluster):
    cluster.enable()
    cluster.write(b"v")
    assert KEY in [entry.key for entry in Viewer(cluster.late, cluster.root).state.log]
    cluster.late.process.api.is_ready = False
    assert not any(entry.key for entry in Viewer(cluster.late, cluster.root).state.log)


# Changes --------------------------------------------------------------------------------------
def changes(cluster):
    return {
        "KV/Compact": rpc.CompactionRequest(revision=2),
        "Maintenance/Alarm": rpc.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"),
        "Cluster/MemberAdd": rpc.MemberAddRequest(peerURLs=["http://new:2380"], isLearner=True),
        "Cluster/MemberRemove": rpc.MemberRemoveRequest(ID=cluster.followers[1].member_id),
        "Cluster/MemberUpdate": rpc.MemberUpdateRequest(ID=cluster.late.member_id, peerURLs=["http://x:1"]),
        "Auth/UserAdd": rpc.AuthUserAddRequest(name="eve", password="word"),
        "Auth/UserChangePassword": rpc.AuthUserChangePasswordRequest(name="root", password="mine"),
        "Auth/AuthDisable": rpc.AuthDisableRequest(),
        "Lease/LeaseRevoke": rpc.LeaseRevokeRequest(ID=7),
        "KV/Put": rpc.PutRequest(key=KEY),
    }


@pytest.mark.parametrize("missed", ["authentication", "a new password"])
def test_nothing_is_changed_through_a_member_that_returns(cluster, missed):
    cluster.ask("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=7, TTL=600))
    assert isinstance(cluster.ask("KV/Put", rpc.PutRequest(key=KEY, lease=7)), bytes)
    if missed != "authentication":
        cluster.enable()
    old_token = cluster.root
    cluster.run(5)  # until the connections count as healthy
    cluster.partition()
    if missed == "authentication":
        cluster.administer("AuthEnable", rpc.AuthEnableRequest())
    else:
        cluster.administer("UserChangePassword", rpc.AuthUserChangePasswordRequest(name="root", password="x"))
    answers = {
        name: cluster.begin_at_late(name, change, old_token) for name, change in changes(cluster).items()
    }
    cluster.heal()
    assert [name for name, (answer,) in answers.items() if not isinstance(answer, EtcdError)] == []
    assert cluster.leader.member.keyspace.compact_revision <= 0
