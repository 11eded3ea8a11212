"""The playground's cluster without a browser: the messages that its page receives."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.learn.playground import rerun
from miniraft.learn.playground.build import pack
from tests.learn.playground.tab import Tab


@pytest.fixture
def tab():
    tab = Tab()
    tab.leader()
    return tab


def test_a_leader_is_killed_and_comes_back_as_a_follower():
    tab = Tab(seed=2)  # in a few seeds, the votes split twice, and then a timer does run out
    first = tab.leader()
    assert tab.put("one")["text"] == "OK"
    assert tab.do("kill", first) == f"{first} killed"
    assert tab.put("two", first)["text"].startswith(f"{first} refuses connections: its process is killed")
    second = tab.leader(other_than=first)
    assert any("the leader's connection closed" in text for text in tab.events())
    assert any(f"gave its vote to {second}" in text for text in tab.events())
    assert tab.last("raft", second)["time"] - tab.last("process", first)["time"] < 1000, "no timer ran out"
    assert tab.put("three")["text"] == "OK"
    tab.do("restart", first)
    tab.until(lambda: tab.get(first, serializable=True)["text"] == "three")
    assert tab.leader() == second


def test_without_a_majority_only_serializable_reads_succeed(tab):
    last, *rest = tab.others()
    assert tab.put("kept")["ok"]
    for name in rest:
        tab.do("kill", name)
    tab.advance(3000)
    refused = tab.put("lost", last)
    assert not refused["ok"]
    assert f"{last} has no leader: 1 of 3 members answer, and a quorum is 2" in refused["text"]
    at_once = tab.ask("/key", operation="put", key="k", value="lost", member=last, needsLeader=True)
    assert at_once["text"] == "etcdserver: no leader"
    assert not tab.get(last)["ok"]
    assert tab.get(last, serializable=True)["text"] == "kept"


def test_each_members_copy_is_read_without_changing_the_run(tab):
    alone, *rest = tab.others(tab.leader())
    assert tab.ask("/copy", key="k", member=alone)["mod_revision"] == 0
    assert tab.put("old", alone)["ok"]
    tab.must("/partition", groups=[[alone]])
    assert tab.put("new", rest[0])["ok"]
    actions, requests = list(tab.actions), tab.of_kind("request")
    copies = [tab.must("/copy", key="k", member=name) for name in (alone, rest[0])]
    assert [(copy["text"], copy["mod_revision"]) for copy in copies] == [("old", 2), ("new", 3)]
    assert (tab.actions, tab.of_kind("request")) == (actions, requests)
    assert "is not running" in tab.ask("/copy", key="k", member="n9")["text"]
    assert '"key" is missing' in tab.ask("/copy", member=alone)["message"]


def test_entries_that_only_a_killed_leader_had_are_dropped(tab):
    """The scenario "A write that reached a minority", step by step."""
    first = tab.leader()
    rest = tab.others(first)
    assert tab.put("blue")["ok"]
    for name in rest:
        tab.do("pause", name)
    assert "it is unknown whether the key was written" in tab.put("lost", first)["text"]
    for name in tab.others():
        tab.do("kill", name)
    for name in rest:
        tab.do("restart", name)
    tab.leader(other_than=first)
    assert tab.get()["text"] == "blue"
    tab.do("restart", first)
    tab.until(lambda: any(text.startswith("dropped entr") for text in tab.events()))


def test_a_paused_leader_is_replaced_and_steps_down_when_resumed(tab):
    first = tab.leader()
    tab.do("pause", first)
    assert f"{first} is paused" in tab.put("ice", first)["text"]
    second = tab.leader(other_than=first)
    tab.do("resume", first)
    tab.until(lambda: tab.last("raft", first)["leader"] == second)
    assert any(text.startswith("steps down as leader") for text in tab.events())


def test_a_leader_that_is_stopped_transfers_leadership_first(tab):
    first = tab.leader()
    tab.do("stop", first)
    assert any(text.startswith("transfers leadership") for text in tab.events())
    assert tab.last("process", first)["state"] == "stopped"
    assert tab.leader(other_than=first)
    refused = tab.ask("/member", command="pause", member=first)
    assert refused == {"ok": False, "message": f"{first} is not running (stopped); restart {first}"}


def test_the_writer_counts_acknowledged_writes(tab):
    tab.ask("/writer", on=True, member="any")
    tab.advance(5000)
    assert tab.writer["on"]
    assert 4 <= tab.writer["acknowledged"] <= 5
    tab.ask("/writer", on=False, member="any")
    counted = tab.writer["acknowledged"]
    tab.advance(3000)
    assert tab.writer == {"on": False, "member": "any", "acknowledged": counted, "refused": 0, "unknown": 0}
    assert "message" in tab.ask("/writer", on=True, member="n9")


def test_slow_motion_stretches_an_election_and_a_sleeping_tab_misses_nothing(tab):
    def election_ms():
        first = tab.leader()
        tab.do("pause", first)
        paused_ms = tab.clock_ms
        tab.leader(other_than=first)
        took_ms = tab.clock_ms - paused_ms
        tab.do("resume", first)
        tab.advance(1000)
        return took_ms

    assert 1000 < election_ms() < 3000
    tab.ask("/pace", slowness=10)
    assert 10_000 < election_ms() < 30_000
    tab.ask("/pace", slowness=1)
    tab.advance(1000)
    leader, happened = tab.leader(), len(tab.events())
    tab.clock_ms += 3_600_000
    tab.page.advance(tab.clock_ms)
    tab.advance(1000)
    assert (tab.leader(), len(tab.events())) == (leader, happened)


def test_etcdctl_reaches_the_members(tab):
    assert tab.etcdctl("etcdctl put greeting 'hello you'") == (0, "OK\n")
    assert tab.etcdctl("ETCDCTL_ENDPOINTS=n2 etcdctl-py get greeting") == (0, "greeting\nhello you\n")
    assert tab.etcdctl("get greeting") == (0, "greeting\nhello you\n")
    assert tab.etcdctl("etcdctl --endpoints=n3 get greeting --print-value-only") == (0, "hello you\n")
    transaction = 'etcdctl txn\nvalue("greeting") = "hello you"\n\nput greeting bye\n\n\n'
    assert tab.etcdctl(transaction) == (0, "SUCCESS\n\nOK\n")
    code, table = tab.etcdctl("etcdctl endpoint status -w table")
    assert code == 0
    assert table.count("true") == 1, "exactly one leader"
    assert tab.etcdctl("etcdctl endpoint health")[1].count("is healthy") == 3
    for typed, words in (
        ("cat", "no files"),
        ("etcdctl --endpoints=n1 snapshot save backup.db", "miniraft cluster"),
        ("etcdctl put 'a", "quote"),
        ("etcdctl gt", "unknown command"),
    ):
        code, output = tab.etcdctl(typed)
        assert code != 0
        assert words in output
    assert tab.etcdctl("etcdctl --endpoints=n9 get greeting")[0] != 0


def test_the_prompt_takes_the_commands_of_miniraft_cluster(tab):
    first = tab.leader()
    assert tab.etcdctl("miniraft cluster kill leader") == (0, f"{first} killed\n")
    code, second = tab.etcdctl(".venv/bin/miniraft cluster kill leader")  # waits for the election
    assert (code, second.split()[0] in tab.others(first)) == (0, True)
    assert tab.etcdctl("miniraft cluster kill leader") == (
        1,
        "there is no leader; give the name of a member\n",
    )
    assert tab.etcdctl("miniraft cluster restart all")[1].count("started") == 2
    tab.leader()
    assert "can lose 1" in tab.etcdctl("miniraft cluster status")[1]
    for wrong in ("kill", "kill n1 n2", "heal n1", "partition", "fly", "status --json"):
        code, output = tab.etcdctl(f"miniraft cluster {wrong}")
        assert (code, "kill MEMBER" in output) == (1, True)

    pasted = tab.etcdctl("$ etcdctl-py put a 1\n$ miniraft cluster heal\n$ etcdctl-py get a")[1]
    assert re.findall(r"(?m)^[^$].*", pasted) == ["OK", "healed: no link is cut", "a", "1"]
    tab.while_waiting = [lambda: tab.send("/interrupt")]
    assert tab.etcdctl("miniraft cluster add\netcdctl put a 2")[0] == 130
    assert tab.etcdctl("get a") == (0, "a\n1\n")


@pytest.mark.medium
def test_the_prompt_runs_or_explains_each_command_of_the_first_pages(tab):
    pages = (Path(__file__).parents[3] / name for name in ("README.md", "docs/learning/first-cluster.md"))
    blocks = re.findall(
        r"```(sh|console).*?\n(.*?)```", "".join(page.read_text() for page in pages), re.DOTALL
    )
    lines = [
        line.removeprefix("$ ")
        for kind, block in blocks
        for line in block.splitlines()
        if kind == "sh" or line.startswith("$ ")
    ]
    assert "miniraft cluster kill leader" in lines
    for line in lines:
        code, output = tab.etcdctl(line)
        assert not re.search("unknown|^Error.*refused", output), line
        if line.startswith("miniraft cluster") and "restore" not in line:
            assert code == 0, (line, output)


def test_commands_for_the_cluster_work_as_they_are_suggested(tab):
    assert "killed" in tab.etcdctl("kill leader")[1]
    assert tab.etcdctl("start")[1].count("started") == 1
    assert "nothing to start" in tab.etcdctl("start n1")[1]


def test_etcdctl_without_a_majority_times_out_in_virtual_time(tab):
    for name in ("n1", "n2"):
        tab.do("kill", name)
    tab.advance(3000)
    before_ms = tab.clock_ms
    code, output = tab.etcdctl("ETCDCTL_ENDPOINTS=n3 etcdctl put greeting hello")
    assert code != 0
    assert "deadline exceeded" in output or "no leader" in output
    assert 4000 < tab.clock_ms - before_ms < 8000


def test_a_watch_shows_what_others_write_until_it_is_interrupted(tab):
    tab.while_waiting = [
        *[lambda: None] * 20,
        lambda: tab.send("/key", operation="put", key="k", value="news", member="any"),
        *[lambda: None] * 20,
        lambda: tab.send("/interrupt"),
    ]
    assert tab.etcdctl("etcdctl watch k") == (130, "PUT\nk\nnews\n")


def test_a_lease_is_kept_alive_in_the_clusters_time(tab):
    lease = tab.etcdctl("etcdctl lease grant 3")[1].split()[1]
    tab.while_waiting = [*[lambda: None] * 100, lambda: tab.send("/interrupt")]
    assert 5 <= tab.etcdctl(f"etcdctl lease keep-alive {lease}")[1].count("keepalived") <= 6


def test_a_command_waits_while_time_is_stopped_and_takes_effect_once(tab):
    tab.must("/stop", on=True)
    number = tab.send("/etcdctl", line="put k once")
    tab.advance(10_000)
    assert tab.time["isCommandRunning"]
    tab.must("/stop", on=False)
    assert tab.until(lambda: tab.answers.get(number))["code"] == 0
    assert '"Version" : 1\n' in tab.etcdctl("get k -w fields")[1]


def test_a_deletion_is_undone_by_the_command_that_history_prints(tab):
    for line in ("put k old", "del k", "put other 1"):
        tab.etcdctl(line)
    history = tab.etcdctl("history k")[1]
    reverted = tab.etcdctl(f"{history.splitlines()[-1].strip()} --yes")[1]
    assert reverted.endswith("Reverted 1 key.\n")
    assert "ETCDCTL_" not in history + reverted
    assert tab.etcdctl("get k") == (0, "k\nold\n")


def test_endpoint_health_measures_the_clusters_time(tab):
    took_ms = re.findall(r"took = ([\d.]+)ms", tab.etcdctl("endpoint health")[1])
    assert len(took_ms) == 3
    assert all(float(text) >= 40 for text in took_ms), "a read index takes two messages of 20 ms or more"


def test_a_watch_outlives_its_member_and_prints_each_write_once(tab):
    number = tab.send("/etcdctl", line="watch k")
    tab.advance(500)
    for name in tab.names():
        assert tab.put(name)["ok"]
        tab.do("restart", name)
        tab.advance(3000)
    tab.must("/interrupt")
    assert tab.answers[number]["code"] == 130
    assert tab.printed == "$ watch k\nPUT\nk\nn1\nPUT\nk\nn2\nPUT\nk\nn3\n"


@pytest.mark.medium
def test_a_lock_is_held_beyond_its_ttl_and_released_by_an_interrupt(tab):
    number = tab.send("/etcdctl", line="lock door --ttl 2")
    tab.advance(6000)
    key = tab.printed.split()[-1]
    assert tab.ask("/key", operation="get", key=key, member="any", serializable=False)["text"] == ""
    tab.must("/interrupt")
    assert tab.until(lambda: tab.answers.get(number))["code"] == 0
    assert tab.etcdctl("get door --prefix") == (0, "")
    assert tab.etcdctl("lease list") == (0, "found 0 leases\n")


@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_a_lock_is_acquired_while_one_member_is_paused(tab, name):
    tab.do("pause", name)
    tab.advance(5000)
    tab.send("/etcdctl", line="lock door")
    assert tab.until(lambda: "door/" in tab.printed)


def test_a_command_is_stopped_when_it_has_had_too_many_answers(tab, monkeypatch):
    monkeypatch.setattr(rerun, "MAX_ANSWERS", 30)
    code, output = tab.etcdctl("lock door --ttl 2")
    assert code == 0
    assert output.endswith("the most that a command gets in a tab; run it again\n")
    assert tab.etcdctl("get door --prefix") == (0, "")


STANDALONE_SCRIPT = """
import json, sys
sys.path.insert(0, sys.argv[1])
from miniraft.learn.playground.page import Page
messages = []
clock = iter(range(0, 10**9, 50))
page = Page(lambda text: messages.append(json.loads(text)), 0.0, 0.0, 1)
for _ in range(60):
    page.advance(next(clock))
