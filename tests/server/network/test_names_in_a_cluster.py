"""Members whose names resolve slowly or late, or are spelled differently in the member list."""

import asyncio
import threading
import time
from pathlib import Path

import pytest
from cryptography import x509

from miniraft.certs.hosts import CertificateNames
from miniraft.server.bridge import run as as_asyncio
from miniraft.server.network import names
from miniraft.server.peers import caller_certificate
from miniraft.server.peers.questions import describe_peer
from miniraft.server.server import StartError
from miniraft.server.start import by_flags, flag_warnings
from miniraft.server.tls.context import TlsOptions
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.resolver import Resolver
from tests.support.servers import TestCluster, get, put
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


@pytest.fixture
def resolver(monkeypatch):
    resolver = Resolver(monkeypatch)
    resolver.hosts["a.test"] = ["127.0.0.1"]
    return resolver


def named(url):
    return url.replace("127.0.0.1", "a.test")


def test_a_cluster_forms_and_grows_although_lookups_take_longer_than_any_timeout(
    tmp_path, resolver, monkeypatch
):
    monkeypatch.setattr("miniraft.server.peers.link.CONNECT_TIMEOUT_SECONDS", 1.0)
    monkeypatch.setattr("miniraft.server.peers.link.MAX_CONNECT_TIMEOUT_SECONDS", 1.0)
    monkeypatch.setattr(by_flags, "_MAX_DESCRIBE_TIMEOUT_MS", 1000)
    resolver.before_answer = lambda: time.sleep(1.2)

    class Named(TestCluster):
        def config(self, name, **changes):
            url = self.peer_urls[name]
            changes["initial_cluster"] = ",".join(f"{n}={named(u)}" for n, u in self.peer_urls.items())
            return super().config(name, initial_advertise_peer_urls=(named(url),), **changes)

    async def scenario():
        async with Named(tmp_path, 2, strict_reconfig_check=False) as cluster:
            first = cluster.servers["m1"]
            await put(first, "a", "1")
            cluster.peer_urls["m3"] = url = f"http://127.0.0.1:{free_port()}"
            await as_asyncio(first.node.service.changes.add((named(url),), is_learner=True))
            await eventually(lambda: len(first.node.member.cluster.members()) == 3)
            assert get(await cluster.start("m3", initial_cluster_state="existing"), "a") == "1"

    run_with_timeout(scenario())


def test_the_timeout_of_a_question_begins_after_the_lookup(tmp_path, resolver, monkeypatch):
    """Questions before a start are asked only once."""

    async def scenario():
        async with TestCluster(tmp_path, 1) as cluster:
            timeouts = []
            timeout, answered = asyncio.timeout, threading.Event()
            resolver.before_answer = answered.set

            def recording(seconds):
                timeouts.append((seconds, answered.is_set()))
                return timeout(seconds)

            monkeypatch.setattr(asyncio, "timeout", recording)
            await describe_peer(named(cluster.peer_urls["m1"]), TlsOptions(), 77_000)
            assert {has_answer for seconds, has_answer in timeouts if seconds == 77} == {True}

    run_with_timeout(scenario())


def test_a_member_joins_under_a_name_that_resolves_late_and_has_not_moved(
    tmp_path, resolver, monkeypatch, caplog
):
    monkeypatch.setattr(names, "_LATE_NAME_PAUSE_SECONDS", 0.01)
    addresses = resolver.hosts.pop("a.test")

    async def scenario():
        async with TestCluster(tmp_path, 1) as cluster:
            cluster.peer_urls["m2"] = url = f"http://127.0.0.1:{free_port()}"
            await as_asyncio(cluster.servers["m1"].node.service.changes.add((named(url),), is_learner=True))
            with monkeypatch.context() as patch:
                patch.setattr(names, "LATE_NAME_SECONDS", 0)
                with pytest.raises(StartError, match=r"a\.test does not resolve"):
                    await cluster.start("m2", initial_cluster_state="existing")
            starting = asyncio.create_task(cluster.start("m2", initial_cluster_state="existing"))
            await eventually(lambda: "failed to resolve URL Host" in caplog.text)
            resolver.hosts["a.test"] = addresses
            node = (await starting).node
            member = node.member
            assert member.cluster.member(member.member_id).peer_urls == (named(url),)

            await flag_warnings.warn_of_move(node, cluster.config("m2"))
            assert flag_warnings.MOVED not in caplog.text
            unknown = (url.replace("127.0.0.1", "unknown.test"),)  # as if it were cut off from DNS
            await flag_warnings.warn_of_move(node, cluster.config("m2", initial_advertise_peer_urls=unknown))
            assert flag_warnings.MOVED not in caplog.text
            elsewhere = (url.replace("127.0.0.1", "127.0.0.2"),)
            await flag_warnings.warn_of_move(
                node, cluster.config("m2", initial_advertise_peer_urls=elsewhere)
            )
            assert flag_warnings.MOVED in caplog.text

    run_with_timeout(scenario())


def test_a_callers_names_are_looked_up_at_once_and_the_first_match_decides(resolver, tmp_path):
    def covers(*hosts):
        pem = Path(CertificateAuthority(tmp_path).issue("m", hosts=hosts).cert_file).read_bytes()
        found = CertificateNames(x509.load_pem_x509_certificate(pem))
        return run_with_timeout(caller_certificate._covers_source(found, "127.0.0.1"))

    assert covers("*.test")
    assert not covers("b.test", "*.other")
    resolver.hosts = {"10.0.0.1": ["127.0.0.1"], **resolver.hosts}
    assert not covers("10.0.0.1", "b.test"), "a reverse lookup gives a name, not an address"
    is_over, found = threading.Event(), names._forward("a.test")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(names, "LOOKUP_TIMEOUT_SECONDS", None)
        patch.setattr(names, "_reverse", lambda _: is_over.wait(10 * PATIENCE_SECONDS))
        patch.setattr(names, "_forward", lambda host: (host == "a.test" or is_over.wait()) and found)
        try:
            assert covers("silent.test", "a.test")
        finally:
            is_over.set()
