"""A run is its seed and its actions: links, going back, and links that are not to be trusted."""

import base64
import json
import os
import subprocess
import sys
import zlib
from pathlib import Path
from random import Random

import pytest

from miniraft.learn.playground import script
from miniraft.learn.playground.script import Action, Script
from tests.learn.playground.tab import Tab

pytestmark = pytest.mark.slow

LINES = ("put a b", "get a", "lease grant 2", "member list", "del a", "watch k", "lock door", "compact 2")
COMMANDS = ("kill", "stop", "pause", "resume", "restart", "restart", "restart", "add", "remove", "replace")


def random_request(tab, random):
    name = f"n{random.randint(1, 5)}"
    flight = random.choice([*tab.page.run.cluster.network.flights, 1])
    return random.choice(
        [
            *[("/member", {"command": random.choice(COMMANDS), "member": name})] * 5,
            *[("/key", {"operation": "put", "key": "k", "value": name, "member": "any"})] * 2,
            ("/partition", {"groups": [[name]]}),
            ("/partition", {"link": [name, "n1"], "cut": True}),
            *[("/heal", {})] * 2,
            (
                "/sequence",
                {"requests": [{"path": "/member", "body": {"command": "stop", "member": name}}] * 2},
            ),
            ("/writer", {"on": random.random() < 0.5, "member": "any"}),
            ("/hold", {"on": random.random() < 0.2}),
            ("/drop", {"id": flight}),
            ("/delay", {"id": flight, "ms": random.randint(1, 3000)}),
            *[("/etcdctl", {"line": random.choice(LINES)})] * 2,
            ("/interrupt", {}),
            ("/pace", {"slowness": random.choice((1, 1, 2))}),
        ]
    )


def random_run(seed, requests=40):
    """Sends requests without waiting for their answers, also while a command runs."""
    random = Random(seed)
    tab = Tab(seed=seed, members=random.randint(1, 5), frames_ms=[random.randint(1, 200) for _ in range(7)])

    def act():
        if random.random() < 0.3:
            path, body = random_request(tab, random)
            tab.send(path, **body)

    tab.while_waiting = [*[act] * (3 * requests), *[lambda: tab.send("/interrupt")] * requests]
    while tab.while_waiting[0] is act:
        tab.while_waiting.pop(0)()
        tab.frame()
    tab.must("/stop", on=True)
    return tab


def story(tab):
    """All that the web UI knows, but for the pulses and messages, which are left out while seeking."""
    return (
        [record for record in tab.records if record["kind"] not in ("pulse", "message")],
        tab.printed,
        tab.writer,
    )


def replayed(link, **options):
    tab = Tab(seed=99, link=link, **options)
    tab.until(lambda: tab.notices)
    return tab


@pytest.mark.parametrize("seed", range(6))
def test_a_link_replays_a_run_exactly_at_any_frame_rate(seed):
    tab = random_run(seed)
    link = tab.must("/link")["link"]
    assert len(tab.actions) > 15
    again = replayed(link, frames_ms=(1000, 3, 333))
    assert "the replay was exact" in again.notices[0]
    assert story(again) == story(tab)
    assert again.must("/link")["link"] == link
    end_us = again.time["nowUs"]
    again.while_waiting = [lambda: None] * 5 + [lambda: again.send("/seek", timeUs=end_us)]
    again.send("/seek", timeUs=0)
    again.frame()
    again.seek(end_us)
    assert story(again) == story(tab)


def test_a_link_replays_in_another_process():
    link = random_run(100).must("/link")["link"]
    code = f"from {__name__} import replayed; print(replayed({link!r}).notices[0])"
    environment = os.environ | {"PYTHONHASHSEED": "7"}
    output = subprocess.check_output(
        [sys.executable, "-c", code], env=environment, text=True, cwd=Path(__file__).parents[3]
    )
    assert "the replay was exact" in output


def test_a_replay_that_differs_says_so():
    tab = Tab()
    tab.do("kill", tab.leader())
    tab.leader()
    run = script.from_link(tab.must("/link")["link"])
    assert "this replay differs" in replayed(run._replace(actions=()).to_link()).notices[0]


def test_going_back_keeps_the_future_until_one_decides_otherwise():
    tab = Tab()
    first = tab.leader()
    before_us = tab.time["nowUs"]
    tab.frame()
    tab.do("kill", first)
    second = tab.leader(other_than=first)
    assert tab.put("one")["ok"]

    tab.seek(before_us)
    assert (tab.leader(), tab.time["done"], tab.actions) == (first, 0, [f"kill {first}", "put k one"])
    tab.must("/stop", on=False)
    tab.until(lambda: tab.of_kind("request"))
    assert tab.leader() == second

    tab.seek(before_us)
    tab.do("pause", second)
    tab.must("/stop", on=False)
    tab.advance(5000)
    assert (tab.leader(), tab.actions) == (first, [f"pause {second}"])
    assert tab.get(first)["text"] == "(no such key)"


