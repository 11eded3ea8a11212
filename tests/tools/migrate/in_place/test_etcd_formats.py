"""The readers and the conversion, on logs built here: crashes that are hard to provoke, and etcd 3.6."""

import base64
from random import Random

import bcrypt
import pytest

from miniraft.etcd_files import UnusableError
from miniraft.etcd_files.log.entries import ApplySettings, translate
from miniraft.etcd_files.log.membership import Membership
from miniraft.etcd_files.log.wal import LogReader
from miniraft.member.commands import RequestKind
from miniraft.member.membership.member_list import MemberInfo
from miniraft.member.proposals import decode_proposal
from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.pb import rpc_pb2 as pb
from miniraft.raft.entry import Entry
from miniraft.tools.migrate.in_place.conversion import EtcdMember, convert
from tests.tools.migrate.in_place.etcd_wal import Wal

SETTINGS = ApplySettings(bcrypt_cost=4)


def read(*segments, can_start_from=lambda *_: True):
    reader = LogReader(can_start_from)
    for number, data in enumerate(segments, 1):
        list(reader.read(f"segment {number}", data, is_last=number == len(segments)))
    return reader.finish()


def places(entries):
    return [(entry.index, entry.term) for entry in entries]


def young():
    """The first entries of a cluster of three."""
    return Wal().add(1, 1, 1).add(1, 2, 2).add(1, 3, 3).state(1, 3)


def converted(wal, applied_index, stored=None):
    left = EtcdMember(read(*wal.segments), None, applied_index, stored or Membership(), stored is not None)
    return convert(left, SETTINGS)


# The log --------------------------------------------------------------------------------------
def test_a_later_leader_replaces_entries_across_segments():
    wal = Wal().entries(2, 1, 5).state(2, 2).cut().entries(3, 3, 3).state(3, 2, vote=7)
    log = read(*wal.segments)
    assert (places(log.entries), log.hard_state, log.metadata) == (
        [(1, 2), (2, 2), (3, 3)],
        (3, 7, 2),
        (9, 1),
    )


@pytest.mark.parametrize("preallocated", [False, True])
def test_a_write_that_is_torn_anywhere_costs_only_itself(preallocated):
    wal = Wal().entries(2, 1, 2).state(2, 2)
    synced = len(wal.segments[0])
    (data,) = wal.entries(2, 3, 3).segments
    ends = range(synced + -synced % 512, len(data), 512) if preallocated else range(synced, len(data))
    assert ends
    for end in ends:
        log = read(data[:end] + bytes(4096 * preallocated))
        assert places(log.entries) == [(1, 2), (2, 2)]
        assert log.torn_end == (f"segment 1 at offset {synced}" if end > synced else "")


def test_a_torn_record_is_refused_unless_its_segment_is_the_last():
    first, second = Wal().entries(2, 1, 2).cut().segments
    with pytest.raises(UnusableError, match="segment 1 is damaged"):
        read(first[:-100], second)


@pytest.mark.medium
def test_zeros_before_intact_records_are_never_taken_for_the_end():
    wal = Wal()
    for index in range(1, 41):
        wal.entries(2, index, index).state(2, index)
    (data,) = wal.segments
    for start in range(0, len(data) - 6000, 8):  # within records, and where one begins
        with pytest.raises(UnusableError, match="intact records follow the damage"):
            read(data[:start] + bytes(4096) + data[start + 4096 :] + bytes(4096))


def test_a_flipped_bit_is_refused_or_changes_nothing():
    segments = (
        Wal().entries(2, 1, 2).state(2, 2).cut().entries(2, 3, 3).state(2, 3).cut().state(2, 3).segments
    )
    intact, random, refused = read(*segments), Random(1), 0
    for number in (0, 1):
        for offset in range(len(segments[number])):
            damaged = [bytearray(segment) for segment in segments]
            damaged[number][offset] ^= 1 << random.randrange(8)
            try:
                found = read(*map(bytes, damaged))
            except UnusableError:
                refused += 1
            else:
                assert (found.entries, found.hard_state) == (intact.entries, intact.hard_state), offset
    assert refused > 2000


def test_missing_and_foreign_segments_are_refused():
    first, second, third = Wal().entries(2, 1, 2).cut().entries(2, 3, 4).cut().entries(2, 5, 5).segments
    with pytest.raises(UnusableError, match="segment 2 is damaged at offset 0"):
        read(first, third, third)
    with pytest.raises(UnusableError, match="begins with entry 3"):
        read(second, third)
    with pytest.raises(UnusableError, match="another member"):
        read(*Wal().cut(member_id=2).segments)


def test_purged_segments_are_not_needed():
    wal = Wal().entries(2, 1, 2).cut().entries(2, 3, 6).state(2, 5).marker(4, 2)
    log = read(wal.segments[1])
    assert (log.snapshot[:2], places(log.entries)) == ((4, 2), [(5, 2), (6, 2)])


def test_a_snapshot_counts_only_if_it_is_committed_and_at_hand():
    wal = Wal().entries(2, 1, 3).state(2, 3).marker(2, 2).marker(68, 3)
    assert read(*wal.segments).snapshot.index == 2
    assert read(*wal.segments, can_start_from=lambda index, _: index != 2).snapshot.index == 0
    log = read(*wal.entries(3, 69, 69).state(3, 68).segments)
    assert (log.snapshot.index, places(log.entries)) == (68, [(69, 3)])
    with pytest.raises(UnusableError, match="begins with entry 69"):
        read(*wal.segments, can_start_from=lambda index, _: index != 68)


