"""A member comes back at a new address, while DNS has its old one or none.

Calls on loopback come from 127.0.0.1, so that is the new address. DNS never learns it unless a test says so.
"""

import asyncio
import sys

import pytest

from miniraft.datadir.layout import peers_file
from miniraft.pb import peer_pb2
from miniraft.raft.message import Heartbeat, InstallSnapshot
from miniraft.raft.state import ConfigState, SnapshotMetadata
from miniraft.server.network import names
from miniraft.server.peers import finder, link
from miniraft.server.peers.address_book import AddressBook, Claim, KnownPeer
from miniraft.server.peers.dialing import PROVE, SERVICE, dial
from miniraft.server.peers.handshake import RefusalKind
from miniraft.server.tls.context import TlsOptions
from tests.support.certificates import CertificateAuthority
from tests.support.free_ports import free_port
from tests.support.patience import PATIENCE_SECONDS
from tests.support.peer_ends import CLUSTER_ID, End, bulk_stream, connected, member
from tests.support.resolver import Resolver
from tests.support.servers import TestCluster, get, put
from tests.support.waiting import eventually, run_with_timeout

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.skipif(sys.platform != "linux", reason="needs more loopback addresses than one"),
]

OLD, NEW, ELSEWHERE = "127.0.0.2", "127.0.0.1", "127.0.0.3"


@pytest.fixture
def resolver(monkeypatch):
    monkeypatch.setattr(finder, "_HEAD_START_SECONDS", 0.02)
    monkeypatch.setattr(names, "_KEEP_FACTOR", 0)
    resolver = Resolver(monkeypatch)
    resolver.hosts |= {"m1.pods.test": [NEW], "m2.pods.test": [OLD]}
    return resolver


@pytest.fixture
def silent(monkeypatch):
    """The addresses at which a connection is neither accepted nor refused; attempts there never time out."""
    addresses, connect = set(), names._connect

    async def hang(address, port):
        if address[-1][0] in addresses:
            await asyncio.Event().wait()
        return await connect(address, port)

    monkeypatch.setattr(names, "_connect", hang)
    monkeypatch.setattr(link, "CONNECT_TIMEOUT_SECONDS", 100 * PATIENCE_SECONDS)
    return addresses


class Pods:
    """Members 1 and 2, of which 2 has been at its old address and has stopped."""

    def __init__(self, directory, tls=None):
        self.directory, self.tls, self.scheme = directory, tls, "https" if tls else "http"
        self.ports = {1: free_port(), 2: free_port()}
        self.members = [member(n, f"{self.scheme}://m{n}.pods.test:{port}") for n, port in self.ports.items()]
        self.running = []

    async def start(self, number, address, directory=None):
        end = End(self.directory / (directory or str(number)), number, tls=self.tls)
        end.local.peer_urls = self.members[number - 1].peer_urls
        end.local.address_book = AddressBook(end.directory / "peers")
        self.running.append(await end.start(f"{self.scheme}://{address}:{self.ports[number]}"))
        end.transport.set_members(self.members)
        return end

    async def stop(self, end):
        self.running.remove(end)
        await end.close()

    async def __aenter__(self):
        self.one, two = await self.start(1, NEW), await self.start(2, OLD)
        await eventually(lambda: connected(self.one, two) and connected(two, self.one))
        await self.stop(two)
        await eventually(lambda: not connected(self.one, two))
        return self

    async def __aexit__(self, *_):
        for end in self.running:
            await end.close()


async def exchange_messages(one, two):
    await eventually(lambda: connected(one, two) and connected(two, one))
    one.transport.send([Heartbeat(1, 2, 1, 0, 0)])
    two.transport.send([Heartbeat(2, 1, 1, 0, 0)])
    await eventually(lambda: one.messages and two.messages)


@pytest.mark.parametrize("old_address", ["refuses", "is silent", "is not in DNS", "has another member"])
def test_a_member_is_back_before_dns_knows_its_address(tmp_path, resolver, silent, old_address):
    async def scenario():
        async with Pods(tmp_path) as pods:
            if old_address == "is silent":
                silent.add(OLD)
            elif old_address == "is not in DNS":
                del resolver.hosts["m2.pods.test"]
            elif old_address == "has another member":
                other = End(tmp_path / "other", 7, cluster_id=CLUSTER_ID + 1)
                pods.running.append(await other.start(f"http://{OLD}:{pods.ports[2]}"))
            two = await pods.start(2, NEW)
            await exchange_messages(pods.one, two)
            assert pods.one.logged(f"'found_at': '{NEW}'")

            path = tmp_path / "copy"
            path.write_bytes(b"keyspace")
            message = InstallSnapshot(1, 2, 1, SnapshotMetadata(9, 1, ConfigState((1, 2), ())))
            assert await pods.one.transport.send_snapshot(message, path)

    run_with_timeout(scenario())


def test_a_certificate_covers_the_new_address_although_dns_has_no_name_for_it(tmp_path, resolver):
    ca = CertificateAuthority(tmp_path / "ca")
    issued = ca.issue("every", ("*.pods.test",))
    tls = TlsOptions(
        issued.cert_file,
        issued.key_file,
        ca.cert_file,
        require_client_certificate=True,
        client_cert_file=issued.cert_file,
        client_key_file=issued.key_file,
        checks_source=True,
    )

    async def scenario():
        async with Pods(tmp_path, tls) as pods:
            resolver.hosts.clear()
            await exchange_messages(pods.one, await pods.start(2, NEW))

    run_with_timeout(scenario())


