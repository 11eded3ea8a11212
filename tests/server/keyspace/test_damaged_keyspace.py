"""A member with a damaged keyspace file fetches a copy from another member and continues."""

import re
import signal
import struct

import grpc
import pytest

from miniraft.member.start.bootstrap import FIRST_INDEX
from miniraft.pb.rpc_pb2 import PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse
from miniraft.storage.store import Bucket
from tests.storage.keyspace.helpers import put_operation
from tests.support.committed import committed_values, wait_until_committed
from tests.support.damage import damage_value
from tests.support.member_processes import Processes, Writer, initial_cluster, wait_for_leader
from tests.support.pages import PAGE_BYTES
from tests.support.patience import PATIENCE_SECONDS
from tests.support.values import incompressible
from tests.support.waiting import retry_until

pytestmark = pytest.mark.real_time


KEYS = 200 * PAGE_BYTES // 4096  # several pages of them
PAGE_KIND_OFFSET, RECORDS_START_OFFSET = 10, 14
MARK = b"this value is going to be damaged "


@pytest.fixture
def cluster(tmp_path):
    """Three members with some keys, which all of them have committed to disk."""
    with Processes(tmp_path) as processes:
        members = [processes.new(f"m{number}") for number in (1, 2, 3)]
        for member in members:
            member.start(initial_cluster(*members))
        puts = [put_operation(b"k%03d" % number, MARK + b"%03d" % number) for number in range(KEYS)]
        for first in range(0, KEYS, 20):
            members[0].call("KV/Txn", TxnRequest(success=puts[first : first + 20]), TxnResponse)
        for member in members:
            wait_until_committed(member.data, MARK + b"%03d" % (KEYS - 1))
        yield members


def file_of(member):
    return member.data / "member" / "snap" / "db"


def damage(member, number=0):
    """Flips a bit of a value in the member's keyspace file."""
    damage_value(file_of(member), MARK + b"%03d" % number)


def read(member, number):
    """Returns the value from a serializable read, or the gRPC status code."""
    request = RangeRequest(key=b"k%03d" % number, serializable=True)
    try:
        return member.call("KV/Range", request, RangeResponse, wait=False).kvs[0].value
    except grpc.RpcError as error:
        return error.code()


def read_until(member, condition):
    """Reads the damaged key until the condition holds. Each read gives the right value or UNAVAILABLE."""

    def read_and_check():
        assert read(member, 0) in (MARK + b"000", grpc.StatusCode.UNAVAILABLE)
        return condition()

    retry_until(read_and_check, f"{member.name} finds the damage")


def assert_consistent(members):
    """Checks that all members have the keys and the same hash."""
    for member in members:
        pairs = retry_until(lambda: member.keys(serializable=True), f"{member.name} serves")  # noqa: B023
        assert {key: value for key, value in pairs.items() if key.startswith(b"k0")} == {
            b"k%03d" % number: MARK + b"%03d" % number for number in range(100)
        }
    revision = max(member.status().header.revision for member in members)
    assert len({member.hash_kv(revision) for member in members}) == 1
    assert not any("stale copy" in member.log() for member in members)
    assert [path.name for path in file_of(members[0]).parent.iterdir()] == ["db"]


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_damage_found_by_a_read_is_repaired_while_the_others_serve(cluster, role):
    leader = wait_for_leader(cluster)
    member = leader if role == "leader" else next(other for other in cluster if other is not leader)
    others = [other for other in cluster if other is not member]
    process, member_id, term = member.process, member.status().header.member_id, member.status().raftTerm
    with Writer(others, b"load") as writer:
        damage(member)
        read_until(member, lambda: "the damaged keyspace has been replaced" in member.log())
        retry_until(lambda: read(member, 0) == MARK + b"000", "the right value")
        writer.wait_for_more(101, "writes continue")
    assert member.process is process
    assert process.poll() is None
    assert member.status().header.member_id == member_id
    assert member.status().raftTerm >= term
    writer.assert_nothing_lost(member)
    assert_consistent(cluster)
    assert len(re.findall("replacing it with another member's", member.log())) == 1
    assert "fatal" not in member.log()


