"""Errors keep their class when they come from another process or member."""

import pickle

import pytest

from miniraft.client.errors import CompactedError, explain, from_status
from miniraft.errors import Code, Compacted, EtcdError, NotLeader, error_from


def test_a_client_error_can_be_pickled():
    """`concurrent.futures` and task queues pickle exceptions."""
    sent = explain(from_status(Compacted.code, Compacted.message), "the watch cannot go on")
    sent.revision = 7
    received = pickle.loads(pickle.dumps(sent))
    assert type(received) is CompactedError
    assert (received.code, received.message, received.revision) == (Compacted.code, Compacted.message, 7)
    assert str(received) == "the watch cannot go on"


def test_an_error_of_the_server_keeps_its_class_when_pickled():
    assert type(pickle.loads(pickle.dumps(NotLeader()))) is NotLeader


def test_another_members_error_is_caught_by_its_class():
    with pytest.raises(NotLeader):
        raise error_from(int(NotLeader.code), NotLeader.message)
    other = error_from(2, "something new")
    assert (type(other), other.code, other.message) == (EtcdError, Code.UNKNOWN, "something new")


@pytest.mark.parametrize(
    ("message", "name"),
    [
        ("raft: stopped", "UnavailableError"),
        ("raft proposal dropped", "UnavailableError"),
        ("answered with HTTP status 413 instead of gRPC", "RequestTooLargeError"),
        ("something new", "EtcdError"),
    ],
)
def test_repr_names_the_class(message, name):
    assert repr(from_status(Code.UNKNOWN, message)) == f"{name}(UNKNOWN, {message!r})"
