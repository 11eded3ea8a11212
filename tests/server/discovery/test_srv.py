"""Discovery by DNS SRV records, which are queried from a DNS server of the test."""

import asyncio
from functools import partial

import pytest
from dns import asyncresolver
from dns.rcode import NOERROR, REFUSED, SERVFAIL

from miniraft.client.transport import srv
from miniraft.datadir.directory import DataDirectory
from miniraft.member.identity.ids import bootstrap_member_id, cluster_id
from miniraft.server.discovery import DiscoveryError
from miniraft.server.discovery.srv import find_members, look_up
from miniraft.server.server import StartError, start_server
from miniraft.storage.store import Bucket
from tests.server.start.starting_member import bootstrap_by_flags
from tests.support.dns_server import SILENCE, dns_records
from tests.support.servers import TestCluster, as_asyncio, linearizable_get, put
from tests.support.waiting import eventually

DOMAIN = "cluster.test"
PLAIN, SECURE = (f"_etcd-server{ssl}._tcp.{DOMAIN}" for ssl in ("", "-ssl"))


def record(port, target="localhost."):
    return 0, 0, port, target


def found(monkeypatch, records, *urls, name="n1", suffix=""):
    with dns_records(monkeypatch, records):
        return asyncio.run(find_members(DOMAIN, suffix, name, urls))


@pytest.mark.real_time
def test_the_record_of_this_member_gets_its_name(monkeypatch):
    records = {PLAIN: [record(1), record(2), record(3, "n3.elsewhere.invalid.")]}
    members = found(monkeypatch, records, "http://127.0.0.1:2")
    assert members["n1"] == ("http://localhost:2",)
    assert sorted(members.values()) == [
        ("http://localhost:1",),
        ("http://localhost:2",),
        ("http://n3.elsewhere.invalid:3",),
    ]


@pytest.mark.real_time
def test_a_member_with_a_number_as_its_name_is_not_confused_with_another(monkeypatch):
    members = found(monkeypatch, {PLAIN: [record(1), record(2)]}, "http://127.0.0.1:2", name="0")
    assert len(members) == 2
    assert members["0"] == ("http://localhost:2",)


@pytest.mark.real_time
def test_records_for_http_and_https_are_combined(monkeypatch):
    records = {PLAIN: [record(1)], SECURE: [record(2)]}
    members = found(monkeypatch, records, "https://localhost:2")
    assert sorted(members.values()) == [("http://localhost:1",), ("https://localhost:2",)]


@pytest.mark.real_time
def test_discovery_srv_name_selects_the_records(monkeypatch):
    records = {f"_etcd-server-ssl-foo._tcp.{DOMAIN}": [record(2)]}
    assert found(monkeypatch, records, "https://localhost:2", suffix="foo") == {
        "n1": ("https://localhost:2",)
    }


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("records", "url", "words"),
    [
        ({}, "http://localhost:1", f"dns lookup errors: lookup {SECURE}: .* and lookup {PLAIN}: "),
        ({PLAIN: [record(1)]}, "http://localhost:2", 'cannot find local etcd member "n1" in SRV records'),
        ({PLAIN: [record(1)]}, "https://localhost:1", "has scheme mismatch with expected peer https://loc"),
    ],
)
def test_missing_or_mismatched_records_are_reported(monkeypatch, records, url, words):
    with pytest.raises(DiscoveryError, match=words):
        found(monkeypatch, records, url)


@pytest.mark.real_time
def test_an_invalid_domain_is_refused(monkeypatch):
    for domain in ("a" * 64, "a..b"):
        with dns_records(monkeypatch, {}), pytest.raises(DiscoveryError, match="dns lookup errors"):
            asyncio.run(look_up("etcd-server", "", domain))


LONG_DOMAIN = ".".join(["x" * 60] * 4)


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("resolv_conf", "domain", "tried"),
    [
        (
            "search a.test b.test\noptions ndots:5",
            "store.shop",
            ["store.shop.a.test", "store.shop.b.test", "store.shop"],
        ),
        ("search a.test\noptions ndots:4", "store.shop", ["store.shop.a.test", "store.shop"]),
        (
            "search a.test\noptions ndots:3",
            "store.shop",
            ["store.shop", "store.shop.a.test"],
        ),  # the service has two
        ("search a.test", "store", ["store", "store.a.test"]),
        ("domain a.test", "store", ["store", "store.a.test"]),
        ("search a.test\noptions ndots:5", "store.", ["store"]),
        (f"search . {LONG_DOMAIN} a.test", "store", ["store", "store.a.test"]),
    ],
)
def test_search_domains_are_tried_in_the_order_of_go(monkeypatch, resolv_conf, domain, tried):
    with dns_records(monkeypatch, {}, resolv_conf) as server, pytest.raises(DiscoveryError) as failure:
        asyncio.run(look_up("etcd-server", "", domain))
    assert server.asked == [f"_etcd-server{ssl}._tcp.{name}" for ssl in ("-ssl", "") for name in tried]
    assert all(name in str(failure.value) for name in server.asked)