def test_one_can_go_between_actions_that_were_made_while_time_stood():
    tab = Tab(members=5)
    tab.leader()
    tab.must("/stop", on=True)
    for name in "n1", "n2", "n3":
        tab.do("pause", name)
    time_us = tab.time["nowUs"]

    def go_before(index):
        tab.must("/seek", before=index)
        tab.until(lambda: tab.time["goalUs"] is None)
        tab.advance(500)
        assert (tab.time["nowUs"], tab.time["done"]) == (time_us, index)

    for index in 2, 0, 1:
        go_before(index)
    tab.must("/step")
    assert tab.time["done"] == 3
    go_before(1)
    tab.do("kill", "n4")
    assert tab.actions == ["pause n1", "kill n4"]
    assert not tab.ask("/seek", before=2)["ok"]


def test_going_back_ends_a_running_command_and_answers_it():
    tab = Tab()
    tab.leader()
    tab.while_waiting = [*[lambda: None] * 10, lambda: tab.send("/seek", timeUs=1000)]
    assert "you went back" in tab.ask("/etcdctl", line="lock door")["message"]
    assert (tab.time["nowUs"], tab.time["isCommandRunning"], tab.printed) == (1000, False, "")


def test_after_a_failure_one_can_go_back():
    tab = Tab()
    tab.may_fail = True
    tab.page.run.scheduler.after(500_000, lambda: 1 / 0)
    assert "ZeroDivisionError" in tab.until(lambda: tab.notices)[0]
    assert "go back" in tab.put("one")["message"]
    tab.seek(1000)
    tab.must("/stop", on=False)
    assert tab.leader()


# Links from strangers -----------------------------------------------------------------------
def packed(content):
    text = content if isinstance(content, bytes) else json.dumps(content).encode()
    return base64.urlsafe_b64encode(zlib.compress(text)).decode()


HEAL = [1, "/heal", "{}"]
BAD_LINKS = {
    "cut short": Script(1, 3).to_link()[:-4],
    "not base64": "\u202eé",
    "too long": "A" * (script.MAX_LINK_CHARACTERS + 4),
    "too much inside": packed(b"[1,1,3,[],0,0]" + b" " * script.MAX_UNPACKED_BYTES),
    "nested": packed(b"[" * 100_000),
    "a number": packed(5),
    "eight members": packed([1, 1, 8, [], 0, 0]),
    "a seed of text": packed([1, "1", 3, [], 0, 0]),
    "over an hour": packed([1, 1, 3, [], script.MAX_TIME_US + 1, 0]),
    "no time": packed([1, 1, 3, [], float("nan"), 0]),
    "backwards": packed([1, 1, 3, [[2, "/heal", "{}"], HEAL], 2, 0]),
    "too many actions": packed([1, 1, 3, [HEAL] * (script.MAX_ACTIONS + 1), 1, 0]),
    "a body that is no text": packed([1, 1, 3, [[1, "/heal", {}]], 1, 0]),
}


@pytest.mark.parametrize("name", BAD_LINKS)
def test_a_bad_link_gives_a_new_run_and_says_why(name):
    tab = Tab(link=BAD_LINKS[name])
    assert tab.notices == ["This is a new run, because this link is damaged or incomplete; copy all of it."]
    assert not tab.ask("/open", link=BAD_LINKS[name])["ok"]
    assert tab.time["members"] == 3


def test_senseless_actions_of_a_link_are_refused_and_shown_as_text():
    paths = [*Tab().page.run.session.posts, "/seek", "/open", "\u202e\ud800" * 100]
    bodies = [
        "",
        "[]",
        "{}",
        "[" * 5000,
        '{"line": "\\ud800", "id": 1e999, "on": 1, "groups": [1], "link": 1}',
    ]
    actions = [Action(2_000_000, path, body) for path in paths for body in bodies]
    tab = replayed(Script(1, 3, tuple(actions), 3_000_000).to_link())
    assert tab.time["done"] == len(actions)
    assert all(words.isprintable() for words in tab.actions)
    assert not any("killed" in text for text in tab.events())


def test_a_run_that_is_too_long_for_a_link_says_what_to_do():
    tab = Tab()
    tab.leader()
    before_us = tab.time["nowUs"]
    tab.frame()
    assert tab.put(Random(1).randbytes(32_000).hex())["ok"]
    assert "go back first" in tab.ask("/link")["message"]
    tab.seek(before_us)
    assert tab.must("/link")["link"]
