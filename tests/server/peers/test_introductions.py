"""Everything by which members recognise a wiped, restored or stale peer reaches the other end."""

from types import SimpleNamespace

import pytest

from miniraft.member.identity.ids import DirectoryIdentity
from miniraft.member.identity.introduction import Introduction, Record, records_of
from miniraft.member.identity.log_summary import Fingerprint, LogSummary
from miniraft.member.membership.member_list import MemberInfo
from miniraft.pb import peer_pb2
from miniraft.server.peers import introductions

PLAIN = Introduction(1, 2, "m2")
# One at a time, so that two fields cannot be swapped.
FIELDS = [
    ("directory", DirectoryIdentity(3, 4, True, False)),
    ("directory", DirectoryIdentity(3, 4, False, True)),
    ("last_index", 5),
    ("has_leader", True),
    ("records", (Record(6, True, 7, 8), Record(9, False, 0, 0))),
    ("is_receiver_removed", True),
    ("expected_id", 10),
    ("log", LogSummary(11, 12, 13, True, (Fingerprint(14, 15, 16), Fingerprint(17, 18, 19)))),
    ("has_other_entries", True),
    ("held_index", 0),
    ("held_index", 20),
]


def in_hello(encoded):
    return introductions.in_hello(peer_pb2.Hello(cluster_id=1, member_id=2, introduction=encoded))


def test_every_field_arrives_in_a_hello_and_in_a_refusal():
    assert {name for name, _ in FIELDS} == set(Introduction._field_defaults)
    for name, value in FIELDS:
        sent = PLAIN._replace(**{name: value})
        encoded = introductions.encode(sent, 6)
        assert in_hello(encoded) == sent
        assert introductions.in_metadata([introductions.as_metadata(encoded)]) == sent


def test_an_introduction_cannot_name_another_member_than_its_hello():
    assert in_hello(introductions.encode(Introduction(7, 8, "m2"), 6)) == PLAIN


def test_a_long_member_list_is_cut_but_keeps_the_record_of_the_receiver():
    records = tuple(Record(member_id, True, 7, 8) for member_id in range(1, 101))
    received = in_hello(introductions.encode(PLAIN._replace(records=records), 100))
    assert len(received.records) < len(records)
    assert received.record_of(100) == records[-1]


@pytest.mark.parametrize("leader", [0, 2])
def test_a_description_has_the_member_list_and_the_introduction(leader):
    listed = MemberInfo(2, "m2", ("http://127.0.0.1:1",), ("http://127.0.0.1:2",), True, 7, 8)
    member = SimpleNamespace(
        cluster_id=1,
        member_id=2,
        cluster=SimpleNamespace(
            member=lambda _: listed,
            members=lambda: [listed],
            removed_ids=lambda: range(5000),
            version="3.7.0",
        ),
        applied_snapshot=SimpleNamespace(index=9),
        raft=SimpleNamespace(leader=leader, term=3),
    )
    sent = PLAIN._replace(**dict(FIELDS))
    description = introductions.describe(member, introductions.encode(sent, 0))
    assert (description.bootstrapped, description.term, description.applied_index) == (True, 3, 9)
    assert introductions.members_in(description) == (listed,)
    assert list(description.removed_ids) == list(range(1000))
    expected = sent._replace(has_leader=bool(leader), records=records_of([listed]))
    assert introductions.in_description(description) == expected
