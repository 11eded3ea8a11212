"""`miniraft du`, against a count from the snapshot file."""

import json
import re
import shlex
from collections import Counter
from random import Random

import pytest

from miniraft.client import Client, KeyValue, delete, prefix, put, rpcs
from miniraft.client import messages as pb
from miniraft.etcd_files.snapshot.opening import open_contents
from miniraft.pb import kv_pb2
from miniraft.storage.keyspace.encoding import is_tombstone
from miniraft.tools.du import totals
from miniraft.tools.du.totals import Usage, group_of
from tests.support.etcdctl import run_ours
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server
from tests.support.values import incompressible

REAL = [pytest.param(kind, marks=pytest.mark.programs) for kind in ("etcd", "etcd-3.4")]


@pytest.fixture(params=["miniraft", *REAL])
def client(request, tmp_path):
    with (
        running_server(tmp_path, *FAST_ELECTION, program=PROGRAMS[request.param]()) as address,
        Client(address, timeout=60) as client,
    ):
        client.address = address
        yield client


def du(client, *words):
    done = run_ours("--endpoints", client.address, "du", *words)
    assert done.code == 0, done.error_text
    return json.loads(done.out) if "-w=json" in words else done.out.decode()


def by_group(found):
    names = ("keys", "live_bytes", "history_revisions", "history_bytes")
    return {group["key_text"]: tuple(group[name] for name in names) for group in found["groups"]}


def counted_in_snapshot(client, file):
    assert run_ours("--endpoints", client.address, "snapshot", "save", str(file)).code == 0
    live, stored, stored_bytes = {}, Counter(), Counter()
    with open_contents(file) as contents:
        for places, values in contents.runs(b"key"):
            for place, value in zip(places, values, strict=True):
                pair = kv_pb2.KeyValue.FromString(value)
                folder = pair.key.decode()[:3]
                stored[folder] += 1
                stored_bytes[folder] += len(pair.key) + len(pair.value)
                live[pair.key.decode()] = 0 if is_tombstone(place) else len(pair.key) + len(pair.value)
    sizes = {folder: [size for key, size in live.items() if size and key[:3] == folder] for folder in stored}
    return {
        folder: (len(own), sum(own), stored[folder] - len(own), stored_bytes[folder] - sum(own))
        for folder, own in sizes.items()
    }


@pytest.mark.real_time
def test_it_agrees_with_the_snapshot_before_and_after_a_compaction(client, tmp_path):
    random = Random(1)

    def write():
        for _ in range(60):
            keys = {f"/{random.choice('abc')}/{random.randrange(15)}" for _ in range(3)}
            client.transaction(
                then=[
                    delete(key) if random.random() < 0.3 else put(key, bytes(random.randrange(300)))
                    for key in sorted(keys)
                ]
            )
        return client.put("/c/last", "").revision

    for _ in range(2):
        revision = write()
        write()
        expected = counted_in_snapshot(client, tmp_path / "now.db")  # also commits, so the file's size stays
        found = du(client, "-w=json")
        assert (found["exact"], by_group(found)) == (True, expected)
        assert sum(found["file_bytes"].values()) == client.maintenance.status().db_size
        client.compact(revision, physical=True)


@pytest.mark.real_time
def test_the_estimate_finds_a_small_key_that_is_rewritten_and_the_printed_commands_free_its_space(client):
    client.put("/blobs/large", incompressible(100_000))
    client.put("/gone/old", "value")
    for number in range(310):
        written = client.put("/locks/leader", incompressible(5000))
        if number == 9:
            client.compact(written.revision, physical=True)
    client.delete(prefix("/gone/"))
    estimated, exact = du(client, "-w=json", "--exact=false"), du(client, "-w=json")
    assert (estimated.pop("exact"), exact.pop("exact")) == (False, True)
    assert (estimated["groups"], estimated["most_rewritten"]) == (exact["groups"], exact["most_rewritten"])
    assert next(iter(by_group(exact).items())) == ("/locks/", (1, 5013, 300, 300 * 5013))
    assert [entry["key_text"] for entry in exact["largest"]] == ["/blobs/large", "/locks/leader"]
    assert list(by_group(du(client, "/blobs", "-w=json"))) == ["/blobs/*"]

    client.maintenance.defragment()  # commits, so that the file has all writes
    before = client.maintenance.status().db_size
    shown = du(client, "--limit=1")
    assert "   1   5.0 kB   1.5 MB        301  ░░░░░░░░░░░░░░░░░░░░  /locks/\n" in shown
    assert "(2 more; --limit 0 lists all)" in shown
    assert "etcd answers nobody while it defragments" in shown
    for line in shown.partition("at the cost of all history:\n")[2].splitlines():
        assert run_ours(*shlex.split(line)[1:]).code == 0
    assert client.maintenance.status().db_size < before / 4
    assert "To make it smaller" not in du(client)


