"""Authentication over three members: tokens, changes and restarts are the same on all of them."""

import asyncio
from dataclasses import replace

import pytest

from miniraft.member.member import Member
from miniraft.pb import rpc_pb2 as rpc
from miniraft.pb.auth_pb2 import Permission
from miniraft.raft.message import AppendEntries
from miniraft.server.start.readiness import is_ready
from miniraft.server.start.run import RunningServer
from tests.support.auth_client import Failure, GrpcClient
from tests.support.servers import TestCluster
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


BAD_TOKEN = Failure(16, "etcdserver: invalid auth token")
DENIED = Failure(7, "etcdserver: permission denied")
FAST_BCRYPT = {"bcrypt_cost": 4}


class Members:
    """Clients of all running members; calls run in threads so that they do not block the members."""

    def __init__(self, cluster):
        self._cluster = cluster
        self._clients = {}

    async def call(self, member, name, request, token=None):
        return await asyncio.to_thread(self._client(member).call, name, request, token)

    async def first_of_stream(self, member, name, request, token=None):
        return await asyncio.to_thread(self._client(member).first_of_stream, name, request, token)

    async def login(self, member, name, password="p"):
        return await asyncio.to_thread(self._client(member).login, name, password)

    def _client(self, member):
        address = self._cluster.servers[member].client_urls[0].partition("://")[2]
        if address not in self._clients:
            self._clients[address] = GrpcClient(address)
        return self._clients[address]

    def close(self):
        for client in self._clients.values():
            client.close()


async def set_up(members, member="m1"):
    """Users root and ann, ann with permission for [a, b), authentication on."""
    for name, request in (
        ("UserAdd", rpc.AuthUserAddRequest(name="root", password="p")),
        ("UserAdd", rpc.AuthUserAddRequest(name="ann", password="p")),
        ("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root")),
        ("RoleAdd", rpc.AuthRoleAddRequest(name="r")),
        ("UserGrantRole", rpc.AuthUserGrantRoleRequest(user="ann", role="r")),
        (
            "RoleGrantPermission",
            rpc.AuthRoleGrantPermissionRequest(
                name="r", perm=Permission(permType=Permission.READWRITE, key=b"a", range_end=b"b")
            ),
        ),
        ("AuthEnable", rpc.AuthEnableRequest()),
    ):
        answer = await members.call(member, name, request)
        assert not isinstance(answer, Failure), (name, answer)


def run(tmp_path, scenario, **changes):
    async def with_cluster():
        async with TestCluster(tmp_path, **FAST_BCRYPT, **changes) as cluster:
            members = Members(cluster)
            try:
                await cluster.wait_for_leader()
                await scenario(cluster, members)
            finally:
                members.close()

    asyncio.run(with_cluster())


async def assert_converged(cluster):
    """Waits until all members have the same applied index, then compares their keyspaces and users."""

    def applied():
        return len({server.node.member.status().applied_index for server in cluster.servers.values()}) == 1

    await eventually(applied)
    states = [server.node.member.keyspace.hash_kv(0) for server in cluster.servers.values()]
    assert states.count(states[0]) == len(states)
    users = [server.node.member.authorization.users for server in cluster.servers.values()]
    assert len({(auth.enabled, auth.revision, tuple(auth.users())) for auth in users}) == 1


def test_a_token_is_valid_on_all_members_until_the_password_changes(tmp_path):
    async def scenario(cluster, members):
        await set_up(members)
        read = rpc.RangeRequest(key=b"a", serializable=True)
        for issuer in cluster.servers:
            token = await members.login(issuer, "ann")
            for member in cluster.servers:  # a lagging member waits for the token's entry
                answer = await members.call(member, "Range", read, token)
                assert not isinstance(answer, Failure), (issuer, member, answer)
                put = rpc.PutRequest(key=b"a", value=member.encode())
                assert not isinstance(await members.call(member, "Put", put, token), Failure)
                assert await members.call(member, "Put", rpc.PutRequest(key=b"x"), token) == DENIED
        change = rpc.AuthUserChangePasswordRequest(name="ann", password="q")
        root = await members.login("m2", "root")
        assert not isinstance(await members.call("m3", "UserChangePassword", change, root), Failure)
        await assert_converged(cluster)
        for member in cluster.servers:
            assert await members.call(member, "Range", read, token) == BAD_TOKEN
        await assert_converged(cluster)

    run(tmp_path, scenario)


def test_a_restarted_member_enforces_the_same_permissions_as_the_others_14571(tmp_path):
    """etcd#14571: a restarted member had an empty permission cache, refused valid writes, and diverged."""

    async def scenario(cluster, members):
        await set_up(members)
        for member in list(cluster.servers):
            await cluster.stop(member)  # commits its store, so the users are loaded and not replayed
            await cluster.start(member)
            await cluster.wait_for_leader()
            for through in cluster.servers:
                token = await members.login(through, "ann")
                put = rpc.PutRequest(key=b"a", value=member.encode())
                assert not isinstance(await members.call(through, "Put", put, token), Failure)
                assert await members.call(through, "Put", rpc.PutRequest(key=b"x"), token) == DENIED
            await assert_converged(cluster)

    run(tmp_path, scenario)


