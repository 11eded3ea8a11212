"""Directories as people find them: repaired by etcd, of another user, and of a platform."""

import json
import os
import re
import time
from functools import cache

import pytest
from google_crc32c import value as crc32c

from miniraft.common.revision_clock import revision_at
from miniraft.etcd_files.bolt.writer import packed, write_database
from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.pb import rpc_pb2 as pb
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.storage.keyspace.encoding import revision_key
from tests.support.free_ports import free_port
from tests.support.requirements import require
from tests.tools.migrate.in_place.etcd_wal import Wal
from tests.tools.rescue.operating import objection, paste, rescued, steps_of

SEGMENT = f"{0:016x}-{0:016x}.wal"
NOBODY = 65534
KUBEADM = b"/registry/configmaps/kube-system/kubeadm-config"
ETCD_POD = b"/registry/pods/kube-system/etcd-cp1"


def put(wal, term, index, key, *, is_committed=True):
    request = etcd.Request(put=pb.PutRequest(key=key, value=b"v").SerializeToString())
    wal.entries(term, index, index, request.SerializeToString())
    return wal.state(term, index if is_committed else index - 1)


@cache
def peer_url():
    """--lost connects to it."""
    return f"http://127.0.0.1:{free_port()}"


def log_of(*keys):
    """Of a cluster of one. The first key has entry 3, and revision 2."""
    wal = Wal().add(1, 1, 1, name="m1", peerURLs=[peer_url()]).state(1, 1).entries(2, 2, 2, b"").state(2, 2)
    for index, key in enumerate(keys, 3):
        put(wal, 2, index, key)
    return wal


def directory(root, wal, broken=None):
    """It has no database, so only the log can give the keys."""
    for name in ("snap", "wal"):
        (root / "member" / name).mkdir(parents=True)
    for name, log in ((SEGMENT, wal), (f"{SEGMENT}.broken", broken)):
        if log:
            (root / "member" / "wal" / name).write_bytes(log.segments[0] + bytes(8192))
    return root


def write_keys(file, keys, term, index, members=()):
    pairs = [
        KeyValue(key=key, value=b"v", create_revision=n, mod_revision=n, version=1)
        for n, key in enumerate(keys, 2)
    ]
    stored = [revision_key(pair.mod_revision) for pair in pairs], [pair.SerializeToString() for pair in pairs]
    meta = [b"consistent_index", b"term"], [index.to_bytes(8, "big"), term.to_bytes(8, "big")]
    buckets = {b"key": stored, b"meta": meta}
    if members:
        ids = [b"%x" % member["id"] for member in members]
        buckets[b"members"] = ids, [json.dumps(member).encode() for member in members]
    with file.open("wb") as opened:
        write_database(
            opened.write, [(name, [packed(buckets[name])]) for name in sorted(buckets)], page_count=8
        )


def sentences(report):
    return " ".join(finding["sentence"] for found in report["directories"] for finding in found["findings"])


# etcd's repair --------------------------------------------------------------------------------
@pytest.mark.parametrize("restart_count", [0, 1, 3])
def test_the_broken_file_gives_what_etcd_has_cut_off(tmp_path, restart_count):
    cut = log_of(b"a")
    for number in range(restart_count):  # each start elects, and so takes the index of a lost write
        cut.entries(3 + number, 4 + number, 4 + number, b"").state(3 + number, 4 + number)
    code, report = rescued(directory(tmp_path, cut, log_of(b"a", b"b", b"c", b"d", b"e")))
    assert (code, report["keys"]) == (0, 5)
    assert f"{SEGMENT}.broken, was read instead" in sentences(report)


def test_writes_in_the_place_of_those_that_were_cut_off_are_a_doubt(tmp_path):
    code, report = rescued(directory(tmp_path, put(log_of(b"a"), 3, 4, b"new"), log_of(b"a", b"b", b"c")))
    assert (code, report["keys"]) == (3, 2)
    assert f"{SEGMENT}.broken has may be missing" in str(report["doubts"])