@pytest.mark.parametrize("passes_the_challenge_on", [False, True])
def test_a_caller_without_the_members_key_is_refused(tmp_path, resolver, passes_the_challenge_on):
    async def scenario():
        async with Pods(tmp_path) as pods:
            real = await pods.start(2, ELSEWHERE)
            real.transport.set_members([])  # so that only the stranger calls

            async def pass_on(call):
                connection = await dial(real.url, TlsOptions())
                answer = await connection.ask(SERVICE + PROVE, await call.read(), PATIENCE_SECONDS * 1000)
                connection.close()
                assert peer_pb2.ProveReply.FromString(answer).signature
                call.send_message(answer)

            pods.one.transport._links[2]._connect_timeout_seconds = 0.05  # how long it waits for the proof
            stranger = await pods.start(2, NEW, "stranger")
            if passes_the_challenge_on:
                stranger.server._methods[SERVICE + PROVE] = pass_on
            await eventually(lambda: pods.one.logged(f"the program at {NEW} is not the member"))
            await eventually(lambda: stranger.transport._links[1].refusal is RefusalKind.UNCONFIRMED)
            assert not connected(pods.one, stranger)
            assert not connected(stranger, pods.one)

    run_with_timeout(scenario())


def test_a_proof_holds_for_one_cluster_member_address_and_challenge():
    async def scenario():
        book, claim = AddressBook(), Claim(1, 2, NEW, b"challenge")
        assert book.public_key(["http://localhost:1", "http://10.0.0.1:1", "unix://socket"]) == b""
        key = book.public_key(["http://m2:1"])
        assert claim.is_signed(book.sign(claim), key)
        for change in ({"cluster_id": 2}, {"member_id": 1}, {"address": OLD}, {"challenge": b"another"}):
            assert not claim.is_signed(book.sign(claim._replace(**change)), key)
        assert not claim.is_signed(b"", key)

    run_with_timeout(scenario())


def test_an_attempt_at_a_silent_address_ends_when_dns_has_another(tmp_path, resolver, silent, monkeypatch):
    """A member with a new directory has no key that its peers know."""
    monkeypatch.setattr(finder, "_RESOLVE_AGAIN_SECONDS", 0.02)

    async def scenario():
        async with Pods(tmp_path) as pods:
            silent.add(OLD)
            resolver.asked.clear()
            await eventually(lambda: resolver.asked.count("m2.pods.test") > 3)
            two = await pods.start(2, ELSEWHERE, "new")
            resolver.hosts["m2.pods.test"] = [ELSEWHERE]
            await exchange_messages(pods.one, two)

    run_with_timeout(scenario())


def test_restarted_members_remember_each_other_and_a_damaged_file_is_replaced(tmp_path, resolver, caplog):
    class Named(TestCluster):
        def config(self, name, **changes):
            urls = {n: url.replace(NEW, f"{n}.pods.test") for n, url in self.peer_urls.items()}
            changes["initial_cluster"] = ",".join(f"{n}={url}" for n, url in urls.items())
            return super().config(name, initial_advertise_peer_urls=(urls[name],), **changes)

    async def restart(cluster, meanwhile):
        for name in ("m1", "m2"):
            await cluster.stop(name)
        meanwhile()
        await asyncio.gather(cluster.start("m1"), cluster.start("m2"))

    async def scenario():
        resolver.hosts["m2.pods.test"] = [NEW]
        async with Named(tmp_path, 2) as cluster:
            file = peers_file(tmp_path / "m1")
            await restart(cluster, lambda: file.write_text('{"private_key": "00"'))
            assert "ignoring the saved addresses of peers" in caplog.text
            await restart(
                cluster, lambda: resolver.hosts.update({"m1.pods.test": [OLD], "m2.pods.test": [OLD]})
            )
            await put(cluster.servers["m2"], "a", "1")
            await eventually(lambda: get(cluster.servers["m1"], "a") == "1")
            assert file.stat().st_mode & 0o077 == 0

    run_with_timeout(scenario())


def test_entries_get_their_own_connection_at_the_new_address(tmp_path, resolver):
    async def scenario():
        async with Pods(tmp_path) as pods:
            two = await pods.start(2, NEW)
            await exchange_messages(pods.one, two)
            bulk = (await bulk_stream(pods.one, two)).connection
            assert bulk.http is not pods.one.transport._links[2]._stream.connection

    run_with_timeout(scenario())


def test_addresses_that_could_not_be_saved_are_saved_when_the_next_peer_connects(tmp_path):
    async def scenario():
        book = AddressBook(path)
        book.note(2, contact, {2})
        await book.close()
        path.parent.mkdir()
        book.note(2, contact, {2})
        await book.close()

    path, contact = tmp_path / "missing" / "peers", KnownPeer("http://two.test:2380", NEW, bytes(32))
    asyncio.run(scenario())
    assert AddressBook(path).contacts == {2: contact}
