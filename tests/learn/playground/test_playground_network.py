"""The playground's members and network: sizes, changes of members, partitions, and single messages."""

from itertools import pairwise

import pytest

from tests.learn.playground.tab import Tab

pytestmark = pytest.mark.slow


@pytest.fixture
def tab():
    tab = Tab()
    tab.leader()
    tab.advance(1000)  # until the members have published their names
    return tab


def refusal(tab, path, **body):
    answer = tab.ask(path, **body)
    assert not answer["ok"]
    return answer["message"]


# Members ------------------------------------------------------------------------------------
def test_one_member_grows_to_seven_and_no_further():
    tab = Tab(members=1)
    tab.leader()
    assert tab.put("kept")["ok"]
    assert "the last member" in refusal(tab, "/member", command="remove", member="n1")
    for number in range(2, 8):
        said = tab.do("add", "").splitlines()
        assert said[0] == f"etcdctl member add n{number} --learner --peer-urls=http://n{number}:2380"
        assert said[-1].startswith(f"n{number} is a voter: alive {number}/{number}")
    assert len(tab.names()) == 7
    assert tab.get("n7")["text"] == "kept"
    assert "at most 7 members" in refusal(tab, "/member", command="add", member="")
    assert "from 1 to 7" in refusal(tab, "/new", members=8, seed=1)


def test_the_leader_is_removed_and_a_killed_member_is_replaced(tab):
    assert tab.put("kept")["ok"]
    first = tab.leader()
    lost, last = tab.others(first)
    before = tab.last("membership")
    tab.do("kill", lost)
    assert "no majority" in refusal(tab, "/member", command="remove", member=last)
    assert f"restart or remove {lost} first" in refusal(tab, "/member", command="add", member="")
    tab.do("replace", lost)
    assert tab.names() == ["n1", "n2", "n3"]
    assert tab.last("membership")["members"] != before["members"]
    assert tab.get(lost, serializable=True)["text"] == "kept"
    tab.do("remove", first)
    assert tab.leader() != first
    assert tab.put("later")["ok"]
    assert f"there is no member '{first}'" in refusal(tab, "/member", command="kill", member=first)


def test_of_a_split_cluster_only_a_member_that_is_cut_off_is_replaced(tab):
    assert tab.put("kept")["ok"]
    first = tab.leader()
    lost, last = tab.others(first)
    tab.must("/partition", groups=[[lost]])
    for command, name in (("add", ""), ("replace", last), ("remove", last), ("remove", first)):
        assert "the network is cut; heal it first" in refusal(tab, "/member", command=command, member=name)
    assert (tab.names(), tab.leader()) == (["n1", "n2", "n3"], first)
    tab.do("replace", lost)
    assert tab.get(lost)["text"] == "kept"


def test_a_leader_hands_over_before_it_is_removed(tab):
    said = tab.do("remove", tab.leader()).splitlines()
    assert said[0].startswith("etcdctl move-leader ")
    assert said[-1].endswith("is removed: alive 2/2, quorum 2, can lose 0")


def test_members_that_etcdctl_adds_and_removes_appear(tab):
    tab.advance(6000)
    assert tab.etcdctl("member add extra --peer-urls=http://extra:2380")[0] == 0
    assert tab.names() == ["extra", "n1", "n2", "n3"]
    tab.do("restart", "extra")
    assert tab.put("through", "extra")["ok"]
    assert tab.last("log", "extra")["entries"][-1]["origin"] == "extra"
    tab.advance(6000)
    assert tab.etcdctl(f"member remove {tab.last('membership')['members'][0]['id']}")[0] == 0
    tab.until(lambda: tab.last("process", "extra")["state"] == "exited 0")
    assert tab.names() == ["n1", "n2", "n3"]


