"""What a starting member concludes from each thing that it may find at another member's peer URL."""

import asyncio

import pytest

from miniraft.member.membership.member_list import MemberInfo
from miniraft.pb.peer_pb2 import DescribeReply
from miniraft.server.network.listener import Listener
from miniraft.server.peers.server import PeerServer
from miniraft.server.start.presence import Presence, check_presence
from miniraft.server.tls.context import TlsOptions
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.resolver import Resolver
from tests.support.slow_peers import fake_peer, paused_process, waits
from tests.support.waiting import eventually

UNDECIDED = (Presence.UNREACHABLE, Presence.UNRESPONSIVE, Presence.STARTING)


def new_url():
    return f"http://127.0.0.1:{free_port()}"


def member(number, *urls):
    return MemberInfo(number, f"m{number}", urls, (), False)


async def presences(*members):
    findings = await check_presence(members, TlsOptions(), wait_for=UNDECIDED)
    return [finding.presence for finding in findings.values()]


def test_a_refused_connection_and_a_name_that_does_not_resolve_need_no_wait(monkeypatch, logged):
    Resolver(monkeypatch)
    found = asyncio.run(presences(member(2, new_url()), member(3, "http://dead-pod.test:2380")))
    assert (found, waits(logged)) == ([Presence.GONE, Presence.GONE], [])


@pytest.mark.parametrize(
    ("reply", "expected"),
    [
        (DescribeReply(member_name="m2", cluster_id=1, bootstrapped=True), Presence.RUNNING),
        (DescribeReply(member_name="m2"), Presence.STARTING),
        (DescribeReply(member_name="m2", is_empty=True), Presence.GONE),
        (DescribeReply(member_name="m2", cluster_id=1), Presence.GONE),
        (DescribeReply(member_name="another"), Presence.GONE),
    ],
)
def test_the_answer_at_any_url_counts(monkeypatch, reply, expected):
    async def scenario():
        url = new_url()
        async with fake_peer(url, reply):
            return await presences(member(2, new_url(), url))

    monkeypatch.setattr("miniraft.server.start.presence.WAIT_SECONDS", 0)
    monkeypatch.setattr("miniraft.server.start.presence._FIRST_TIMEOUT_MS", 60_000)
    assert asyncio.run(scenario()) == [expected]


def test_all_members_are_asked_before_any_has_been_given_up(short_first_attempt, monkeypatch, logged):
    async def scenario():
        urls = [new_url(), new_url()]
        with paused_process(urls[0]), paused_process(urls[1]):
            asking = asyncio.create_task(presences(member(2, urls[0]), member(3, urls[1])))
            await eventually(lambda: sorted(waits(logged)) == ["m2", "m3"])
        return await asking

    monkeypatch.setattr("miniraft.server.start.presence.WAIT_SECONDS", 3600)
    assert asyncio.run(scenario()) == [Presence.GONE, Presence.GONE]


def test_a_member_whose_certificate_is_not_trusted_runs_nevertheless(tmp_path):
    async def scenario():
        url = new_url().replace("http:", "https:")
        issued = CertificateAuthority(tmp_path).issue("m2", ("127.0.0.1",))
        tls = TlsOptions(cert_file=issued.cert_file, key_file=issued.key_file)
        listener = Listener(PeerServer(DescribeReply, tls), [url], tls)
        await listener.start()
        found = await presences(member(2, url))
        await listener.stop(1)
        return found

    assert asyncio.run(scenario()) == [Presence.UNVERIFIED]