@pytest.mark.real_time
@pytest.mark.parametrize("answer", [NOERROR, SERVFAIL, REFUSED, SILENCE])
def test_only_records_end_the_search(monkeypatch, answer):
    records = {f"{PLAIN}.a.test": answer, f"{PLAIN}.b.test": [record(1)], PLAIN: [record(2)]}
    with dns_records(monkeypatch, records, "search a.test b.test\noptions ndots:5") as server:
        resolver = server.resolver()
        resolver.lifetime = 1 if answer is SILENCE else resolver.lifetime
        monkeypatch.setattr(srv, "make_resolver", lambda: resolver)
        assert asyncio.run(find_members(DOMAIN, "", "n1", ["http://localhost:1"])) == {
            "n1": ("http://localhost:1",)
        }


@pytest.mark.real_time
def test_a_failure_of_the_server_is_reported_rather_than_a_missing_name(monkeypatch):
    with (
        dns_records(monkeypatch, {f"{PLAIN}.a.test": SERVFAIL}, "search a.test b.test"),
        pytest.raises(DiscoveryError, match=f"{PLAIN}.a.test.*SERVFAIL"),
    ):
        asyncio.run(look_up("etcd-server", "", DOMAIN))


@pytest.mark.real_time
def test_three_members_form_a_cluster_and_restart_without_dns(tmp_path, monkeypatch):
    async def scenario():
        cluster = TestCluster(tmp_path, discovery_srv=DOMAIN, initial_cluster="")
        ports = [int(url.rpartition(":")[2]) for url in cluster.peer_urls.values()]
        with dns_records(monkeypatch, {PLAIN: [record(port) for port in ports]}) as server:
            async with cluster:
                await put(cluster.servers["m1"], "key", "value")
                for running in cluster.servers.values():
                    assert await linearizable_get(running, "key") == "value"
                    await eventually(
                        lambda server=running: (
                            sorted(m.name for m in server.node.member.cluster.members()) == ["m1", "m2", "m3"]
                        )
                    )
                ids = [bootstrap_member_id([f"http://localhost:{port}"], "etcd-cluster") for port in ports]
                assert sorted(m.id for m in cluster.servers["m1"].node.member.cluster.members()) == sorted(
                    ids
                )
                assert cluster.servers["m1"].node.member.cluster_id == cluster_id(ids)
                queries = len(server.asked)
                await cluster.stop("m1")
                await cluster.start("m1")
                assert len(server.asked) == queries, "a restarted member must use its log, not DNS"

    asyncio.run(scenario())


@pytest.mark.real_time
def test_members_start_with_the_same_state_without_knowing_each_others_names(tmp_path, monkeypatch):
    cluster = TestCluster(tmp_path, discovery_srv=DOMAIN, initial_cluster="")
    ports = [int(url.rpartition(":")[2]) for url in cluster.peer_urls.values()]

    async def first_state(name):
        directory = DataDirectory(tmp_path / name)
        started = await bootstrap_by_flags(cluster.config(name), directory)
        state = [list(started.store.scan(bucket)) for bucket in Bucket]
        started.wal.close()
        started.store.close()
        directory.release()
        return state

    with dns_records(monkeypatch, {PLAIN: [record(port) for port in ports]}):
        one, two, three = (asyncio.run(first_state(name)) for name in cluster.peer_urls)
    assert one == two == three


@pytest.mark.real_time
def test_a_new_member_finds_an_existing_cluster_by_dns(tmp_path, monkeypatch):
    async def scenario():
        cluster = TestCluster(tmp_path, 2, discovery_srv=DOMAIN, initial_cluster="")
        first, second = (int(url.rpartition(":")[2]) for url in cluster.peer_urls.values())
        with dns_records(monkeypatch, {PLAIN: [record(first)]}) as server:
            await cluster.start("m1")
            await put(cluster.servers["m1"], "key", "value")
            changes = cluster.servers["m1"].node.service.changes
            await as_asyncio(changes.add((f"http://localhost:{second}",), is_learner=False))
            server.records[PLAIN].append(record(second))
            urls = (f"http://localhost:{second}",)
            await cluster.start("m2", initial_cluster_state="existing", initial_advertise_peer_urls=urls)
            assert await linearizable_get(cluster.servers["m2"], "key") == "value"
            await cluster.__aexit__()

    asyncio.run(scenario())


@pytest.mark.real_time
def test_a_member_without_a_dns_record_is_refused(tmp_path, monkeypatch):
    cluster = TestCluster(tmp_path, 1, discovery_srv=DOMAIN, initial_cluster="")
    with dns_records(monkeypatch, {PLAIN: [record(1)]}), pytest.raises(StartError, match="discovery failed"):
        asyncio.run(start_server(cluster.config("m1")))


@pytest.mark.parametrize(
    "content", [b"", b"nameserver dns.example", b"nameserver 127.0.0.1\nsearch a..b", b"# caf\xe9"]
)
def test_a_resolv_conf_that_cannot_be_used_is_named(monkeypatch, tmp_path, content):
    (tmp_path / "resolv.conf").write_bytes(content)
    monkeypatch.setattr(
        asyncresolver, "Resolver", partial(asyncresolver.Resolver, str(tmp_path / "resolv.conf"))
    )
    with pytest.raises(DiscoveryError, match=r"/etc/resolv\.conf cannot be used: .+; correct that file"):
        srv.make_resolver()
