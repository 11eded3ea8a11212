"""Diverged members are detected by comparing the hashes computed during compaction."""

import pytest

from miniraft.errors import EtcdError, FutureRevision
from miniraft.member.commands import RequestKind
from miniraft.member.maintenance.alarms import CORRUPT, Alarm
from miniraft.member.maintenance.corruption_checks import (
    UNKNOWN_MEMBER,
    CompactionCheck,
    ask_hash,
    check_once,
    find_suspects,
)
from miniraft.pb.rpc_pb2 import CompactionRequest
from miniraft.server.config.values import DEFAULT_FEATURES
from tests.support.damage import corrupt_revision
from tests.support.servers import TestCluster, as_asyncio, put
from tests.support.waiting import eventually, run_with_timeout


def test_a_majority_of_all_members_decides_which_is_corrupt():
    assert find_suspects({1: 7, 2: 7, 3: 7}, 3) == frozenset()
    assert find_suspects({1: 7, 2: 7, 3: 8}, 3) == {3}
    assert find_suspects({1: 8, 2: 7, 3: 7}, 3) == {1}, "the leader may be wrong too"
    assert find_suspects({1: 7, 2: 8}, 2) == {UNKNOWN_MEMBER}
    assert find_suspects({1: 7, 2: 8, 3: 9}, 3) == {UNKNOWN_MEMBER}
    assert find_suspects({1: 7, 2: 7, 3: 8}, 5) == {UNKNOWN_MEMBER}, "two of five do not decide"
    assert find_suspects({1: 7, 2: 7, 3: 7, 4: 8}, 5) == {4}
    assert find_suspects({1: 7}, 3) == frozenset()


async def compact(cluster, revision):
    """Returns when all members have made the compaction and know its hash."""
    leader = cluster.servers[cluster.leader()]
    request = CompactionRequest(revision=revision, physical=True).SerializeToString()
    await as_asyncio(leader.node.service.propose(RequestKind.COMPACT, request))
    keyspaces = [server.node.member.keyspace for server in cluster.servers.values()]
    await eventually(lambda: all(keyspace.compaction_hashes.get(revision) for keyspace in keyspaces))
    # A compaction that begins while this one drops its last revisions would have no hash.
    await eventually(lambda: not any(keyspace.is_compacting for keyspace in keyspaces))


async def write(cluster, count):
    leader = cluster.servers[cluster.leader()]
    for number in range(count):
        await put(leader, f"k{number % 3}", f"v{number}")
    return leader.node.service.revision


async def wait_for_revision(cluster, revision):
    await eventually(
        lambda: all(server.node.service.revision >= revision for server in cluster.servers.values())
    )


def test_a_matching_compaction_is_not_checked_again(tmp_path, monkeypatch):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            check = CompactionCheck(leader.node.service)
            assert await as_asyncio(check.check()) == frozenset(), "nothing has been compacted"
            await compact(cluster, await write(cluster, 6))
            await compact(cluster, await write(cluster, 6))
            revisions = []

            async def ask(service, member_id, revision):
                revisions.append(revision)
                return await ask_hash(service, member_id, revision)

            monkeypatch.setattr("miniraft.member.maintenance.corruption_checks.ask_hash", ask)
            assert await as_asyncio(check.check()) == frozenset()
            assert revisions == [13, 13], "only the newest compaction is checked"
            assert await as_asyncio(check.check()) == frozenset()
            assert len(revisions) == 2
            assert leader.node.member.alarms.all() == ()

    run_with_timeout(scenario())


def test_corruption_is_found_in_a_revision_that_was_overwritten(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            corrupt = cluster.servers[cluster.followers()[0]]
            revision = await write(cluster, 6)
            await wait_for_revision(cluster, revision)
            corrupt_revision(corrupt, revision - 4)  # the compaction drops this revision
            await compact(cluster, revision)
            check = CompactionCheck(leader.node.service)
            assert await as_asyncio(check.check()) == {corrupt.node.member.member_id}
            assert leader.node.member.alarms.all() == (Alarm(corrupt.node.member.member_id, CORRUPT),)
            with pytest.raises(EtcdError, match="corrupt cluster"):
                await put(leader, "k", "v")
            assert await as_asyncio(check.check()) == {corrupt.node.member.member_id}, "still reported"

    run_with_timeout(scenario())


def test_with_two_members_the_corrupt_one_is_unknown(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 2) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            revision = await write(cluster, 6)
            await wait_for_revision(cluster, revision)
            corrupt_revision(leader, revision)
            await compact(cluster, revision)
            assert await as_asyncio(CompactionCheck(leader.node.service).check()) == {UNKNOWN_MEMBER}
            assert leader.node.member.alarms.all() == (Alarm(0, CORRUPT),)

    run_with_timeout(scenario())


@pytest.mark.parametrize("at_compaction", [True, False])
@pytest.mark.parametrize("is_late", [True, False], ids=["late", "silent"])
def test_a_member_without_a_hash_gets_time_to_break_a_tie(tmp_path, monkeypatch, at_compaction, is_late):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            prompt, slow = (cluster.servers[name].node.member.member_id for name in cluster.followers())
            revision = await write(cluster, 4)
            await wait_for_revision(cluster, revision)
            corrupt_revision(leader, revision)
            asked = []

            async def ask(service, member_id, revision):
                asked.append(member_id)
                if member_id == slow and not (is_late and asked.count(slow) > 2):
                    raise FutureRevision
                return await ask_hash(service, member_id, revision)

            monkeypatch.setattr("miniraft.member.maintenance.corruption_checks.ask_hash", ask)
            monkeypatch.setattr(
                "miniraft.member.maintenance.corruption_checks._LATE_HASH_DELAYS_MS", (1, 1, 1)
            )
            if at_compaction:
                await compact(cluster, revision)
            service = leader.node.service
            await as_asyncio(CompactionCheck(service).check() if at_compaction else check_once(service))
            without_it = UNKNOWN_MEMBER if at_compaction else prompt
            blamed = leader.node.member.member_id if is_late else without_it
            assert leader.node.member.alarms.all() == (Alarm(blamed, CORRUPT),)

    run_with_timeout(scenario())


def test_an_older_compaction_is_checked_if_a_member_lacks_the_newest_hash(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, 3) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            first = await write(cluster, 6)
            await compact(cluster, first)
            second = await write(cluster, 6)
            follower = cluster.servers[cluster.followers()[0]]
            await compact(cluster, second)
            del follower.node.member.keyspace.compaction_hashes[second]
            check = CompactionCheck(leader.node.service)
            assert await as_asyncio(check.check()) == frozenset()
            assert check._checked_revision == first

    run_with_timeout(scenario())


def test_the_check_runs_periodically_when_enabled(tmp_path):
    async def scenario():
        settings = {
            "feature_gates": DEFAULT_FEATURES | {"CompactHashCheck"},
            "compact_hash_check_time_seconds": 0.1,
        }
        async with TestCluster(tmp_path, 3, **settings) as cluster:
            leader = cluster.servers[await cluster.wait_for_leader()]
            corrupt = cluster.servers[cluster.followers()[0]]
            revision = await write(cluster, 4)
            await wait_for_revision(cluster, revision)
            corrupt_revision(corrupt, revision)
            await compact(cluster, revision)
            await eventually(
                lambda: leader.node.member.alarms.all() == (Alarm(corrupt.node.member.member_id, CORRUPT),),
                leader.node.member.alarms.all,
            )

    run_with_timeout(scenario())
