"""A member that starts without its keyspace fetches a copy from a peer: in one process, over real gRPC."""

import asyncio

import pytest

from miniraft.pb.log_pb2 import ConfigChange
from miniraft.server.server import StartError
from tests.support.certificates import CertificateAuthority
from tests.support.servers import TestCluster, as_asyncio, get, put
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


async def stop_without_keyspace(cluster, name):
    """Stops a member and removes its keyspace; its log stays."""
    await cluster.stop(name)
    (cluster.directory / name / "member" / "snap" / "db").unlink()


def test_a_copy_is_fetched_over_mutual_tls(tmp_path):
    async def scenario():
        ca = CertificateAuthority(tmp_path / "ca")
        issued = ca.issue("member")
        certificates = {
            "peer_cert_file": issued.cert_file,
            "peer_key_file": issued.key_file,
            "peer_trusted_ca_file": ca.cert_file,
            "peer_client_cert_auth": True,
        }
        async with TestCluster(tmp_path, scheme="https", election_timeout_ms=1000, **certificates) as cluster:
            await put(cluster.servers["m1"], "a", "1")
            await stop_without_keyspace(cluster, "m2")
            await put(cluster.servers["m1"], "b", "2")
            server = await cluster.start("m2")
            assert get(server, "a") == "1"
            await eventually(lambda: get(server, "b") == "2")

    run_with_timeout(scenario())


def test_a_member_that_was_removed_meanwhile_is_refused(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, strict_reconfig_check=False) as cluster:
            await put(cluster.servers["m1"], "a", "1")
            removed = cluster.servers["m2"].node.member.member_id
            await stop_without_keyspace(cluster, "m2")
            change = ConfigChange(kind=ConfigChange.REMOVE, member_id=removed).SerializeToString()
            await as_asyncio(cluster.servers["m1"].node.service.propose_config_change(change))
            with pytest.raises(StartError, match="has been removed from cluster"):
                await cluster.start("m2")

    run_with_timeout(scenario())


def test_the_member_waits_until_a_peer_is_up(tmp_path):
    async def scenario():
        async with TestCluster(tmp_path, count=2) as cluster:
            await put(cluster.servers["m1"], "a", "1")
            await eventually(lambda: get(cluster.servers["m2"], "a") == "1")
            await stop_without_keyspace(cluster, "m2")
            await cluster.stop("m1")
            starting = asyncio.create_task(cluster.start("m2"))
            await asyncio.sleep(0.5)  # time for a failed attempt
            assert not starting.done()
            await cluster.start("m1")
            assert get(await starting, "a") == "1"

    run_with_timeout(scenario())
