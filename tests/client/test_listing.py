"""scan, list_folder and put with a TTL, with both clients, against miniraft and two versions of etcd."""

import asyncio
from random import Random

import pytest

from miniraft.client import (
    KEEP,
    AsyncClient,
    Client,
    CompactedError,
    InvalidRequestError,
    key_range,
    prefix,
    put,
)
from miniraft.client.connection import Connection
from tests.support.free_ports import free_port
from tests.support.server_under_test import PROGRAMS, running_server
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture(scope="module", params=PROGRAMS)
def address(request, tmp_path_factory):
    with running_server(tmp_path_factory.mktemp(request.param), program=PROGRAMS[request.param]()) as address:
        yield address


@pytest.fixture
def client(address):
    with Client(address, timeout=120) as client:
        client.delete(prefix(""))
        yield client


@pytest.fixture
def pages(monkeypatch):
    """The responses to all range requests from now on."""
    seen, call = [], Connection.call

    async def recording(self, rpc, request, **options):
        response = await call(self, rpc, request, **options)
        if hasattr(response, "kvs"):
            seen.append(response)
        return response

    monkeypatch.setattr(Connection, "call", recording)
    return seen


def fill(client, keys, value=b"v"):
    keys = list(keys)
    for first in range(0, len(keys), 100):
        client.transaction(then=[put(name, value) for name in keys[first : first + 100]])


def test_a_scan_shows_one_revision_whatever_is_written_meanwhile(client, pages):
    fill(client, [b"j", b"k0", *(b"k/%03d" % number for number in range(95))])
    before = client.get_range(prefix("k/"))
    pages.clear()
    found = []
    with client.scan(prefix("k/"), page_size=10) as scan:
        assert scan.revision == before.revision
        for pair in scan:
            found.append(pair)
            if len(found) == 5:
                client.delete(key_range("k/050", "k/060"))
                fill(client, [b"k/070", b"k/070a"], b"new")
    assert found == list(before)
    assert [len(page.kvs) for page in pages] == [10] * 9 + [5]
    assert list(client.scan(prefix("k/"), revision=before.revision)) == found
    assert [pair.key for pair in client.scan("j")] == [b"j"]
    assert {pair.value for pair in client.scan(prefix(""), keys_only=True)} == {b""}
    assert list(client.scan(prefix("nothing"))) == []


def test_pages_of_large_values_have_few_keys(client, pages):
    for number in range(30):
        client.put(b"%02d" % number, bytes(1 << 19))
    assert sum(1 for _ in client.scan(prefix(""))) == 30
    assert [len(page.kvs) for page in pages] == [16, 7, 7]


def test_a_compaction_ends_a_scan_with_an_error_not_a_gap(client):
    fill(client, (b"%02d" % number for number in range(4)))
    scan = client.scan(prefix(""), page_size=2)
    assert [scan.next().key, scan.next().key] == [b"00", b"01"]
    client.compact(client.put("00", "later").revision)
    with pytest.raises(CompactedError, match="begin again"):
        scan.next()


def test_a_page_that_does_not_come_is_a_timeout():
    with Client(f"127.0.0.1:{free_port()}", timeout=3600) as client, pytest.raises(TimeoutError):
        client.scan(prefix("")).next(timeout=0.1)


@pytest.mark.parametrize("separator", [b"/", b"\xff", b"a/"], ids=["slash", "last-byte", "two-bytes"])
def test_a_listing_agrees_with_splitting_all_keys(client, separator):
    random = Random(1)
    keys = sorted({bytes(random.choices(b"\0.//0a\xff", k=random.randint(1, 7))) for _ in range(1500)})
    fill(client, keys)
    for folder in (b"", separator, b"a" + separator, b"\xff" + separator, b"none" + separator):
        parts = (name[len(folder) :].partition(separator) for name in keys if name.startswith(folder))
        expected = dict.fromkeys((folder + name + end, name, bool(end)) for name, end, _ in parts)
        assert list(client.list_folder(folder, separator=separator)) == list(expected)


