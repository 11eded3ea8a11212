"""A member without data asks its peers whether they know an earlier incarnation of it."""

import pytest

from miniraft.member.bootstrap import BootstrapError
from miniraft.pb import peer_pb2
from miniraft.server.bootstrap import _refuse_second_incarnation

CLUSTER, MEMBER, INCARNATION = 11, 7, 1234


def description(incarnation, *, published=True):
    reply = peer_pb2.DescribeReply(bootstrapped=True, cluster_id=CLUSTER, member_name="n2")
    urls = ["http://n1:2379"] if published else []
    reply.members.add(
        id=MEMBER,
        name="n1" if published else "",
        peer_urls=["http://n1:2380"],
        client_urls=urls,
        incarnation=incarnation,
    )
    return reply


@pytest.mark.parametrize("incarnation", [0, 99])
def test_a_member_is_refused_if_a_peer_knows_an_earlier_incarnation(incarnation):
    with pytest.raises(BootstrapError, match="has already been bootstrapped"):
        _refuse_second_incarnation(CLUSTER, MEMBER, INCARNATION, description(incarnation))


def test_a_member_is_accepted_if_a_peer_knows_only_the_current_incarnation():
    """The peer started after the other two, and learned of the member before it was asked."""
    _refuse_second_incarnation(CLUSTER, MEMBER, INCARNATION, description(INCARNATION))
    _refuse_second_incarnation(CLUSTER, MEMBER, INCARNATION, description(0, published=False))
