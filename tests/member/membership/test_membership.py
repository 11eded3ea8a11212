"""The list of members: how it is stored, and which changes it accepts."""

import json

import pytest

from miniraft import errors
from miniraft.member.membership.member_list import Cluster, MemberInfo, config_of, decode_member, write_member
from miniraft.pb.log_pb2 import ConfigChange, PublishMember
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket

ONE = MemberInfo(1, "one", ("http://one:2380",), ("http://one:2379",), False)
TWO = MemberInfo(2, "two", ("http://two:2380",), (), False)
LEARNER = MemberInfo(3, "", ("http://three:2380",), (), True)


def cluster_of(*members):
    store = MemoryStore()
    for member in members:
        write_member(store, member)
    return Cluster(store), store


def change(kind, member_id, *urls, max_learners=1):
    return ConfigChange(kind=kind, member_id=member_id, peer_urls=urls, max_learners=max_learners)


def test_members_are_stored_as_etcd_stores_them():
    _, store = cluster_of(ONE, LEARNER)
    assert json.loads(store.get(Bucket.MEMBERS, b"1")) == {
        "id": 1,
        "peerURLs": ["http://one:2380"],
        "name": "one",
        "clientURLs": ["http://one:2379"],
    }
    assert json.loads(store.get(Bucket.MEMBERS, b"3")) == {
        "id": 3,
        "peerURLs": ["http://three:2380"],
        "isLearner": True,
    }


@pytest.mark.parametrize("member", [ONE, TWO, LEARNER, ONE._replace(id=(1 << 64) - 1, name="ünïcode")])
def test_members_are_read_back_unchanged(member):
    cluster, _ = cluster_of(member)
    assert cluster.members() == (member,)


def test_changes_survive_a_restart():
    cluster, store = cluster_of(ONE, TWO)
    cluster.apply(store, change(ConfigChange.ADD_LEARNER, 3, "http://three:2380"))
    cluster.apply(store, change(ConfigChange.PROMOTE, 3))
    cluster.apply(store, change(ConfigChange.UPDATE, 1, "http://new:2380"))
    cluster.apply(store, change(ConfigChange.REMOVE, 2))
    cluster.publish(store, PublishMember(member_id=3, name="three", client_urls=["http://three:2379"]))
    cluster.set_version(store, "3.7.0")
    again = Cluster(store)
    for seen in (cluster, again):
        assert seen.members() == (
            ONE._replace(peer_urls=("http://new:2380",)),
            MemberInfo(3, "three", ("http://three:2380",), ("http://three:2379",), False),
        )
        assert seen.is_removed(2)
        assert seen.version == "3.7.0"
    assert store.get(Bucket.MEMBERS_REMOVED, b"2") == b"removed"
    assert store.get(Bucket.CLUSTER, b"clusterVersion") == b"3.7.0"


@pytest.mark.parametrize(
    ("refused", "error"),
    [
        (
            change(ConfigChange.ADD_VOTER, 9, "http://one:2380"),
            errors.MemberNotFound,
        ),  # a removed id is checked before the URLs
        (change(ConfigChange.REMOVE, 9), errors.MemberNotFound),
        (change(ConfigChange.PROMOTE, 9), errors.MemberNotFound),
        (change(ConfigChange.ADD_VOTER, 1, "http://one:2380"), errors.MemberIdExists),
        (change(ConfigChange.ADD_VOTER, 7, "http://x:1", "http://two:2380"), errors.PeerUrlsExist),
        (change(ConfigChange.ADD_LEARNER, 7, "http://one:2380"), errors.PeerUrlsExist),
        (change(ConfigChange.ADD_LEARNER, 7, "http://x:1"), errors.TooManyLearners),
        (change(ConfigChange.REMOVE, 7), errors.MemberNotFound),
        (change(ConfigChange.UPDATE, 7, "http://x:1"), errors.MemberNotFound),
        (change(ConfigChange.UPDATE, 1, "http://two:2380"), errors.PeerUrlsExist),
        (change(ConfigChange.PROMOTE, 7), errors.MemberNotFound),
        (change(ConfigChange.PROMOTE, 1), errors.LearnersOnlyPromoted),
    ],
)
def test_refused_changes_change_nothing(refused, error):
    cluster, store = cluster_of(ONE, TWO, LEARNER, MemberInfo(9, "", ("http://nine:1",), (), False))
    cluster.apply(store, change(ConfigChange.REMOVE, 9))
    before = cluster.members(), list(store.scan(Bucket.MEMBERS))
    with pytest.raises(errors.EtcdError) as caught:
        cluster.apply(store, refused)
    assert (caught.value.code, caught.value.message) == (error.code, error.message)
    assert (cluster.members(), list(store.scan(Bucket.MEMBERS))) == before


def test_a_learner_stays_a_learner_when_its_urls_change_21694():
    """etcd forgot that it was a learner, while its Raft did not: such a member could never be promoted."""
    cluster, store = cluster_of(ONE, LEARNER)
    cluster.apply(store, change(ConfigChange.UPDATE, LEARNER.id, "http://moved:2380"))
    for seen in (cluster, Cluster(store)):
        assert seen.member(LEARNER.id) == LEARNER._replace(peer_urls=("http://moved:2380",))
    cluster.apply(store, change(ConfigChange.PROMOTE, LEARNER.id))
    assert config_of(cluster.members()) == ((1, LEARNER.id), ())


def test_an_update_may_keep_the_members_own_urls():
    cluster, store = cluster_of(ONE, TWO)
    cluster.apply(store, change(ConfigChange.UPDATE, 1, "http://one:2380", "http://more:2380"))
    assert cluster.member(1).peer_urls == ("http://one:2380", "http://more:2380")


def test_max_learners_allows_more_learners():
    cluster, store = cluster_of(ONE, LEARNER)
    cluster.apply(store, change(ConfigChange.ADD_LEARNER, 7, "http://x:1", max_learners=2))
    assert config_of(cluster.members()) == ((1,), (3, 7))


def test_publishing_again_or_for_an_unknown_member_changes_nothing():
    cluster, store = cluster_of(ONE)
    same = PublishMember(member_id=1, name="one", client_urls=["http://one:2379"])
    assert not cluster.publish(store, same)
    assert not cluster.publish(store, PublishMember(member_id=5, name="five"))
    assert cluster.members() == (ONE,)


def test_a_joining_member_keeps_assumed_members_only_in_memory():
    cluster, store = cluster_of()
    cluster.assume([TWO, ONE])
    assert cluster.members() == (ONE, TWO)
    assert list(store.scan(Bucket.MEMBERS)) == []
    with pytest.raises(RuntimeError, match="only be changed through the log"):
        cluster.assume([ONE])
    write_member(store, LEARNER)
    cluster.reload(store)
    assert cluster.members() == (LEARNER,)


@pytest.mark.parametrize("value", [b"", b"{", b"[]", b'{"name":"x"}', b'{"id":"x"}'])
def test_a_damaged_member_record_is_reported(value):
    with pytest.raises(ValueError, match="a member in the store cannot be read"):
        decode_member(value)