# Partitions ---------------------------------------------------------------------------------
def test_of_five_members_only_the_three_write_and_all_agree_after_healing():
    tab = Tab(members=5)
    first = tab.leader()
    second, *three = tab.others(first)
    tab.must("/partition", groups=[[first, second]])
    assert sorted((side["voters"], side["needs"]) for side in tab.last("cuts")["sides"]) == [(2, 3), (3, 3)]
    assert not tab.put("lost", first)["ok"]
    assert tab.leader() in three
    assert tab.put("kept", three[0])["ok"]
    tab.must("/heal")
    tab.until(lambda: len({str(tab.last("log", name)["entries"]) for name in tab.names()}) == 1)
    assert tab.get(first)["text"] == "kept"
    assert any(event["step"] == "truncated" for event in tab.of_kind("event"))


def test_a_single_link_loses_its_messages_only(tab):
    first = tab.leader()
    cut_off, other = tab.others(first)
    tab.must("/partition", link=[first, cut_off], cut=True)
    tab.records = tab.of_kind("membership", "process", "answer")
    tab.advance(5000)
    fates = {
        ({message["from"], message["to"]} == {first, cut_off}, message["fate"])
        for message in tab.of_kind("message")
    }
    assert fates == {(True, "dropped"), (False, "sent")}
    assert tab.leader() == first
    assert tab.put("on", other)["ok"]


# Messages -----------------------------------------------------------------------------------
def step_to(tab, kind):
    """Steps until messages of a type are on their way, and returns them."""
    for _ in range(100):
        tab.must("/step")
        if found := [
            flight for flight in tab.time["flights"] if flight["type"] == kind and flight["fate"] == "sent"
        ]:
            return found
    raise AssertionError(f"no {kind} was sent")


def test_time_stands_still_and_a_step_goes_to_the_next_message(tab):
    tab.must("/stop", on=True)
    stopped_us, count = tab.time["nowUs"], len(tab.records)
    tab.advance(5000)
    assert (tab.time["nowUs"], len(tab.records)) == (stopped_us, count)
    times_us = [stopped_us]
    for _ in range(12):
        tab.must("/step")
        assert tab.time["flights"]
        times_us.append(tab.time["nowUs"])
    steps_us = {after - before for before, after in pairwise(times_us)}
    assert min(steps_us) == 10_000 < max(steps_us) < 100_000


def test_a_write_waits_for_its_delayed_entry_when_the_other_is_dropped(tab):
    tab.must("/stop", on=True)
    write = tab.send("/key", operation="put", key="k", value="v", member=tab.leader())
    dropped, delayed = step_to(tab, "append")
    assert delayed["fields"]["previous_index"] == tab.last("log", delayed["to"])["last"]
    assert len(delayed["fields"]["entries"]) == 1
    tab.must("/drop", id=dropped["id"])
    tab.must("/delay", id=delayed["id"], ms=20)
    assert "not on its way" in refusal(tab, "/drop", id=dropped["id"])
    assert "from 1 to 60000" in refusal(tab, "/delay", id=delayed["id"], ms=0)
    latest = {message["id"]: message for message in tab.of_kind("message")}
    assert (latest[dropped["id"]]["fate"], latest[delayed["id"]]["fate"]) == ("dropped", "delayed")
    [reply] = step_to(tab, "append reply")
    assert reply["from"] == delayed["to"]
    assert 20 <= reply["time"] - delayed["arrives"] < 27
    assert write not in tab.answers
    tab.must("/stop", on=False)
    assert tab.until(lambda: tab.answers.get(write))["ok"]


@pytest.mark.parametrize("seed", range(12))
def test_requests_for_votes_that_are_let_go_together_split_the_vote(seed):
    tab = Tab(seed=seed)
    first = tab.leader()
    term = tab.last("raft", first)["term"]
    tab.must("/hold", on=True)
    tab.do("pause", first)
    tab.advance(2200 + 400 * seed)
    assert (
        len([flight for flight in tab.page.run.cluster.network.flights.values() if flight.fate == "held"])
        == 4
    )
    tab.must("/hold", on=False)
    assert tab.last("raft", tab.leader())["term"] > term + 1
    candidates = {
        record["member"]
        for record in tab.of_kind("raft")
        if (record["role"], record["term"]) == ("candidate", term + 1)
    }
    assert candidates == set(tab.others(first))
