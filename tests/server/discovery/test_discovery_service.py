"""Bootstrapping a cluster with a discovery service, which is either etcd or miniraft."""

import asyncio
import concurrent.futures
import contextlib

import pytest

from miniraft.member.identity.ids import bootstrap_member_id
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import RangeRequest, RangeResponse, ResponseHeader
from miniraft.server.discovery import DiscoveryError
from miniraft.server.discovery.service import members_prefix, register, size_key
from miniraft.server.reporting import log
from miniraft.server.server import StartError, start_server
from tests.support.certificates import CertificateAuthority
from tests.support.etcdctl import run_real
from tests.support.free_ports import free_ports
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import running_etcd
from tests.support.servers import linearizable_get, put, single_config

pytestmark = pytest.mark.real_time


TOKEN = "8A591FAB-1D72-41FA-BDF2-A27162FDA1E0"


@contextlib.asynccontextmanager
async def service(kind, directory):
    """Runs a discovery service of this kind, and yields its `host:port`."""
    directory.mkdir()
    if kind == "etcd":
        with running_etcd(directory) as address:
            yield address
        return
    server = await start_server(single_config(directory))
    try:
        yield server.client_urls[0].removeprefix("http://")
    finally:
        await server.stop(hand_over=False)


async def etcdctl(address, *words):
    done = await asyncio.to_thread(run_real, "--endpoints", address, *words)
    assert done.code == 0, done.error_text
    return done.out.decode()


class Members:
    """Members of one cluster, configured only with the discovery service and the token."""

    def __init__(self, directory, endpoints, **changes):
        self.directory = directory
        self.changes = {"discovery_endpoints": tuple(endpoints), "discovery_token": TOKEN, **changes}
        self.servers = {}

    def config(self, name, **changes):
        url = f"http://127.0.0.1:{free_ports(1)[0]}"
        fields = {
            "name": name,
            "data_dir": str(self.directory / name),
            "listen_peer_urls": (url,),
            "initial_advertise_peer_urls": (url,),
        }
        return single_config(self.directory, **{**fields, **self.changes, **changes})

    async def start(self, name, **changes):
        async with asyncio.timeout(PATIENCE_SECONDS):
            self.servers[name] = await start_server(self.config(name, **changes))

    async def start_all(self, *names):
        await asyncio.gather(*(self.start(name) for name in names))

    async def stop(self):
        for server in self.servers.values():
            await server.stop(hand_over=False)


@contextlib.asynccontextmanager
async def members(*arguments, **changes):
    made = Members(*arguments, **changes)
    try:
        yield made
    finally:
        await made.stop()


@pytest.mark.programs
@pytest.mark.parametrize("kind", ["etcd", "miniraft"])
def test_three_members_form_a_cluster_and_a_fourth_is_refused(tmp_path, kind):
    async def scenario():
        async with service(kind, tmp_path / "service") as address:
            await etcdctl(address, "put", size_key(TOKEN), "3")
            # Nothing listens at the first endpoint, so the members must try the next.
            dead = f"127.0.0.1:{free_ports(1)[0]}"
            async with members(tmp_path, [dead, f"http://{address}"]) as cluster:
                await cluster.start_all("m1", "m2", "m3")
                await put(cluster.servers["m1"], "key", "value")
                for server in cluster.servers.values():
                    assert await linearizable_get(server, "key") == "value"
                listed = cluster.servers["m2"].node.member.cluster.members()
                assert sorted(member.name for member in listed) == ["m1", "m2", "m3"]
                for member in listed:
                    assert member.id == bootstrap_member_id(member.peer_urls, TOKEN), "not derived as in etcd"
                found = await etcdctl(address, "get", members_prefix(TOKEN), "--prefix")
                for member in listed:
                    assert f"/members/{member.id:x}\n{member.name}={member.peer_urls[0]}\n" in found
                with pytest.raises(StartError, match="discovery failed: discovery: cluster is full"):
                    await cluster.start("m4")

    asyncio.run(scenario())


@pytest.mark.programs
def test_a_member_restarted_while_it_waits_keeps_its_place(tmp_path):
    async def scenario():
        async with service("miniraft", tmp_path / "service") as address:
            await etcdctl(address, "put", size_key(TOKEN), "2")
            async with members(tmp_path, [address]) as cluster:
                config = cluster.config("m1")
                waiting = asyncio.ensure_future(start_server(config))
                while not await etcdctl(address, "get", members_prefix(TOKEN), "--prefix"):
                    pass
                waiting.cancel()
                await asyncio.wait([waiting])
                again = asyncio.ensure_future(start_server(config))
                await cluster.start("m2")
                cluster.servers["m1"] = await asyncio.wait_for(again, PATIENCE_SECONDS)
                await put(cluster.servers["m1"], "key", "value")
                assert await linearizable_get(cluster.servers["m2"], "key") == "value"

    asyncio.run(scenario())