def test_a_member_that_gets_a_snapshot_gets_the_users_and_drops_its_tokens(tmp_path):
    async def scenario(cluster, members):
        await set_up(members)
        old = await members.login("m1", "ann")
        await assert_converged(cluster)
        lagging = cluster.followers()[0]
        running = next(name for name in cluster.servers if name != lagging)
        node = cluster.servers[lagging].node
        assert node.member.authorization.tokens.use(old) == "ann"
        await cluster.stop(lagging)
        root = await members.login(running, "root")
        change = rpc.AuthUserChangePasswordRequest(name="ann", password="q")
        await members.call(running, "UserChangePassword", change, root)
        token = await members.login(running, "ann", "q")
        for number in range(150):
            put = rpc.PutRequest(key=b"a%d" % number, value=b"v")
            assert not isinstance(await members.call(running, "Put", put, token), Failure)
        leader = cluster.servers[await cluster.wait_for_leader()].node.member
        await eventually(lambda: leader.raft.first_index > 100)
        server = await cluster.start(lagging)
        await assert_converged(cluster)
        assert server.node.member.raft.first_index > 100  # it came by snapshot
        read = rpc.RangeRequest(key=b"a1", serializable=True)
        assert await members.call(lagging, "Range", read, old) == BAD_TOKEN
        token = await members.login(lagging, "ann", "q")
        assert (await members.call(lagging, "Range", read, token)).count == 1
        assert await members.call(lagging, "Range", rpc.RangeRequest(key=b"x"), token) == DENIED

    small = {"snapshot_count": 50, "snapshot_catchup_entries": 5, "backend_batch_interval_seconds": 0.01}
    run(tmp_path, scenario, **small)


def test_lease_permissions_are_the_same_on_every_member(tmp_path):
    """A follower asks the leader for a lease's TTL, but must check the caller's permissions itself."""

    async def scenario(cluster, members):
        for lease, key in ((7, b"a"), (8, b"x")):
            await members.call("m1", "LeaseGrant", rpc.LeaseGrantRequest(ID=lease, TTL=600))
            await members.call("m1", "Put", rpc.PutRequest(key=key, lease=lease))
        await set_up(members)
        await assert_converged(cluster)
        ann = await members.login("m1", "ann")
        for member in cluster.servers:
            for lease, allowed in ((7, True), (8, False)):
                renewed = await members.first_of_stream(
                    member, "LeaseKeepAlive", rpc.LeaseKeepAliveRequest(ID=lease), ann
                )
                request = rpc.LeaseTimeToLiveRequest(ID=lease, keys=True)
                seen = await members.call(member, "LeaseTimeToLive", request, ann)
                if allowed:
                    assert (renewed.TTL, list(seen.keys)) == (600, [b"a"])
                else:
                    assert renewed == seen == DENIED
                    revoke = rpc.LeaseRevokeRequest(ID=lease)
                    assert await members.call(member, "LeaseRevoke", revoke, ann) == DENIED
            assert await members.call(member, "LeaseLeases", rpc.LeaseLeasesRequest(), ann) == DENIED

    run(tmp_path, scenario)


def test_leases_expire_with_authentication_enabled(tmp_path):
    """Proposals that members make on their own need no user."""

    async def scenario(cluster, members):
        await set_up(members)
        root = await members.login("m1", "root")
        granted = await members.call("m1", "LeaseGrant", rpc.LeaseGrantRequest(TTL=1), root)
        put = rpc.PutRequest(key=b"x", lease=granted.ID)
        assert not isinstance(await members.call("m1", "Put", put, root), Failure)

        def is_gone():
            return all(
                server.node.member.keyspace.range(rpc.RangeRequest(key=b"x")).count == 0
                for server in cluster.servers.values()
            )

        await eventually(is_gone)
        await assert_converged(cluster)

    run(tmp_path, scenario)


def test_members_that_start_and_publish_themselves_need_no_user(tmp_path):
    async def scenario(cluster, members):
        await set_up(members)
        await cluster.stop("m3")
        url = "http://127.0.0.1:0"
        await cluster.start("m3", listen_client_urls=(url,), advertise_client_urls=("http://a.example:1",))
        root = await members.login("m1", "root")

        def is_published():
            return any(
                member.client_urls == ("http://a.example:1",)
                for member in cluster.servers["m1"].node.member.cluster.members()
            )

        await eventually(is_published)
        listed = await members.call("m1", "MemberList", rpc.MemberListRequest(), root)
        assert len(listed.members) == 3

    run(tmp_path, scenario)


def test_a_returning_member_serves_nobody_before_it_knows_that_a_user_was_deleted(tmp_path, monkeypatch):
    async def scenario(cluster, members):
        await set_up(members)
        root = await members.login("m1", "root")
        await assert_converged(cluster)
        late_id = cluster.servers["m3"].node.member.member_id
        await cluster.stop("m3", hand_over=True)
        assert not isinstance(await members.call("m1", "Put", rpc.PutRequest(key=b"a"), root), Failure)
        before = cluster.servers["m1"].node.member.raft.applied
        deleted = await members.call("m1", "UserDelete", rpc.AuthUserDeleteRequest(name="ann"), root)
        assert not isinstance(deleted, Failure)
        receive = Member.receive

        def receive_up_to_the_deletion(member, messages):
            for message in messages:
                if member.member_id == late_id and type(message) is AppendEntries:
                    message.entries = [entry for entry in message.entries if entry.index <= before]
            receive(member, messages)

        config = cluster.config("m3")
        late = cluster.servers["m3"] = RunningServer(config)
        with monkeypatch.context() as patch:
            patch.setattr(Member, "receive", receive_up_to_the_deletion)
            await late.prepare()
            member = late.node.member
            await eventually(lambda: member.raft.applied == member.raft.committed == before)
            assert member.authorization.users.user("ann") is not None
            own = member.cluster.member(late_id)
            assert not is_ready(late.node, replace(config, advertise_client_urls=own.client_urls))
        assert await late.serve()
        assert member.authorization.users.user("ann") is None

    run(tmp_path, scenario)