def test_the_repair_of_a_write_that_was_never_committed_is_no_finding(tmp_path):
    broken = put(log_of(b"a"), 2, 4, b"torn", is_committed=False)
    code, report = rescued(directory(tmp_path, put(put(log_of(b"a"), 3, 4, b"b"), 3, 5, b"c"), broken))
    assert (code, report["keys"], ".broken" in str(report["directories"])) == (0, 3, False)


@pytest.mark.parametrize("later_key", [None, b"new"])
def test_a_restart_does_not_hide_an_end_that_only_the_database_has(tmp_path, later_key):
    """Entry 4 cannot be read any more, and etcd has elected in its place."""
    broken = log_of(b"a", b"b")
    broken.segments[0] = broken.segments[0][: broken.segments[0].rindex(b"\x01b")]
    cut = log_of(b"a").entries(3, 4, 4, b"").state(3, 4)
    data = directory(tmp_path, put(cut, 3, 5, later_key) if later_key else cut, broken)
    write_keys(data / "member" / "snap" / "db", [b"a", b"b"], term=2, index=4)
    code, report = rescued(data)
    assert (code, report["keys"]) == (3, 2)
    assert ("snap/db has may be missing" in str(report["doubts"])) == bool(later_key)
    assert ("snap/db" in report["sources"][0]) != bool(later_key)


@pytest.mark.parametrize("unplaced_index", [2, 3])
def test_a_member_without_an_address_counts_in_the_newest_snap_file_etcd_20340(tmp_path, unplaced_index):
    def node(**children):
        return {"Children": children}

    data = directory(tmp_path, log_of(b"a"))
    for index in (2, 3):
        members = {"1": node(raftAttributes={"Value": '{"peerURLs": ["http://m1"]}'})}
        members |= {"bb": node(attributes={"Value": '{"name": "gone"}'})} if index == unplaced_index else {}
        store = json.dumps({"Root": node(**{"0": node(members=node(**members))})}).encode()
        metadata = {"index": index, "term": 2, "configuration": {"voters": [1]}}
        snapshot = etcd.Snapshot(v2_store=store, metadata=metadata).SerializeToString()
        file = data / "member" / "snap" / f"{2:016x}-{index:016x}.snap"
        file.write_bytes(etcd.SnapFile(crc=crc32c(snapshot), snapshot=snapshot).SerializeToString())
    assert ("member bb without a peer URL" in sentences(rescued(data)[1])) == (unplaced_index == 3)


# Upgrades -------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("stored", "hazard"),
    [
        ([{"id": 1, "name": "m1"}], None),
        ([{"id": 1, "name": "m1"}, {"id": 2, "name": "old"}], "lists the former member old"),
        ([{"id": 1, "name": "m1", "isLearner": True}], "the voter m1 as a learner"),
        ([{"id": 1}], "no name or client URL for m1"),
    ],
)
def test_a_member_list_in_the_database_that_contradicts_raft(tmp_path, stored, hazard):
    data = directory(tmp_path, log_of(b"a"))
    members = [member | {"peerURLs": [peer_url()]} for member in stored]
    write_keys(data / "member" / "snap" / "db", [b"a"], term=2, index=3, members=members)
    code, report = rescued(data)
    assert code == 0
    assert [hazard in found["sentence"] for found in report["upgrade_hazards"]] == [True] * bool(hazard)


@pytest.mark.parametrize(("snap_keys", "count"), [(None, 1), ({"config": {"Value": "1"}}, 1), ({}, 0)])
def test_v2_keys_are_named_until_a_snap_file_shows_them_deleted(tmp_path, snap_keys, count):
    request = etcd.V2Request(method=b"PUT", path=b"/1/config", value=b"1").SerializeToString()
    data = directory(tmp_path, put(log_of().entries(2, 3, 3, request), 2, 4, b"a"))
    if snap_keys is not None:
        store = json.dumps({"Root": {"Children": {"1": {"Children": snap_keys}}}}).encode()
        snapshot = etcd.Snapshot(v2_store=store, metadata={"index": 4, "term": 2}).SerializeToString()
        file = data / "member" / "snap" / f"{2:016x}-{4:016x}.snap"
        file.write_bytes(etcd.SnapFile(crc=crc32c(snapshot), snapshot=snapshot).SerializeToString())
    assert str(rescued(data)[1]["upgrade_hazards"]).count("with the v2 API") == count