@pytest.fixture
def retry_reason(monkeypatch):
    """A future of the reason why the discovery service is first called again."""
    log_event, first = log.event, concurrent.futures.Future()

    def event(level, message, **fields):
        if message == "retry connecting to discovery service" and not first.done():
            first.set_result(fields["reason"])
        log_event(level, message, **fields)

    monkeypatch.setattr(log, "event", event)
    return first


def test_a_member_waits_until_the_service_is_available(tmp_path, retry_reason):
    async def scenario():
        (port,) = free_ports(1)
        url = f"http://127.0.0.1:{port}"
        config = single_config(tmp_path / "late", listen_client_urls=(url,), advertise_client_urls=(url,))
        prepared = await start_server(config)  # a member that asked before the size is there would give up
        await put(prepared, size_key(TOKEN), "1")
        await prepared.stop(hand_over=False)
        async with members(tmp_path, [url]) as cluster:
            waiting = asyncio.ensure_future(cluster.start("m1"))
            await asyncio.wait_for(asyncio.wrap_future(retry_reason), PATIENCE_SECONDS)
            late = await start_server(config)
            await waiting
            assert cluster.servers["m1"].node.member.raft.leader
            await late.stop(hand_over=False)

    asyncio.run(scenario())


@pytest.mark.programs
def test_a_member_registers_again_if_the_service_lost_its_data(tmp_path, retry_reason):
    async def scenario():
        (port,) = free_ports(1)
        url = f"http://127.0.0.1:{port}"

        async def start_service(name):
            config = single_config(tmp_path / name, listen_client_urls=(url,), advertise_client_urls=(url,))
            return await start_server(config)

        for name in ("first", "second"):  # a member that asked before the size is there would give up
            prepared = await start_service(name)
            await put(prepared, size_key(TOKEN), "2")
            await prepared.stop(hand_over=False)
        first = await start_service("first")
        async with members(tmp_path, [url]) as cluster:
            waiting = asyncio.ensure_future(cluster.start("m1"))
            while not await etcdctl(url, "get", members_prefix(TOKEN), "--prefix"):
                pass
            await first.stop(hand_over=False)
            await asyncio.wait_for(asyncio.wrap_future(retry_reason), PATIENCE_SECONDS)
            second = await start_service("second")
            await asyncio.gather(waiting, cluster.start("m2"))
            await second.stop(hand_over=False)

    asyncio.run(scenario())


@pytest.mark.programs
@pytest.mark.parametrize(
    ("value", "words"),
    [(None, "size key not found: set it with: etcdctl put /_etcd"), ("three", "size key is bad")],
)
def test_a_missing_or_invalid_cluster_size_is_refused(tmp_path, value, words):
    async def scenario():
        async with service("miniraft", tmp_path / "service") as address:
            if value:
                await etcdctl(address, "put", size_key(TOKEN), value)
            async with members(tmp_path, [address]) as cluster:
                with pytest.raises(StartError, match=words):
                    await cluster.start("m1")

    asyncio.run(scenario())


@pytest.mark.programs
@pytest.mark.parametrize("kind", ["etcd", "miniraft"])
def test_discovery_with_authentication(tmp_path, kind):
    async def scenario():
        async with service(kind, tmp_path / "service") as address:
            await etcdctl(address, "put", size_key(TOKEN), "1")
            async with members(tmp_path, [address], discovery_user="any:thing") as cluster:
                await cluster.start("m0")  # like etcd's client: credentials are ignored if auth is disabled
            await etcdctl(address, "del", members_prefix(TOKEN), "--prefix")
            await etcdctl(address, "user", "add", "root:secret")
            await etcdctl(address, "user", "grant-role", "root", "root")
            await etcdctl(address, "auth", "enable")
            async with members(tmp_path, [address]) as cluster:
                with pytest.raises(StartError, match="user name is empty"):
                    await cluster.start("m1")
                with pytest.raises(StartError, match="authentication failed, invalid user ID or password"):
                    await cluster.start("m2", discovery_user="root:wrong")
                await cluster.start("m3", discovery_user="root", discovery_password="secret")

    asyncio.run(scenario())


