"""What it proves that members agree. In these tests, an upper-case letter is a witness."""

import pytest

from miniraft.member.maintenance import witnesses
from miniraft.member.maintenance.witnesses import Support, judge
from miniraft.storage.keyspace.hashes import RevisionHash


def verdict_on(letters, voter_count, copied_to=()):
    """Each letter is the data of one member. The first member has sent copies to those in `copied_to`."""
    testimonies = {
        number: witnesses.Testimony(RevisionHash(ord(letter.lower()), -1, 5), is_witness=letter.isupper())
        for number, letter in enumerate(letters)
    }
    testimonies[0] = testimonies[0]._replace(copied_to=frozenset(copied_to))
    return judge(testimonies, frozenset(range(voter_count)))


def test_a_majority_is_one_of_all_voters():
    def majority_of(letters, voter_count):
        return verdict_on(letters, voter_count).agreeing

    assert majority_of("AAB", 3) == {0, 1}
    assert majority_of("BAA", 3) == {1, 2}
    assert majority_of("AA", 3) == {0, 1}
    assert majority_of("AB", 2) == majority_of("ABC", 3) == majority_of("AABB", 4) == frozenset()
    assert majority_of("AAB", 5) == frozenset(), "two of five do not decide"
    assert majority_of("ABB", 1) == {0}, "learners do not outvote a voter"
    assert majority_of("ABA", 2) == frozenset(), "nor do they break a tie"
    assert majority_of("AAA", 2) == {0, 1, 2}


@pytest.mark.parametrize(
    ("letters", "copied_to", "expected"),
    [
        ("AAB", (), Support.PROVEN),
        ("aAB", (), Support.PROVEN),
        ("aAb", (2,), Support.PROVEN),
        ("aaB", (), Support.PRESUMED),
        ("aaB", (2,), Support.PRESUMED),
        ("aaB", (1,), Support.NONE),
        ("aaa", (1, 2), Support.PROVEN),
        ("aAABB", (), Support.PROVEN),
        ("aaABB", (), Support.PRESUMED),
        ("aaaBB", (1, 2), Support.NONE),
    ],
)
def test_members_that_may_be_copies_count_as_one_witness(letters, copied_to, expected):
    assert verdict_on(letters, len(letters), copied_to).support is expected