# The restore ----------------------------------------------------------------------------------
@pytest.mark.real_time
@pytest.mark.parametrize("flags", [[], ["--lost=m2"], ["--initial-cluster=a=http://127.0.0.1:1"]])
def test_no_restore_is_printed_without_a_declared_loss(tmp_path, flags):
    code, report = rescued(directory(tmp_path / "data", log_of(b"a")), "-o", tmp_path / "out.db", *flags)
    assert (code, (tmp_path / "out.db").exists()) == (0, True)
    assert not any(step["commands"] for step in report["steps"])
    assert "--lost=all" in report["steps"][-1]["sentence"]


@pytest.mark.real_time
def test_the_check_lets_only_older_directories_be_replaced(tmp_path):
    given = directory(tmp_path / "given", log_of(b"a", b"b"))
    report = rescued(given, "--lost=all", "--output", tmp_path / "out.db")[1]
    assert objection(report, given) == objection(report, directory(tmp_path / "old", log_of(b"a"))) == ""
    assert "is newer" in objection(report, directory(tmp_path / "longer", log_of(b"a", b"b", b"c")))
    assert "is newer" in objection(report, directory(tmp_path / "later", put(log_of(), 3, 3, b"x")))


@pytest.mark.programs
def test_a_restore_as_root_keeps_the_owner(tmp_path):
    require(os.geteuid() == 0, "root", "run the tests as root")
    data = directory(tmp_path / "data", log_of(b"a"))
    for path in (data, *data.rglob("*")):
        os.chown(path, NOBODY, NOBODY - 1)
    (step,) = steps_of(rescued(data, "--lost=all", "--output", tmp_path / "out.db")[1], "restore")
    done = paste(step, data)
    assert (done.returncode, (data / "member" / "snap" / "db").exists()) == (0, True), done.stderr
    assert {(path.stat().st_uid, path.stat().st_gid) for path in data.rglob("*")} == {(NOBODY, NOBODY - 1)}


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("keys", "said", "unsaid"),
    [
        ([b"/app"], "--bump-revision", "kubeadm"),
        ([b"/registry/a"], "talosctl bootstrap", "kubeadm"),
        ([KUBEADM, ETCD_POD], "/etc/kubernetes/manifests", "talosctl"),
        ([KUBEADM], "--bump-revision", "/etc/kubernetes/manifests"),  # an external etcd
        ([b"/registry/a", b"k3s/apiaddresses"], "k3s server --cluster-reset", "snapshot restore"),
        ([ETCD_POD, b"rke2/apiaddresses"], "--etcd-s3=false", "kubeadm"),
        ([b"/kubernetes.io/a", b"/openshift.io/a"], "--bump-revision", "kubeadm"),
    ],
)
def test_the_steps_are_those_of_the_platform(tmp_path, keys, said, unsaid):
    steps = str(
        rescued(directory(tmp_path / "data", log_of(*keys)), "--lost=m1", "-o", tmp_path / "out.db")[1][
            "steps"
        ]
    )
    assert (said in steps, unsaid in steps) == (True, False)


@pytest.mark.real_time
def test_the_steps_for_etcd_take_the_revision_from_the_clock(tmp_path):
    earliest = revision_at(time.time())
    _, report = rescued(directory(tmp_path / "data", log_of(b"/app")), "--lost=m1", "-o", tmp_path / "out.db")
    (amount,) = set(re.findall(r"--bump-revision (\d+) --mark-compacted", str(report["steps"])))
    assert earliest <= int(amount) + 2 <= revision_at(time.time())  # the snapshot is at revision 2