def test_a_leaders_snapshot_replaces_the_entries_that_contradict_it():
    assert read(*Wal().entries(4, 1, 9).marker(5, 3).state(5, 5).segments).entries == []
    followed = Wal().entries(4, 1, 9).marker(5, 3).entries(5, 6, 6).state(5, 5)
    assert places(read(*followed.segments).entries) == [(6, 5)]


# Entries --------------------------------------------------------------------------------------
def translated(**request):
    return translate(Entry(2, 9, 0, etcd.Request(**request).SerializeToString()), SETTINGS).data


def test_a_clear_password_gets_the_same_hash_on_every_member():
    added = pb.AuthUserAddRequest(name="ada", password="secret").SerializeToString()
    data = translated(user_add=added, header={"id": 5})
    assert (
        data == translated(user_add=added, header={"id": 5}) != translated(user_add=added, header={"id": 6})
    )
    assert b"secret" not in data
    hashed = pb.AuthUserAddRequest.FromString(decode_proposal(data).request).hashedPassword
    assert bcrypt.checkpw(b"secret", base64.b64decode(hashed))


def test_a_short_lease_gets_the_ttl_that_etcd_granted():
    proposal = decode_proposal(translated(lease_grant=pb.LeaseGrantRequest(ID=4, TTL=1).SerializeToString()))
    assert (proposal.kind, pb.LeaseGrantRequest.FromString(proposal.request).TTL) == (
        RequestKind.LEASE_GRANT,
        2,
    )


@pytest.mark.parametrize("name", ["range", "authenticate", "cluster_version", "downgrade", "downgrade_test"])
def test_requests_without_an_effect_here_become_empty_entries(name):
    assert translated(**{name: b"\x0a\x053.6.0"}) == b""


def test_an_unknown_request_is_refused():
    with pytest.raises(UnusableError, match=r"entry 9 cannot be read: .* etcd 3\.4 to 3\.7 do not have"):
        translate(Entry(2, 9, 0, b"\x62\x00"), SETTINGS)


# The conversion -------------------------------------------------------------------------------
def test_term_vote_and_the_uncommitted_end_are_kept():
    conversion = converted(young().entries(2, 4, 8).state(3, 5, vote=2), applied_index=6)
    assert conversion.log.hard_state == (3, 2, 6)  # what is applied is committed
    assert conversion.position == (6, 2, ((1, 2, 3), ()))
    assert conversion.log.snapshot[:2] == (3, 1)
    assert places(conversion.log.entries) == [(index, 2) for index in range(4, 9)]
    assert not conversion.is_restored


def test_a_membership_change_that_may_not_be_committed_is_left_to_the_election():
    conversion = converted(young().add(2, 4, 4).state(2, 3), applied_index=0)
    assert conversion.position == (3, 1, ((1, 2, 3), ()))
    assert places(conversion.log.entries) == [(4, 2)]


def test_a_membership_change_that_etcd_refused_changes_nothing():
    wal = young().add(2, 4, 4, peerURLs=["http://m1"]).add(2, 5, 5, etcd.Change.ADD_LEARNER)
    wal.add(2, 6, 6, etcd.Change.ADD_LEARNER).state(2, 6)
    assert converted(wal, applied_index=6).position.config == ((1, 2, 3), (5,))


def test_entries_of_a_term_that_was_not_saved():
    assert converted(young().state(1, 3, vote=1).entries(2, 4, 4), 3).log.hard_state == (2, 0, 3)


def test_an_added_member_that_has_only_voted():
    conversion = converted(Wal().state(5, 0, vote=2), applied_index=0)
    assert (conversion.log.hard_state, conversion.position.index) == ((5, 2, 0), 0)


def test_a_keyspace_and_a_log_that_do_not_meet_are_refused():
    with pytest.raises(UnusableError, match="contains entry 4, but the log ends with entry 3"):
        converted(young(), applied_index=4)
    with pytest.raises(UnusableError, match="ends with entry 2, but the log begins after entry 3"):
        converted(young().marker(3, 1), applied_index=2)


def test_from_3_6_on_members_are_in_the_keyspace_and_are_checked_against_raft():
    def info(member_id, is_learner=False, name=""):
        return MemberInfo(member_id, name, (f"http://m{member_id}",), (), is_learner)

    published = etcd.Request(publication={"member_id": 4, "attributes": {"name": "four"}})
    wal = Wal().marker(50, 2, voters=[1, 2]).add(2, 51, 4, etcd.Change.ADD_LEARNER, isLearner=True)
    wal.add(2, 52, 4, isPromote=True).entries(2, 53, 53, published.SerializeToString()).state(2, 53)
    promoted_long_ago, removed_long_ago = info(2, is_learner=True), info(3)
    stored = Membership((info(1), promoted_long_ago, removed_long_ago, info(4, is_learner=True)), (8,))
    conversion = converted(wal, applied_index=51, stored=stored)
    assert conversion.membership == ((info(1), info(2), info(4)), (8,))
    (entry,) = conversion.log.entries
    assert decode_proposal(entry.data).kind == RequestKind.PUBLISH_MEMBER


@pytest.mark.parametrize("is_nested", [False, True])
def test_v2_keys_are_reported(is_nested):
    data = etcd.V2Request(method=b"PUT", path=b"/1/key", value=b"v").SerializeToString()
    data = etcd.Request(v2=data).SerializeToString() if is_nested else data
    conversion = converted(young().entries(2, 4, 4, data).state(2, 4), applied_index=3)
    assert (conversion.has_v2_keys, conversion.log.entries[0].data) == (True, b"")
    assert not converted(young().entries(2, 4, 4).state(2, 4), applied_index=3).has_v2_keys
