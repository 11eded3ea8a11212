"""A peer URL that etcdctl refuses is never sent, and a member does not accept it."""

import asyncio
import urllib.error

import pytest

from miniraft.client import AsyncClient, Client, InvalidRequestError
from miniraft.common.urls import parse_url
from tests.support.etcdctl import post, run_ours, run_real
from tests.support.free_ports import free_port

VALID = [
    "http://127.0.0.1:2380",
    "https://etcd_1.example.:2380",
    "HTTP://bücher.example:2380",
    " http://n1:2380\r",
    "http://[::1]:2380",
    "http://[fe80::1%25eth0]:2380",
    "unix://n1:2380",
    "unix:///run/peer.sock",
]
MALFORMED = [
    "127.0.0.1:2380",
    "http://n1",
    "http://n1:2380/",
    "http://n1:2380,",
    "http://n1:+2380",
    "http://n1:2380\x1f",
    "http://::1:2380",
    "http://[::1]x:2380",
    "http://[127.0.0.1]:2380",
    "http://[fe80::1%eth0]:2380",
    "http://${HOST}:2380",
    "unix://n1:port",
    *(f"http://127.0.0.1{character}:2380" for character in " \t\r\n\x7f\\^`|%"),
]


@pytest.mark.real_time
@pytest.mark.parametrize("run", [run_ours, pytest.param(run_real, marks=pytest.mark.programs)])
def test_only_valid_urls_reach_the_server(run, etcd):
    def is_sent(url):
        outcome = run("--endpoints", etcd.endpoint, "member", "update", "12", f"--peer-urls={url}")
        assert outcome.code == 1
        return "etcdserver: " in outcome.last_error

    assert list(filter(is_sent, VALID + MALFORMED)) == VALID


@pytest.mark.real_time
@pytest.mark.parametrize("urls", [[], *([url] for url in MALFORMED)], ids=repr)
def test_the_clients_refuse_before_they_connect(urls):
    closed = f"127.0.0.1:{free_port()}"

    async def update():
        async with AsyncClient(closed, timeout=0.1) as client:
            await client.cluster.update(12, urls)

    with pytest.raises(InvalidRequestError):
        asyncio.run(update())
    with Client(closed, timeout=0.1) as client, pytest.raises(InvalidRequestError):
        client.cluster.add(urls)


@pytest.mark.real_time
@pytest.mark.parametrize("action", ["add", "update"])
def test_a_member_refuses_them_from_any_client(action, etcd):
    (member,) = etcd.client.cluster.members()
    target = {"ID": str(member.id)} if action == "update" else {"isLearner": True}
    for url in MALFORMED:
        with pytest.raises(urllib.error.HTTPError) as refusal:
            post(etcd.endpoint, f"/v3/cluster/member/{action}", {"peerURLs": [url], **target})
        with refusal.value as response:
            assert b"given member URLs are invalid" in response.read()
    assert etcd.client.cluster.members() == (member,)


@pytest.mark.real_time
def test_a_string_is_not_split_into_characters(etcd):
    urls = tuple(f"http://127.0.0.1:{free_port()}" for _ in range(2))
    learner = etcd.client.cluster.add(urls[0], learner=True)
    assert learner.peer_urls == urls[:1]
    assert learner._replace(peer_urls=urls) in etcd.client.cluster.update(learner.id, ",".join(urls))


def test_a_url_that_an_earlier_release_stored_is_still_read():
    assert parse_url("http://[fe80::1%eth0]:2380").host == "fe80::1%eth0"


@pytest.mark.parametrize(("zone", "interface"), [("%25eth0", "eth0"), ("%25enP1s0", "enP1s0"), ("%25", "25")])
def test_the_interface_of_a_link_local_address_is_decoded(zone, interface):
    assert parse_url(f"http://[fe80::1{zone}]:2380").host == f"fe80::1%{interface}"


@pytest.mark.parametrize("address", ["::1:2380", ":::2380", "fd00::1", "2001:db8:0:0:0:0:0:1:2380"])
def test_an_ipv6_address_without_brackets_is_told_so(address):
    with pytest.raises(ValueError, match="needs brackets"):
        parse_url(f"https://{address}")