def test_damage_in_a_compressed_value_is_repaired_with_a_copy_that_is_still_compressed(cluster):
    member, mark = cluster[0], b"in the first of its pages"
    value = mark + incompressible(10_000) + bytes(1_000_000)
    member.call("KV/Put", PutRequest(key=b"k999", value=value), PutResponse)
    for holder in cluster:
        wait_until_committed(holder.data, mark)
    damage_value(file_of(member), mark)

    def is_repaired():
        found = read(member, 999)
        assert found in (value, grpc.StatusCode.UNAVAILABLE)
        return found == value and "the damaged keyspace has been replaced" in member.log()

    retry_until(is_repaired, member.log)
    assert file_of(member).stat().st_size < 500_000
    assert_consistent(cluster)


def damaged_value(member):
    damage(member)


def no_file(member):
    file_of(member).unlink()


def empty_file(member):
    file_of(member).write_bytes(b"")


def half_a_file(member):
    content = file_of(member).read_bytes()
    file_of(member).write_bytes(content[: len(content) // 2])


def has_stored_its_report(member):
    """Whether the member has stored the entry in which it published its position after its start."""
    pattern = rb'"name":"%s"[^{}]*"heldIndex":(\d+)' % member.name.encode()
    stored = b"".join(committed_values(member.data, Bucket.MEMBERS))
    return any(int(index) > FIRST_INDEX for index in re.findall(pattern, stored))


@pytest.mark.parametrize("fault", [damaged_value, no_file, empty_file, half_a_file])
def test_damage_found_at_startup_is_repaired(cluster, fault):
    member = cluster[1]
    retry_until(lambda: has_stored_its_report(member), "it cannot be taken for stale")
    member.kill()
    fault(member)
    member.start(initial_cluster(*cluster))
    assert_consistent(cluster)
    assert "fatal" not in member.log()


def test_damage_that_aborts_the_process_is_repaired_at_the_next_start(cluster):
    """LMDB aborts the process on a page of the wrong type, before the member can report the damage."""
    member = cluster[1]
    member.kill()
    corrupt_pages(file_of(member))
    member.start(initial_cluster(*cluster))
    assert member.process.wait(PATIENCE_SECONDS) == -signal.SIGABRT
    member.start(initial_cluster(*cluster))
    assert_consistent(cluster)
    assert "page" in member.log()


def corrupt_pages(path):
    """Clears the type flags of a page in the middle of the keys. In the first one, LMDB reports that."""
    content = bytearray(path.read_bytes())
    for start in range(2 * PAGE_BYTES, len(content), PAGE_BYTES):
        page = content[start : start + PAGE_BYTES]
        # LMDB reuses its buffers, so the unused space in a page of another table may hold the key too.
        (records_start,) = struct.unpack_from("=H", page, RECORDS_START_OFFSET)
        if MARK + b"%03d" % (KEYS // 2) in page[records_start:]:
            content[start + PAGE_KIND_OFFSET] = 0
    path.write_bytes(content)


def test_one_intact_keyspace_is_enough_to_repair_the_others(cluster):
    for member in cluster:
        member.kill()
    damage(cluster[0], 0)
    damage(cluster[2], 5)
    for member in cluster:
        member.start(initial_cluster(*cluster))
    assert_consistent(cluster)


def test_a_single_member_stops_and_says_how_to_restore(tmp_path):
    with Processes(tmp_path) as processes:
        member = processes.new("m1")
        member.start(initial_cluster(member))
        member.call(
            "KV/Put", PutRequest(key=b"k000", value=MARK + b"000"), PutResponse, timeout=PATIENCE_SECONDS
        )
        wait_until_committed(member.data, MARK)
        damage(member)
        process = member.process
        member.process = None  # may end at any time
        read_until(member, lambda: process.poll() is not None)
        assert process.returncode == 1
        assert "miniraft rescue" in member.log()
        member.start(initial_cluster(member))
        assert member.process.wait(PATIENCE_SECONDS) == 1
        assert member.log().count("cannot start") == 2
