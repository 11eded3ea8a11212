"""Parsing --initial-cluster, and the initial state of a member that forms or joins a cluster."""

import pytest

from miniraft.common.urls import parse_initial_cluster
from miniraft.member.identity.ids import DirectoryIdentity, format_id
from miniraft.member.identity.introduction import Introduction, records_of
from miniraft.member.membership.member_list import Cluster, MemberInfo
from miniraft.member.position import load_position
from miniraft.member.start.bootstrap import (
    BootstrapError,
    check_objections,
    find_own_member,
    new_cluster,
    seed_store,
    was_added_again,
)
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket

THREE = "a=http://a:2380,b=http://b:2380,c=https://c:2380"


def test_initial_cluster_is_parsed():
    assert parse_initial_cluster(THREE) == {
        "a": ("http://a:2380",),
        "b": ("http://b:2380",),
        "c": ("https://c:2380",),
    }


def test_a_name_may_have_several_urls():
    parsed = parse_initial_cluster(" a=http://a:2380, a=http://10.0.0.1:2380/,b=unix://b.sock:1")
    assert parsed == {"a": ("http://10.0.0.1:2380", "http://a:2380"), "b": ("unix://b.sock:1",)}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "--initial-cluster is empty"),
        (",", "--initial-cluster is empty"),
        ("http://a:2380", "is not NAME=URL"),
        ("=http://a:2380", "is not NAME=URL"),
        ("a=", "is not NAME=URL"),
        ("a=a:2380", "URL scheme must be http, https, unix, or unixs"),
        ("a=ftp://a:2380", "URL scheme must be"),
        ("a=http://a", 'does not have the form "host:port"'),
        ("a=http://:2380", 'does not have the form "host:port"'),
        ("a=http://a:99999", "Port out of range"),
        ("a=http://a:2380/path", "must not contain a path"),
        ("a=unix://", "path of the socket is missing"),
        ("a=http://x:1,b=http://x:1", "names http://x:1 for a and b"),
    ],
)
def test_a_wrong_initial_cluster_is_explained(text, message):
    with pytest.raises(ValueError, match=message):
        parse_initial_cluster(text)


def test_all_members_of_a_new_cluster_have_the_same_initial_state():
    parsed = parse_initial_cluster(THREE)
    states = [new_cluster(parsed, name, "token") for name in parsed]
    assert len({state.member_id for state in states}) == 3
    assert len({(state.cluster_id, state.members, state.snapshot) for state in states}) == 1
    contents = []
    for state in states:
        store = MemoryStore()
        seed_store(store, state)
        contents.append([list(store.scan(bucket)) for bucket in Bucket])
        assert load_position(store) == state.snapshot
        assert Cluster(store).members() == state.members
        seed_store(store, state)
        assert [list(store.scan(bucket)) for bucket in Bucket] == contents[-1]
    assert contents[0] == contents[1] == contents[2]
    assert states[0].snapshot.config.voters == tuple(sorted(state.member_id for state in states))


def test_the_cluster_id_depends_on_the_token():
    parsed = parse_initial_cluster(THREE)
    assert new_cluster(parsed, "a", "one").cluster_id != new_cluster(parsed, "a", "two").cluster_id


def test_the_initial_cluster_must_contain_the_local_name():
    with pytest.raises(BootstrapError, match='couldn\'t find local name "x"'):
        new_cluster(parse_initial_cluster(THREE), "x", "token")


def test_a_joining_member_finds_its_entry():
    added = MemberInfo(0xABC, "", ("http://new:2380",), (), True)
    old = MemberInfo(0xDEF, "old", ("http://old:2380",), (), False)
    assert find_own_member([old, added], "new", ["http://new:2380"]) == added
    with pytest.raises(BootstrapError) as caught:
        find_own_member([old, added], "other", ["http://other:2380"])
    assert "etcdctl-py member add other --learner --peer-urls=http://other:2380" in str(caught.value)
    assert "http://old:2380" in str(caught.value)


def test_the_error_for_a_member_that_lost_its_data_explains_how_to_rejoin():
    old = MemberInfo(0xDEF, "old", ("http://old:2380",), ("http://old:2379",), False)
    with pytest.raises(BootstrapError) as caught:
        find_own_member([old], "old", ["http://old:2380"])
    assert f"etcdctl-py member remove {format_id(0xDEF)}" in str(caught.value)
    assert "etcdctl-py member add old --learner --peer-urls=http://old:2380" in str(caught.value)
    assert "force a new cluster" not in str(caught.value)
    with pytest.raises(BootstrapError, match="#recover-from-quorum-loss"):
        find_own_member([old], "old", ["http://old:2380"], has_leader=False)


def test_a_second_replacement_removes_the_member_that_is_listed_now():
    first = new_cluster(parse_initial_cluster(THREE), "a", "token")
    members = [member for member in first.members if member.name != "a"]
    members.append(MemberInfo(0xDEF, "a", ("http://a:2380",), ("http://a:2379",), False))
    peer = Introduction(first.cluster_id, members[0].id, "b", has_leader=True, records=records_of(members))
    with pytest.raises(BootstrapError, match=r"member remove def`.*member add a "):
        check_objections(first, "a", DirectoryIdentity(), [(peer, members)])


@pytest.mark.parametrize(("token", "joins"), [("token", True), ("another", False)])
def test_state_new_joins_a_cluster_that_awaits_its_address_only_with_the_same_token(token, joins):
    running = new_cluster(parse_initial_cluster(THREE), "b", "token")
    members = [member for member in running.members if member.name != "a"]
    members.append(MemberInfo(0xDEF, "", ("http://a:2380",), (), True))
    peer = Introduction(running.cluster_id, running.member_id, "b", records=records_of(members))
    first = new_cluster(parse_initial_cluster(THREE), "a", token)
    assert was_added_again(first, [(peer, members)]) == joins


def test_a_further_member_with_a_copied_name_is_not_told_to_add_that_name():
    original = MemberInfo(0xDEF, "m3", ("http://three:2380",), ("http://three:2379",), False)
    with pytest.raises(BootstrapError, match="m3 is taken by the member at http://three:2380") as refused:
        find_own_member([original], "m3", ["http://four:2380"])
    assert "member add" not in str(refused.value)


def test_an_initial_member_that_has_never_run_may_join_as_existing():
    late = MemberInfo(0xDEF, "late", ("http://late:2380",), (), False)
    assert find_own_member([late], "late", ["http://late:2380"]) == late


@pytest.mark.parametrize(("is_learner", "has_leader"), [(True, True), (True, False), (False, True)])
def test_a_mistyped_url_is_fixed_by_member_add_only_if_there_can_be_a_leader(is_learner, has_leader):
    first = MemberInfo(1, "n1", ("http://n1:2380",), ("http://n1:2379",), False)
    mistyped = MemberInfo(2, "", ("http://n22:2380",), (), is_learner)
    with pytest.raises(BootstrapError) as refused:
        find_own_member([first, mistyped], "n2", ["http://n2:2380"], has_leader=has_leader)
    text = str(refused.value)
    assert ("member add n2" in text) == is_learner
    assert ("member update 2 --peer-urls=http://n2:2380" in text) == is_learner
    assert "member update 1" not in text
    assert ("force a new cluster" in text) != (is_learner and has_leader)
