"""What an embedded member decides without I/O: which list counts, what follows from it, and what is wrong."""

import itertools

import pytest

from miniraft.embed import EmbeddedEtcd, new_secret
from miniraft.embed.members import agreed_list, peer_urls
from miniraft.embed.trouble import Answer, History, Own, refusal, trouble
from miniraft.member.healing.decisions import Change, DesiredMembers, Sighting, Situation, next_step
from miniraft.member.membership.member_list import MemberInfo

SECRET = new_secret()


# Arguments ----------------------------------------------------------------------------------
def test_order_and_spelling_do_not_make_another_list():
    one = peer_urls("a", {"a": "App-1:2380", "b": "[0:0::1]:02380"})
    other = peer_urls("b", {"b": "[::1]:2380", "a": " app-1:2380"})
    assert (
        list(one.items()) == list(other.items()) == [("a", "https://app-1:2380"), ("b", "https://[::1]:2380")]
    )


@pytest.mark.parametrize(
    "changed",
    [
        {"secret": f"{SECRET}\n".encode()},
        {"secret": f"\ufeff{SECRET}\r\n"},
        {"secret": SECRET.encode("utf-8-sig")},
        {"name": "a\n"},
        {"listen": ""},
        {"members": "a=h:1, b=h:2,"},
        {"members": "b=https://h:2,a=http://h:1"},
        {"members": "\ufeffa=h:1\r\nb=h:2\r\n"},
    ],
    ids=lambda changed: next(iter(changed)),
)
def test_arguments_work_as_they_come_from_a_file_or_a_variable(changed):
    plain = {"name": "a", "members": {"a": "h:1", "b": "h:2"}, "secret": SECRET}
    assert EmbeddedEtcd("data", **plain | changed)._settings == EmbeddedEtcd("data", **plain)._settings


@pytest.mark.parametrize(
    ("changed", "words"),
    [
        ({"name": "d"}, "'d' is not in members: give this instance one of a, b"),
        ({"members": {}}, "give 1 to 9"),
        ({"members": {"a": "h:1", "b,c": "h:2"}}, "'b,c' is not a name"),
        ({"members": {"a": "https://h:1"}}, "is not host:port; write it like"),
        ({"members": {"a": "h"}}, "is not host:port"),
        ({"members": {"a": "h:0"}}, "is not host:port"),
        ({"members": {"a": "[1:2]:1"}}, "is no IPv6 address"),
        ({"members": {"a": "0.0.0.0:1"}}, "the address at which the others reach a"),
        ({"members": {"a": "h:1", "b": "H:1"}}, "a and b have the same address"),
        ({"listen": "h:1"}, "'h:1' is not an IP address and a port; write it like 0.0.0.0:2380"),
        ({"listen": "0.0.0.0:0"}, "is not an IP address and a port"),
        ({"listen": "0.0.0.0:1", "name": None, "members": None, "secret": None}, "leave listen= out"),
        ({"secret": SECRET[:-1]}, "miniraft embed secret"),
        ({"secret": SECRET.encode("utf-16")}, "secret is not UTF-8: decode it"),
        ({"secret": 7}, "secret is of type int: give the text itself"),
        ({"members": ["a=h:1"]}, "members is of type list: write it like"),
        ({"members": "h:1,h:2"}, "'h:1' is not name=host:port; write it like"),
        ({"members": "a=h:1,a=h:2"}, "a is there twice"),
        ({"members": '{"a": "h:1"}'}, "give json.loads"),
        ({"secret": None}, "secret is None: give name=, members= and secret="),
        ({"members": None}, "give name=, members= and secret="),
    ],
)
def test_a_wrong_argument_is_refused_with_its_remedy_before_anything_is_written(tmp_path, changed, words):
    arguments = {"name": "a", "members": {"a": "h:1", "b": "h:2"}, "secret": SECRET} | changed
    with pytest.raises(ValueError, match=words) as refused:
        EmbeddedEtcd(tmp_path / "data", **arguments)
    assert SECRET[:-1] not in str(refused.value)
    assert list(tmp_path.iterdir()) == []


# Changes of members -------------------------------------------------------------------------
def urls(name):
    return (f"https://{name}:2380",)


def listed(name, *, is_learner=False):
    return MemberInfo(ord(name), name, urls(name), ("started",), is_learner)


