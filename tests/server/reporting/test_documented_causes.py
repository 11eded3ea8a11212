"""Each cause that the manual names appears in the log of a real process, so that an alert on it can fire."""

import contextlib
import json
import re
from pathlib import Path

import grpc
import pytest

import miniraft
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.datadir.layout import keyspace_file
from miniraft.pb.rpc_pb2 import PutRequest, PutResponse, RangeRequest
from miniraft.storage.store import Bucket
from miniraft.tools.doctor.logs.table import LINES, MESSAGES
from tests.support.certificates import CertificateAuthority
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

ROOT = Path(miniraft.__file__).parent.parent
SHOWN = set()

# Faults that run in a member's process before it starts. They act once the file `fault` exists.
HANGING_DISK = """
import os, time
def sync(descriptor):
    while fault.exists():
        time.sleep(0.1)
os.fsync = os.fdatasync = sync
"""
LOST_ENTRIES = """
from miniraft.raft.raft import Raft
step = Raft.step
def step_without_entries(raft, message):
    if not (getattr(message, "entries", None) and fault.exists()):
        step(raft, message)
Raft.step = step_without_entries
"""
FAILING_TASK = """
from miniraft.server.start.early_warnings import EarlyWarnings
EarlyWarnings.run = lambda *_: 1 / 0
"""
# Otherwise it would depend on the machine whether a client can send faster than the member serves.
SLOW_READS = """
import time
from miniraft.storage.keyspace.keyspace import Keyspace
real_range = Keyspace.range_if_small
Keyspace.range_if_small = lambda *arguments, **options: time.sleep(0.01) or real_range(*arguments, **options)
"""
# The warning comes once the pauses between two rounds have reached their maximum, normally after 100 seconds.
REFUSED_HASHES = """
from miniraft.errors import Compacted
from miniraft.member.maintenance import comparison, hash_questions
async def refuse(*_):
    raise Compacted
hash_questions._answer = refuse
comparison._MAX_PAUSE_MS = 400
"""
COUNTING_MEMBERS = """
import gc
from miniraft.member.member import Member
from miniraft.server import server
def count():
    gc.collect()
    fault.write_text(f"{sum(type(each) is Member for each in gc.get_objects())} in memory")
server.tune_collection = count
"""


def shows(*causes):
    """Marks a test that makes processes log `causes`."""
    SHOWN.update(causes)
    return lambda test: pytest.mark.slow(pytest.mark.parametrize("causes", [set(causes)], ids=[""])(test))


@pytest.fixture
def processes(tmp_path):
    with Processes(tmp_path) as processes:
        yield processes


def plant(member, code):
    """Makes the member's next start run `code` first; returns the path that the code knows as `fault`."""
    fault = member.log_file.with_suffix(".fault")
    first = f"import pathlib, sys; fault = pathlib.Path({str(fault)!r})"
    member.program = ("-c", f"{first}\n{code}\nfrom miniraft.__main__ import main\nsys.exit(main())")
    return fault


def logged_by(*members):
    lines = [line for member in members for line in member.log().split("\n")[:-1] if line.startswith("{")]
    return {event.get("cause") for event in map(json.loads, lines) if event["level"] != "info"}


def wait_for(causes, *members, meanwhile=lambda: None):
    def are_logged():
        meanwhile()
        return causes <= logged_by(*members)

    until(are_logged, lambda: f"{causes}, but the logs have {logged_by(*members)}")


def try_to_write(member):
    with contextlib.suppress(grpc.RpcError):
        member.call("KV/Put", PutRequest(key=b"other"), PutResponse, timeout=1)


def serving(members, *flags):
    for member in members:
        member.start(initial_cluster(*members), "new", *flags)
    members[-1].call("KV/Put", PutRequest(key=b"k", value=b"right"), PutResponse)
    for member in members:
        assert member.keys() == {b"k": b"right"}


def test_each_cause_in_the_manual_has_a_test_here():
    known = {cause for message in MESSAGES.values() for cause in message.ids}
    known |= {*LINES["harmless_ids"], *LINES["vague_ids"]}
    # The page of log messages names the cause of an entry that has no phrase.
    named = {each.ids[0] for each in MESSAGES.values() if not (each.phrases or each.generic or each.frames)}
    for page in (ROOT / "CHANGELOG.md", *(ROOT / "docs").rglob("*.md")):
        for passage in re.split(r"\n\n|\n(?=[|-] )", page.read_text()):
            if re.search(r"\b(logs?|cause)\b", passage):
                named |= known.intersection(re.findall(r"`([a-z-]+)`", passage))
    assert {"keyspace-replaced", "unknown-ca"} <= named, "prose and tables are searched"
    assert sorted(named - SHOWN) == []