def test_discovery_with_tls(tmp_path):
    ca, unrelated = (
        CertificateAuthority(tmp_path / "ca"),
        CertificateAuthority(tmp_path / "unrelated", "unrelated"),
    )
    server, client = ca.issue("server"), ca.issue("client")
    secure = {
        "listen_client_urls": ("https://127.0.0.1:0",),
        "advertise_client_urls": ("https://127.0.0.1:0",),
        "cert_file": server.cert_file,
        "key_file": server.key_file,
        "trusted_ca_file": ca.cert_file,
        "client_cert_auth": True,
    }
    client_certificate = {"discovery_cert": client.cert_file, "discovery_key": client.key_file}

    async def scenario():
        found = await start_server(single_config(tmp_path / "service", **secure))
        await put(found, size_key(TOKEN), "3")
        address = found.client_urls[0].removeprefix("https://")
        async with members(tmp_path, [address], **client_certificate) as cluster:
            verifying = cluster.start("m1", discovery_cacert=ca.cert_file)
            not_verifying = cluster.start(
                "m2",
                discovery_cacert=unrelated.cert_file,
                discovery_insecure_skip_tls_verify=True,
            )
            by_url = cluster.start("m3", discovery_endpoints=found.client_urls, discovery_cacert=ca.cert_file)
            await asyncio.gather(verifying, not_verifying, by_url)
            pairs = found.node.member.keyspace.range(RangeRequest(key=b"/_etcd", range_end=b"/_etce")).kvs
            assert len(pairs) == 4
            with pytest.raises(StartError, match="--discovery-cacert, --discovery-cert or --discovery-key"):
                await cluster.start("m4", discovery_cacert="/nowhere")
        await found.stop(hand_over=False)

    asyncio.run(scenario())


def test_a_host_name_is_not_matched_against_the_common_name(tmp_path, retry_reason):
    """Go's TLS, and so etcd, does the same."""
    ca = CertificateAuthority(tmp_path / "ca")
    named = ca.issue("localhost", hosts=())

    async def scenario():
        secure = {
            "listen_client_urls": ("https://127.0.0.1:0",),
            "cert_file": named.cert_file,
            "key_file": named.key_file,
        }
        found = await start_server(single_config(tmp_path / "service", **secure))
        await put(found, size_key(TOKEN), "1")
        url = found.client_urls[0].replace("127.0.0.1", "localhost")
        async with members(tmp_path, [url], discovery_cacert=ca.cert_file) as cluster:
            waiting = asyncio.ensure_future(cluster.start("m1"))
            done, _ = await asyncio.wait(
                [waiting, asyncio.wrap_future(retry_reason)],
                timeout=PATIENCE_SECONDS,
                return_when=asyncio.FIRST_COMPLETED,
            )
            assert waiting not in done, "the certificate was accepted"
            assert "not valid for 'localhost'" in retry_reason.result(0)
            waiting.cancel()
            await asyncio.wait([waiting])
        await found.stop(hand_over=False)

    asyncio.run(scenario())


# Concurrent registrations -----------------------------------------------------------------------
class Service:
    """A discovery service at which the `others` register just before it gets call number `when`."""

    def __init__(self, size, others, when):
        self.size = size
        self.others = list(others)
        self.when = when
        self.calls = 0
        self.revision = 1
        self.pairs = []

    def _count_call(self):
        self.calls += 1
        while self.others and self.calls >= self.when:
            self._put(
                members_prefix(TOKEN) + self.others[0], f"{self.others[0]}=http://{self.others.pop(0)}:1"
            )

    def _put(self, key, value):
        self.revision += 1
        known = [pair.create_revision for pair in self.pairs if pair.key == key.encode()]
        pair = KeyValue(key=key.encode(), value=value.encode(), mod_revision=self.revision)
        pair.create_revision = known[0] if known else self.revision
        self.pairs = [other for other in self.pairs if other.key != pair.key] + [pair]

    async def log_in(self):
        pass

    async def get(self, key, *, is_prefix=False):
        self._count_call()
        found = self.pairs if is_prefix else [KeyValue(value=b"%d" % self.size)]
        return RangeResponse(header=ResponseHeader(revision=self.revision), kvs=found)

    async def put(self, key, value):
        self._count_call()
        self._put(key, value)

    async def wait_for_change(self, prefix, start_revision):
        self._count_call()
        assert self.revision >= start_revision, "waits for a change that never comes"


def initial_cluster(size, others, when):
    """Registers a member `own` and returns the --initial-cluster found."""
    work = register(Service(size, others, when), TOKEN, members_prefix(TOKEN) + "own", "own=http://own:1")
    return asyncio.run(work)


def test_members_that_register_between_read_and_watch_are_seen():
    # Calls 1 and 2 read, 3 registers, 4 and 5 read again, 6 waits for a change.
    for when in range(1, 7):
        members = initial_cluster(3, ["a", "b"], when).split(",")
        assert sorted(members) == ["a=http://a:1", "b=http://b:1", "own=http://own:1"]


def test_a_member_that_registers_too_late_is_refused():
    for when in (1, 2, 3):
        with pytest.raises(DiscoveryError, match="cluster is full"):
            initial_cluster(2, ["a", "b"], when)
    for when in (4, 5, 6):
        assert initial_cluster(2, ["a", "b"], when) == "own=http://own:1,a=http://a:1"