for number, line in enumerate(sys.argv[2:]):
    page.receive(number, "/etcdctl", json.dumps({"line": line}))
    while not any(message.get("number") == number for message in messages):
        page.advance(next(clock))
print("".join(message["text"] for message in messages if message["type"] == "printed"))
"""


@pytest.mark.slow
def test_the_archive_needs_nothing_but_python(tmp_path):
    """As in a browser: no compiled module, no other package."""
    pack(tmp_path / "code.zip")
    subprocess.run([sys.executable, "-m", "zipfile", "-e", tmp_path / "code.zip", tmp_path], check=True)
    lines = [
        "etcdctl member list",
        "miniraft cluster status",
        "etcdctl user add root:secret",
        "etcdctl user grant-role root root",
        "etcdctl auth enable",
        "etcdctl put greeting hello",
        "etcdctl --user root:wrong put greeting hello",
        "etcdctl --user root:secret put greeting hello",
    ]
    isolated = [sys.executable, "-I", "-S", "-W", "ignore", "-c", STANDALONE_SCRIPT, tmp_path, *lines]
    done = subprocess.run(isolated, capture_output=True, text=True, timeout=300)
    assert done.stderr == ""
    assert done.stdout.count("started") == 3
    assert "can lose 1" in done.stdout
    assert "Authentication Enabled" in done.stdout
    assert "user name is empty" in done.stdout
    assert "invalid user ID or password" in done.stdout
    assert "\nOK\n" in done.stdout


def test_doctor_examines_simulated_members(tab):
    tab.leader()
    assert tab.etcdctl("etcdctl-py doctor")[0] == 0
    gone = tab.others(tab.leader())[0]
    tab.do("kill", gone)
    code, text = tab.etcdctl("miniraft doctor")
    assert code == 1
    assert f"Member {gone} does not answer." in text