@pytest.mark.real_time
def test_short_lived_keys_are_found_by_a_sample_and_the_printed_commands_end_the_alarm(client, monkeypatch):
    monkeypatch.setattr("miniraft.tools.du.reading.MAX_REPLAYED_FILE_BYTES", 500_000)
    client.put("/settings/a", incompressible(100_000))
    for number in range(40):
        client.put(f"/jobs/{number:02}", incompressible(50_000))
        client.delete(f"/jobs/{number:02}")
    client.maintenance.defragment()  # commits, so that the file has all writes
    client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    found = du(client, "-w=json")
    assert (found["exact"], 0 < found["sampled_revisions"] < 20) == (False, True)
    assert next(iter(by_group(found))) == "/jobs/"
    assert by_group(found)["/jobs/"][3] == pytest.approx(2_000_000, rel=0.15)
    assert "Much is not counted" in du(client, "--exact=false")
    look, *steps = re.findall(r"^  \S*(?:etcdctl.py|miniraft) (.*)", du(client), re.MULTILINE)
    assert re.fullmatch(r"du --endpoints=\S+ /jobs/", look)
    for line in steps:
        assert run_ours(*shlex.split(line)).code == 0
    assert client.maintenance.status().db_size < 1_000_000
    client.put("writes", "work again")


@pytest.mark.real_time
def test_live_data_and_history_keep_their_shares_of_a_file_that_is_compressed(client):
    for _ in range(4):
        client.put("/blobs/zeros", bytes(500_000))
    client.maintenance.defragment()  # commits, so that the file has all writes
    parts = du(client, "-w=json")["file_bytes"]
    assert parts["history"] == pytest.approx(3 * parts["live"], rel=0.01)
    assert sum(parts.values()) == client.maintenance.status().db_size
    shown = du(client)
    assert not re.search(r" 0 B .*structures", shown)
    is_explained = "take less than the table's 2.0 MB: large values are compressed" in shown
    assert is_explained == (parts["live"] < 500_000)  # only miniraft compresses


@pytest.mark.real_time
def test_a_user_sees_the_prefix_that_it_may_read_and_keys_stay_text(client):
    client.put("/team/\x1b[2J/a", "value")
    for words in (
        "user add root:secret",
        "user add ann:secret",
        "role add team",
        "role grant-permission team read /team/ --prefix",
        "user grant-role ann team",
        "user grant-role root root",
        "auth enable",
    ):
        run_ours("--endpoints", client.address, *words.split())
    shown = du(client, "/team/", "--user=ann:secret")
    assert ('"/team/\\x1b[2J/"' in shown, "\x1b" in shown) == (True, False)
    refused = run_ours("--endpoints", client.address, "du", "--user=ann:secret")
    assert refused.last_error == "Error: etcdserver: permission denied"


@pytest.mark.parametrize(
    ("key", "base", "depth", "group"),
    [
        ("a", "", 1, "*"),
        ("/a", "", 1, "/*"),
        ("a/b/c", "", 1, "a/"),
        ("/a/b/c", "", 2, "/a/b/"),
        ("/a/b/c", "", 5, "/a/b/*"),
        ("/a/b/c", "/a", 1, "/a/b/"),
        ("/app/b", "/a", 1, "/app/"),
        ("/registry/pods/shop/web", "", 1, "/registry/pods/"),
        ("/registry/pods/shop/web", "", 2, "/registry/pods/shop/"),
        ("/registry/pods/shop/web", "/registry/pods/", 1, "/registry/pods/shop/"),
        ("/registry/services/specs/shop/web", "/registry/", 1, "/registry/services/specs/"),
        ("/registry/example.com/cakes/shop/one", "", 1, "/registry/example.com/cakes/"),
        ("/registry/health", "", 1, "/registry/"),
    ],
)
def test_groups(key, base, depth, group):
    assert group_of(key.encode(), base.encode(), depth) == group.encode()


def test_its_memory_is_bounded_and_the_total_and_the_culprit_stay(monkeypatch):
    monkeypatch.setattr(totals, "MAX_GROUPS", 10)
    monkeypatch.setattr(totals, "MAX_COUNTED_KEYS", 10)
    found = Usage(b"", 1)
    for number in range(100):
        found.add_key(None, KeyValue(b"%02d/k" % number, b"v", 1, 1, 2, 0))
        found.add_history(b"hot", 1, 1)
    assert (len(found.groups), len(found._rewritten) <= 10) == (11, True)
    assert (found.total().keys, found.total().history_revisions) == (100, 200)
    assert found.most_rewritten()[0] == (100, 100, b"hot")


@pytest.mark.real_time
def test_many_changes_in_few_revisions_are_replayed_only_on_request(client, monkeypatch):
    monkeypatch.setattr("miniraft.tools.du.reading.MAX_REPLAYED_CHANGES", 10)
    client.transaction(then=[put(f"/many/{number}", "") for number in range(11)])
    assert [du(client, "-w=json", *words)["exact"] for words in ((), ("--exact",))] == [False, True]
