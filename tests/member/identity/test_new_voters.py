"""Which voters with a new data directory catch up before they count. Member 1 is the new one."""

import pytest

from miniraft.member.identity.ids import DirectoryIdentity
from miniraft.member.identity.introduction import Introduction, Record
from miniraft.member.identity.log_summary import Fingerprint, LogSummary
from miniraft.member.identity.new_voters import must_catch_up

# The states of a log: its last index, and its summary
JOINING = (0, LogSummary())
BOOTSTRAPPED = (1, LogSummary(1, 1, 1))
RESTORED = (2, LogSummary(1, 2, 1))
HAS_VOTED = (1, LogSummary(2, 1, 1))
HAS_AN_ENTRY = (2, LogSummary(2, 1, 1, fingerprints=(Fingerprint(2, 2, 0),)))
HAS_COMMITTED = (9, LogSummary(2, 9, 2))
FETCHES_A_KEYSPACE = (9, LogSummary())


def member(number, state, size=3, *, unstarted=(1,), has_leader=False, is_established=False):
    last_index, log = state
    records = tuple(Record(listed, listed not in unstarted) for listed in range(1, size + 1))
    directory = DirectoryIdentity(number, is_established=is_established)
    return Introduction(7, number, f"n{number}", directory, last_index, has_leader, records, log=log)


@pytest.mark.parametrize(
    ("own", "peer", "catches_up"),
    [
        (BOOTSTRAPPED, BOOTSTRAPPED, False),
        (RESTORED, RESTORED, False),
        (BOOTSTRAPPED, HAS_VOTED, False),  # a candidate, which may need this vote
        (HAS_VOTED, HAS_AN_ENTRY, False),  # the first leader, which may need this acknowledgement
        (BOOTSTRAPPED, HAS_AN_ENTRY, True),  # it may not know that much more is committed
        (HAS_VOTED, HAS_COMMITTED, True),
        (BOOTSTRAPPED, HAS_COMMITTED, True),
        (RESTORED, HAS_COMMITTED, True),
        (JOINING, HAS_COMMITTED, True),
        (HAS_AN_ENTRY, HAS_COMMITTED, False),
        (FETCHES_A_KEYSPACE, HAS_COMMITTED, False),
    ],
)
def test_it_catches_up_if_the_cluster_has_begun_without_it(own, peer, catches_up):
    assert must_catch_up(member(1, own), member(2, peer), ()) == catches_up


def test_a_leader_that_was_elected_without_it_is_enough():
    peer = member(2, HAS_VOTED, has_leader=True)
    assert must_catch_up(member(1, BOOTSTRAPPED), peer, ())
    assert not must_catch_up(member(1, HAS_VOTED), peer, ())


def test_neither_a_learner_nor_an_established_directory_catches_up():
    peer = member(2, HAS_COMMITTED, 4)
    assert not must_catch_up(member(1, JOINING, 4), peer, [1])
    assert not must_catch_up(member(1, JOINING, is_established=True), peer, ())


@pytest.mark.parametrize(
    ("size", "peers_size", "unstarted", "catches_up"),
    [
        (2, 2, (1,), False),
        (2, 2, (1, 2), False),
        (4, 4, (1,), False),
        (4, 4, (1, 4), False),
        (6, 6, (1,), False),
        (6, 6, (1, 6), True),
        (4, 5, (1,), True),  # the peer may count with other voters
        (5, 5, (1,), True),
    ],
)
def test_one_of_an_even_number_counts_at_once_if_no_other_may_be_wiped_too(
    size, peers_size, unstarted, catches_up
):
    peer = member(2, HAS_COMMITTED, peers_size, unstarted=unstarted)
    assert must_catch_up(member(1, JOINING, size), peer, ()) == catches_up


def test_a_member_that_is_missing_from_its_own_list_assumes_that_it_is_a_voter():
    own = member(1, JOINING)
    assert must_catch_up(own._replace(records=own.records[1:]), member(2, HAS_COMMITTED), ())
