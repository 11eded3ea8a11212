"""What a forced start concludes at real sockets. `test_ordinary_starts.py` has resolvers and first starts."""

import asyncio
import errno
from unittest.mock import AsyncMock

import pytest

from miniraft.common.absence import Presence
from miniraft.member.membership.member_list import MemberInfo
from miniraft.pb.peer_pb2 import DescribeReply
from miniraft.server.start.presence import Search, may_be_running
from miniraft.server.tls.context import TlsLimits, TlsOptions
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.slow_peers import fake_peer, paused_process, waits
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


def new_url():
    return f"http://127.0.0.1:{free_port()}"


def member(number, *urls):
    return MemberInfo(number, f"m{number}", urls, (), False)


async def presences(*members, tls=None):
    """Returns what is found of each member; GONE for all that a start may overlook."""
    findings = await may_be_running(members, Search(tls or TlsOptions()))
    return [findings[each].presence if each in findings else Presence.GONE for each in members]


@pytest.fixture
def one_attempt(monkeypatch):
    for name, value in {"WAIT_SECONDS": 0, "DNS_WAIT_SECONDS": 0, "_FIRST_TIMEOUT_MS": 60_000}.items():
        monkeypatch.setattr(f"miniraft.server.start.presence.{name}", value)


def test_a_refused_connection_needs_no_wait(logged):
    assert (asyncio.run(presences(member(2, new_url()))), waits(logged)) == ([Presence.GONE], [])


@pytest.mark.parametrize(
    ("reply", "expected"),
    [
        (DescribeReply(member_name="m2", cluster_id=1, bootstrapped=True), Presence.RUNNING),
        (DescribeReply(member_name="m2"), Presence.STARTING),
        (DescribeReply(member_name="m2", is_empty=True), Presence.GONE),
        (DescribeReply(member_name="m2", cluster_id=1), Presence.GONE),
        (DescribeReply(member_name="another"), Presence.STARTING),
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


@pytest.mark.parametrize(
    "mistake", ["another CA", "another host", "no common version", "no certificate", "http"]
)
def test_a_failed_handshake_is_no_proof_of_absence(tmp_path, one_attempt, mistake):
    authority = CertificateAuthority(tmp_path)
    issued = authority.issue("m2", ("m9.test",) if mistake == "another host" else ("127.0.0.1",))
    listening = TlsOptions(
        cert_file=issued.cert_file,
        key_file=issued.key_file,
        trusted_ca_file=authority.cert_file,
        require_client_certificate=mistake == "no certificate",
        limits=TlsLimits(max_version="TLS1.2"),
    )
    calling = TlsOptions(
        trusted_ca_file="" if mistake == "another CA" else authority.cert_file,
        limits=TlsLimits("TLS1.3" if mistake == "no common version" else "TLS1.2"),
    )

    async def scenario():
        plain = new_url()
        url = plain.replace("http:", "https:")
        async with fake_peer(url, DescribeReply(is_empty=True), listening):
            listed = member(2, plain if mistake == "http" else url)
            return await presences(listed, tls=calling)

    assert asyncio.run(scenario()) == [Presence.UNKNOWN]


@pytest.mark.parametrize(
    "error",
    [
        OSError(errno.EMFILE, "no descriptor"),
        FileNotFoundError(errno.ENOENT, "own.crt"),
        ValueError("unforeseen"),
    ],
)
def test_a_failure_of_the_caller_is_no_proof_of_absence(monkeypatch, one_attempt, error):
    monkeypatch.setattr("miniraft.server.peers.questions.dial", AsyncMock(side_effect=error))
    assert asyncio.run(presences(member(2, new_url()))) == [Presence.UNKNOWN]


def test_a_socket_that_does_not_exist_is_proof(tmp_path, logged):
    assert asyncio.run(presences(member(2, f"unix://{tmp_path}/m2"))) == [Presence.GONE]
    assert not waits(logged)


def test_a_host_without_a_route_counts_as_lost_only_after_the_wait(monkeypatch, one_attempt, logged):
    no_route = AsyncMock(side_effect=OSError(errno.EHOSTUNREACH, "no route"))
    monkeypatch.setattr("miniraft.server.peers.questions.dial", no_route)
    assert (asyncio.run(presences(member(2, new_url()))), waits(logged)) == ([Presence.GONE], ["m2"])
