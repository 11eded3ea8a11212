"""What a start does not wait for."""

import asyncio
import re
import sys

import pytest

from tests.support.certificates import CertificateAuthority
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import Tls, running_server
from tests.support.servers import TestCluster, put

pytestmark = pytest.mark.real_time


NO_TICKS = {"heartbeat_interval_ms": 3_600_000, "election_timeout_ms": 36_000_000}


@pytest.mark.parametrize("pre_vote", [True, False])
def test_a_new_cluster_takes_writes_before_its_first_tick(tmp_path, pre_vote):
    async def scenario():
        async with TestCluster(tmp_path, pre_vote=pre_vote, **NO_TICKS) as cluster:
            for name, server in cluster.servers.items():
                await put(server, name, "1")
                assert server.node.member.raft.ticks == 0

    asyncio.run(scenario())


def test_without_tick_advance_the_first_election_waits_for_a_timeout(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, initial_election_tick_advance=False) as cluster:
            raft = cluster.servers[await cluster.wait_for_leader()].node.member.raft
            assert raft.ticks >= raft.settings.election_ticks

    asyncio.run(scenario())


def test_a_restarted_follower_serves_before_the_next_tick_and_starts_no_election(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, **NO_TICKS) as cluster:
            leader = await cluster.wait_for_leader()
            term = cluster.servers[leader].node.member.raft.term
            for name in cluster.followers():
                await cluster.stop(name)
                raft = (await asyncio.wait_for(cluster.start(name), PATIENCE_SECONDS)).node.member.raft
                assert (cluster.leader(), raft.term, raft.candidacy.term) == (leader, term, 0)

    asyncio.run(scenario())


# Slow to import, and of no use to a member without the flags that need them
RARELY_NEEDED = {
    "aiohttp",
    "bcrypt",
    "click",
    "cryptography.hazmat.primitives.serialization",
    "dns",
    "grpc",
    "http.client",
    "jwt",
    "miniraft.client.client",
    "miniraft.member.healing.decisions",
    "miniraft.etcd_files",
    "miniraft.tools.migrate",
    "yaml",
}


@pytest.mark.parametrize("has_tls", [False, True])
def test_a_member_imports_only_what_its_flags_need_and_all_of_it_before_it_serves(tmp_path, has_tls):
    issued = CertificateAuthority(tmp_path / "ca").issue("m1")
    tls = Tls(issued.cert_file, issued.key_file) if has_tls else None
    program = (sys.executable, "-X", "importtime", "-m", "miniraft")
    with running_server(tmp_path, program=program, tls=tls, own_flags=("--unsafe-no-fsync",)):
        before, after = (tmp_path / "server.log").read_text().split("ready to serve client requests")
    loaded = set(re.findall(r"^import time:.*\| +(\S+)$", before, re.MULTILINE))
    assert "miniraft.server.node" in loaded
    assert not RARELY_NEEDED & loaded
    assert ("cryptography" in loaded) == has_tls
    assert "import time:" not in after