def settle(voters, lists):
    """Returns the voters once the leader has nothing to do. `lists`: of the running instances, like "abc"."""
    members, leader = [listed(name) for name in voters], next(name for name in voters if name in lists)
    while True:
        names = [member.name for member in members if not member.is_learner]
        assert 2 * len(lists.keys() & names) > len(names), "the majority is lost"
        agreed = agreed_list([lists[name] for name in names if name in lists], len(names))
        desired = DesiredMembers({name: urls(name) for name in agreed or names}, is_complete=bool(agreed))
        empty = {name: Sighting(is_empty=True) for name in lists.keys() - {member.name for member in members}}
        step = next_step(desired, Situation(ord(leader), members, set(map(ord, lists)), empty))
        others = [member for member in members if member.name != step.name]
        if step.change is Change.NONE:
            return "".join(sorted(names))
        if step.change is Change.HAND_OVER:
            leader = step.name
        elif step.change is Change.REMOVE:
            members = others
        else:
            members = [*others, listed(step.name, is_learner=step.change is Change.ADD)]


@pytest.mark.parametrize(
    ("old", "new"),
    [("a", "abc"), ("abc", "abcd"), ("abc", "abcde"), ("abcde", "cde"), ("abc", "bc"), ("abc", "abd")],
)
def test_restarts_in_any_order_make_the_change_and_no_single_instance_undoes_it(old, new):
    for order in itertools.permutations(new):
        voters, lists = old, dict.fromkeys(old, old)
        for name in order:
            lists[name] = new
            voters = settle(voters, lists)
            assert set(old) & set(new) <= set(voters)
        assert voters == new
        for name in set(old) & set(new):
            assert settle(new, lists | {name: old}) == new


def test_half_of_the_voters_change_nothing():
    assert settle("abcd", {"a": "ab", "b": "ab", "c": "abcd", "d": "abcd"}) == "abcd"


def test_a_member_that_is_down_counts_against_a_list():
    assert settle("abc", {"a": "abd", "b": "abc", "d": "abd"}) == "abc"
    assert settle("abc", {"a": "abd", "b": "abd", "d": "abd"}) == "abd"


@pytest.mark.parametrize(("is_complete", "change"), [(True, Change.MOVE), (False, Change.NONE)])
def test_only_a_complete_list_moves_a_member(is_complete, change):
    desired = DesiredMembers({"a": urls("a"), "b": urls("elsewhere")}, is_complete=is_complete)
    step = next_step(desired, Situation(ord("a"), [listed("a"), listed("b")], {ord("a"), ord("b")}, {}))
    assert step.change is change


# What is wrong ------------------------------------------------------------------------------
EMPTY, WITH_DATA = Own("a"), Own("a", History(7), ("a", "b", "c"))
ANSWERS = {
    "silent": {"failure": "does not answer"},
    "stranger": {"failure": "has a certificate that is refused", "has_other_secret": True},
    "empty": {"is_empty": True},
    "ours": {"history": History(7), "members": ("a", "b", "c")},
    "led": {"history": History(7), "has_leader": True, "members": ("b", "c")},
    "other": {"history": History(8)},
    "forced": {"history": History(7, lineage=1), "has_leader": True},
    "other led": {"history": History(8), "has_leader": True},
}


def answers(b, c):
    return [Answer("b", "b:1", **ANSWERS[b]), Answer("c", "c:1", **ANSWERS[c])]


@pytest.mark.parametrize(
    ("own", "b", "c", "words"),
    [
        (EMPTY, "stranger", "silent", "the secret differs from that of b (b:1)"),
        (EMPTY, "stranger", "empty", ""),
        (WITH_DATA, "stranger", "stranger", ""),
        (WITH_DATA, "other led", "silent", "another cluster than that of b (b:1)"),
        (WITH_DATA, "forced", "silent", "move the directory away"),
        (WITH_DATA, "other led", "ours", ""),
        (WITH_DATA, "other", "silent", ""),
    ],
)
def test_the_mistake_of_another_instance_does_not_stop_this_one(own, b, c, words):
    found = refusal(own, answers(b, c))
    assert words in found
    assert bool(found) == bool(words)


@pytest.mark.parametrize(
    ("own", "b", "c", "words"),
    [
        (EMPTY, "empty", "silent", "needs all its members: c (c:1) does not answer."),
        (EMPTY, "empty", "stranger", "c (c:1) has another secret"),
        (EMPTY, "ours", "empty", "a has no data, and the others have no leader"),
        (EMPTY, "led", "led", "a is not a member of the cluster of b, c"),
        (
            WITH_DATA,
            "silent",
            "empty",
            "1 of the 3 members that have joined: b (b:1) does not answer; c (c:1) has no data",
        ),
        (WITH_DATA, "ours", "silent", "a waits for a leader"),
        (
            Own("a", History(7), ("a",)),
            "silent",
            "silent",
            "waits for another to join: b (b:1) does not answer; c",
        ),
        (Own("a", History(7), ("a",)), "other", "silent", "another cluster than that of b"),
    ],
)
def test_a_member_that_waits_names_who_is_missing(own, b, c, words):
    assert words in trouble(own, answers(b, c))
