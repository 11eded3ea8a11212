"""Which keys below the name of an election are its candidates."""

from types import SimpleNamespace

import pytest

from miniraft.client.leases.queue_keys import QueueKeys

LEASE = 7587888888888888888


@pytest.mark.parametrize(
    ("key", "is_candidate"),
    [
        (b"e/%x" % LEASE, True),  # Go's client
        (b"e/%d" % LEASE, True),  # Node's
        (b"e/%d" % (LEASE + 1), False),
        (b"e/nested/%d" % LEASE, False),
    ],
)
def test_a_candidate_is_named_after_its_lease(key, is_candidate):
    pair = SimpleNamespace(key=key, lease=LEASE)
    assert (QueueKeys(b"e", is_lock=False).first_of([pair]) is pair) == is_candidate