def test_a_listing_does_not_read_what_is_in_the_folders(client, pages):
    fill(client, (b"/r/%s/%04d" % (kind, n) for kind in (b"events", b"pods") for n in range(1000)))
    fill(client, [b"/r/health", b"/r/pods", b"/rest"])
    listed = [(entry.name, entry.is_folder) for entry in client.list_folder("/r")]
    assert listed == [(b"events", True), (b"health", False), (b"pods", False), (b"pods", True)]
    read = [pair for page in pages for pair in page.kvs]
    assert len(read) < 50
    assert not any(pair.value for pair in read)
    assert [entry.key for entry in client.list_folder("/r", start="/r/i")] == [b"/r/pods", b"/r/pods/"]
    assert list(client.list_folder("/r", start="/s")) == []


def test_with_asyncio(client, address):
    async def main():
        async with AsyncClient(address, timeout=120) as other:
            await other.put("a/b/c", "1", ttl=600)
            await other.put("a/d", "2")
            assert [pair.text async for pair in other.scan(prefix("a/"), page_size=1)] == ["1", "2"]
            assert [entry.key async for entry in other.list_folder("a/")] == [b"a/b/", b"a/d"]

    asyncio.run(main())
    assert client.get("a/b/c").lease


def test_a_key_expires_by_the_ttl_of_its_last_put(client):
    client.put("renewed", "1", ttl=2)
    client.put("renewed", "2", ttl=600)
    client.put("kept", "1", ttl=2)
    client.put("kept", "2")
    assert client.put("gone", "1", ttl=3, previous=True).previous is None
    until(lambda: client.get("gone") is None)
    assert [pair.text for pair in client.get_range(prefix(""))] == ["2", "2"]


def test_a_ttl_is_any_whole_number(client):
    with client.lock("lock", ttl=5.0), client.lease(5.0), client.election("election").campaign("a", ttl=5.0):
        client.leases.revoke(client.leases.grant(5.0))
    for use in (client.lease, client.leases.grant, lambda ttl: client.lock("lock", ttl=ttl)):
        for wrong in (1.5, "5", None, float("inf"), float("nan")):
            with pytest.raises(ValueError, match=f"^ttl must be a whole number of seconds, not {wrong!r}"):
                use(wrong)


def test_a_refused_put_leaves_no_lease(client):
    before = set(client.leases.list())
    with pytest.raises(InvalidRequestError):
        client.put("missing", KEEP, ttl=600)
    for wrong in ({"ttl": 0}, {"ttl": 1.5}, {"ttl": 5, "lease": 7}, {"ttl": 5, "lease": KEEP}):
        with pytest.raises(ValueError, match="ttl"):
            client.put("a", "1", **wrong)
    assert set(client.leases.list()) <= before
    assert client.get("a") is None


def test_pages_of_a_wide_range_make_the_server_count_few_keys(client, pages, monkeypatch):
    monkeypatch.setattr("miniraft.client.listing._WIDE_RANGE_KEYS", 100)
    random = Random(1)
    names = sorted({bytes(random.choices(b"\0/ab\xff", k=random.randint(1, 8))) for _ in range(4000)})
    for start in range(0, len(names), 100):
        client.transaction(then=[put(name, "") for name in names[start : start + 100]])
    assert [pair.key for pair in client.scan(prefix(""), page_size=20)] == names
    unnarrowed = sum(range(len(names), 0, -20))
    assert sum(page.count for page in pages) < unnarrowed / 5
    inner = [name for name in names if b"/a" <= name < b"ba"]
    assert [pair.key for pair in client.scan(key_range(b"/a", b"ba"), page_size=20)] == inner
    folders = dict.fromkeys(b"".join(name.partition(b"/")[:2]) for name in names)
    assert [entry.key for entry in client.list_folder()] == list(folders)


def test_the_step_from_one_folder_to_the_next_does_not_count_all_later_ones(client, pages, monkeypatch):
    monkeypatch.setattr("miniraft.client.listing._WIDE_RANGE_KEYS", 100)
    folders = [b"/%c/" % letter for letter in b"abcdefghijklmnopqrst"]
    names = [b"%s%02d" % (folder, number) for folder in folders for number in range(50)]
    fill(client, names)
    assert [pair.key for pair in client.scan(prefix(""), page_size=20)] == names
    assert [entry.key for entry in client.list_folder("/")] == folders
    assert sum(page.count > 300 for page in pages) <= 4