@shows("no-quorum", "unexpected-error")
def test_a_member_that_is_alone_and_has_a_bug(processes, causes):
    member, absent = processes.new("m1"), processes.new("m2")
    plant(member, FAILING_TASK)
    member.start(initial_cluster(member, absent))
    wait_for(causes, member)


@shows("unknown-ca")
def test_members_with_certificates_from_two_authorities(processes, tmp_path, causes):
    members = [processes.new("m1"), processes.new("m2")]
    for member in members:
        member.peer_url = member.peer_url.replace("http:", "https:")
    for member in members:
        authority = CertificateAuthority(tmp_path / f"ca-of-{member.name}")
        issued = authority.issue(member.name, ("127.0.0.1",))
        files = {"cert": issued.cert_file, "key": issued.key_file, "trusted-ca": authority.cert_file}
        flags = [f"--peer-{kind}-file={file}" for kind, file in files.items()]
        member.start(initial_cluster(*members), "new", *flags)
    wait_for(causes, *members)


@shows("wal-sync-stalled", "no-majority-acknowledges")
def test_a_follower_whose_disk_hangs(processes, causes):
    members = [processes.new("m1"), processes.new("m2")]
    faults = {member: plant(member, HANGING_DISK) for member in members}
    serving(members)
    leader = until(lambda: next(filter(lambda member: member.is_leader(), members), None), "a leader")
    next(fault for member, fault in faults.items() if member is not leader).touch()
    wait_for(causes, *members, meanwhile=lambda: try_to_write(leader))


@shows("entries-do-not-arrive")
def test_followers_that_receive_only_heartbeats(processes, causes):
    members = [processes.new("m1"), processes.new("m2")]
    faults = [plant(member, LOST_ENTRIES) for member in members]
    serving(members)
    for fault in faults:
        fault.touch()
    # A write through the follower would be lost on its way, and the leader would have no entries to send.
    wait_for(causes, *members, meanwhile=lambda: [try_to_write(member) for member in members])


@shows("overloaded")
def test_a_member_whose_requests_wait(processes, causes):
    def send_a_burst():
        get = member.channel.unary_unary("/etcdserverpb.KV/Range")
        request = RangeRequest(key=b"a", range_end=b"z", serializable=True).SerializeToString()
        for call in [get.future(request, timeout=PATIENCE_SECONDS) for _ in range(400)]:
            call.exception()

    member = processes.new("m1")
    plant(member, SLOW_READS)
    serving([member])
    wait_for(causes, member, meanwhile=send_a_burst)


@shows("hash-check-failed")
def test_members_that_get_no_hash_from_each_other(processes, causes):
    members = [processes.new("m1"), processes.new("m2")]
    for member in members:
        plant(member, REFUSED_HASHES)
    serving(members, "--corrupt-check-time=1s")
    wait_for(causes, *members)


@shows("data-differs", "keyspace-replaced")
def test_a_member_whose_data_differs_replaces_it_and_forgets_the_old(processes, causes):
    *intact, odd = members = [processes.new(f"m{number}") for number in (1, 2, 3)]
    serving(members, "--corrupt-check-time=1s")
    odd.process.terminate()
    odd.process.wait(PATIENCE_SECONDS)
    with contextlib.closing(LmdbStore(keyspace_file(odd.data))) as store:
        ((place, pair),) = store.scan(Bucket.KEY)
        store.put(Bucket.KEY, place, pair.replace(b"right", b"wrong"))
        store.commit_now()
    count = plant(odd, COUNTING_MEMBERS)
    odd.start(initial_cluster(*members), "new", "--feature-gates=InitialCorruptCheck=false")
    wait_for({"data-differs"}, *intact)
    wait_for(causes, *members)

    def count_after_replacement():
        _, _, later = odd.log().partition("the damaged keyspace has been replaced")
        return "ready to serve" in later and count.exists() and count.read_text()

    assert until(count_after_replacement, odd.log) == "1 in memory"


@shows("force-ignored")
def test_a_flag_that_has_already_forced_the_cluster(processes, causes):
    member = processes.new("m1")
    for flags in ((), ("--force-new-cluster",), ("--force-new-cluster",)):
        serving([member], *flags)
        member.process.terminate()
        member.process.wait(PATIENCE_SECONDS)
    wait_for(causes, member)
