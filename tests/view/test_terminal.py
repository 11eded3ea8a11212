"""The terminal view: rendering, key input and the merged event log."""

import re
import unicodedata

import pytest

from miniraft.view.model.clusters import Responder, mismatch_words
from miniraft.view.model.events import EventLog, moment
from miniraft.view.model.state import Answer, ClusterView, MemberView, ViewEvent, quorum_words
from miniraft.view.terminal.plain import agrees, status_line
from miniraft.view.terminal.prompt import MAX_TYPED, KeyParser
from miniraft.view.terminal.render import frame, render, status_text


def member(number, state="running", leader=1, term=4, answer=True):
    status = Answer(number, leader, term, 17, 42, 4096) if answer and state == "running" else None
    name = f"n{leader}" if status and leader else ""
    return MemberView(
        number, f"n{number}", f"https://127.0.0.1:{number}2379", 100 + number, state, status, name
    )


LINK = f"http://127.0.0.1:2378/?secret={'5a' * 16}"
VIEW = ClusterView(
    "/data",
    (member(1), member(2), member(3, state="paused")),
    tuple(ViewEvent(f"2026-01-02T03:04:{n:02}.000000Z", "n1", f"thing {n}") for n in range(40)),
)


def test_the_view_fills_the_terminal_exactly():
    for width, height in ((120, 40), (80, 24), (40, 12), (10, 3), (1, 1)):
        lines = render(VIEW, width, height, colour=False)
        assert len(lines) == height
        assert max(map(len, lines)) <= width


def test_the_view_shows_the_leader_and_the_fault_tolerance():
    text = "\n".join(render(VIEW, 140, 30, typed="k", message="kill which member?", colour=False))
    assert "n1 leads in term 4; alive 2/3, quorum 2, can lose 0; revision 17" in text
    assert "/data" in text
    rows = {row.split()[1]: row.split() for row in text.splitlines() if row[:1].isdigit() and " n" in row[:4]}
    assert rows["n1"][2:8] == ["running", "leader", "4", "n1", "17", "42"]
    assert rows["n2"][3] == "follower"
    assert rows["n3"][2:8] == ["paused", "-", "-", "-", "-", "-"]
    assert "thing 39" in text
    assert "thing 0 " not in text, "the newest events are kept"
    assert "> k  kill which member?" in text


def test_a_long_message_is_shown_in_full():
    message = "n1 exited 1 immediately: " + "the reason, and what to do; " * 8 + "the end\nn2 started: pid 7"
    lines = render(VIEW, 80, 24, message=message, colour=False)
    assert len(lines) == 24
    assert lines[-5].startswith(">   n1 exited 1 immediately: the reason")
    assert " ".join(lines[-5:]).endswith("the end n2 started: pid 7")


@pytest.mark.parametrize("height", [24, 25])
def test_the_lines_of_an_election_are_wrapped_and_shown_whole(height):
    text = "refused its pre-vote to n3 for term 5: the candidate's log lacks entries that the voter has"
    events = tuple(event._replace(text=text, kind="election") for event in VIEW.events)
    lines = render(VIEW._replace(events=events), 80, height, colour=False)
    assert len(lines) == height
    assert max(map(len, lines)) <= 80
    words = " ".join(" ".join(lines).split())
    assert words.count(text) == words.count("the voter has") == 6


def test_members_that_often_fall_silent_do_not_push_out_an_election():
    said = [("n1", "does not answer", "problem"), ("n2", "elected leader of term 3", "election")]
    for name in ("n2", "n3") * 20:
        said += [(name, "does not answer", "problem"), (name, "answers again", "event")]
    said += [("n3", "does not answer", "problem"), ("n1", "answers again", "event")]
    events = tuple(ViewEvent(moment(seconds), *words) for seconds, words in enumerate(said))
    lines = render(VIEW._replace(events=events), 80, 24, colour=False)
    shown = [re.sub(r"\d\d:\S+\d", "T", line) for line in lines if re.match(r"\d\d:", line)]
    assert shown == [
        "T n1   does not answer",
        "T n2   elected leader of term 3",
        "T n2   answers again (fell silent 20 times since T)",
        "T n3   does not answer (fell silent 21 times since T)",
        "T n1   answers again",
    ]


def test_no_punctuation_is_copied_with_the_page_url():
    local = VIEW._replace(page_url=LINK, directory="cluster")
    assert LINK in render(local, 80, 24, colour=False)[1].split()


def test_the_page_url_is_shown():
    assert "web UI" not in "".join(render(VIEW, 140, 30, colour=False))
    named = VIEW._replace(page_url=LINK)
    assert render(named, 80, 24, colour=False)[1] == f"web UI: {LINK}"


@pytest.mark.parametrize("width", [20, 40, len(LINK) // 2, len(LINK), len(f"web UI: {LINK}")])
def test_a_narrow_terminal_wraps_the_link_itself(width):
    lines = render(VIEW._replace(page_url=LINK), width, 60, colour=False)
    assert f"\r\n{LINK} \x1b[K\r\n" in frame(lines)
    assert len(lines) == 60
    assert max(map(len, lines)) <= width


def test_the_help_is_visible_even_on_a_small_terminal():
    text = "\n".join(render(VIEW, 100, 14, colour=False))
    assert "k kill -9" in text
    assert "q quit" in text


def test_the_help_and_the_members_with_their_urls_fit_on_80_columns():
    lines = render(VIEW, 80, 24, colour=False)
    assert not [line for line in lines[2:] if line.endswith("…")]
    assert lines[3].endswith("client URL")
    assert lines[4].endswith("https://127.0.0.1:12379")
    assert render(VIEW, 100, 24, colour=False)[4].endswith("101"), "the process id, where there is space"


def test_colours_do_not_change_the_text():
    coloured = render(VIEW, 120, 30)
    assert any("\x1b[" in line for line in coloured)
    assert [re.sub(r"\x1b\[[0-9;]*m", "", line) for line in coloured] == render(VIEW, 120, 30, colour=False)


def test_a_log_cannot_inject_escape_sequences():
    view = VIEW._replace(events=(ViewEvent("2026-01-02T03:04:05Z", "n1", "\x1b[2J\nhaha"),))
    assert not any("\x1b" in line or "\n" in line for line in render(view, 100, 30, colour=False))


def test_quorum_arithmetic():
    assert quorum_words(VIEW) == "alive 2/3, quorum 2, can lose 0"
    five = ClusterView("/d", tuple(member(n) for n in range(1, 6)))
    assert quorum_words(five) == "alive 5/5, quorum 3, can lose 2"
    lost = ClusterView("/d", (member(1), member(2, "killed"), member(3, "stopped")))
    assert quorum_words(lost) == "alive 1/3, quorum 2, quorum lost: no puts or linearizable gets"
    assert "quorum lost" in quorum_words(lost._replace(had_quorum=False))
    silent = ClusterView("/d", tuple(member(n)._replace(answer=None) for n in (1, 2, 3)))
    assert "quorum lost" in quorum_words(silent)
    assert quorum_words(silent._replace(had_quorum=False)) == "alive 0/3, quorum 2, starting"


def test_the_leader_with_the_higher_term_is_shown():
    view = ClusterView(
        "/d", (member(1, leader=1, term=4), member(2, leader=2, term=5), member(3, leader=2, term=5))
    )
    assert view.leader.name == "n2"
    assert view.term == 5
    assert not agrees(view)


def test_a_deposed_leader_is_not_shown_with_the_new_term():
    view = ClusterView("/d", (member(1, term=4), member(2, leader=0, term=5), member(3, leader=0, term=5)))
    assert status_text(view).splitlines()[-1].startswith("n1 leads in term 4;")
    assert " leader=n1 term=4 " in status_line(view)
    assert view._replace(members=view.members[1:]).term == 5


def test_the_default_cluster_fits_80_columns():
    view = VIEW._replace(directory="cluster-data", page_url=LINK)
    assert render(view, 80, 24, colour=False)[0].endswith("(in cluster-data)")
    assert status_text(view, 80).splitlines()[1].endswith("https://127.0.0.1:12379")
    assert status_text(view).splitlines()[1].endswith(" 101")


def test_a_member_without_an_answer_or_leader_says_so():
    view = ClusterView("/d", (member(1, answer=False), member(2, leader=0)))
    assert [member.role for member in view.members] == ["no answer", "no leader"]
    assert status_line(view) == (
        "status alive=1/2 quorum=2 can-lose=0 leader=- term=4 members=n1:no-answer,n2:no-leader"
    )


def test_a_restore_of_some_members_is_shown_above_everything_else():
    same = {"url1": Responder("n1", 0xAB, "old"), "url2": Responder("n2", 0xAB, "old")}
    assert mismatch_words(same | {"url3": Responder("n3", 0xAB, None)}) == ""
    words = mismatch_words(same | {"url3": Responder("n3", 0xAB, "new")})
    assert render(VIEW._replace(mismatch=words), 80, 24, colour=False)[:3] == [
        "Split brain: the endpoints belong to 2 different clusters.",
        "Cluster ab: n1 (url1), n2 (url2)",
        "Cluster ab, with a different history: n3 (url3)",
    ]
    assert words.endswith("see docs/operating/members.md#fix-a-cluster-id-mismatch.")


def typed(keys):
    line = KeyParser()
    found = [command for key in keys for command in line.feed(key)]
    return found + line.pause(), line


def test_two_keys_are_a_command():
    assert typed("k2")[0] == [("kill", "2")]
    assert typed("s1p3c3r1")[0] == [("stop", "1"), ("pause", "3"), ("resume", "3"), ("restart", "1")]
    assert typed("q")[0] == [("quit", "")]
    assert typed("\x03")[0] == [("quit", "")]
    _, line = typed("k")
    assert line.hint == "kill which member? type its number"


@pytest.mark.parametrize(
    "text",
    ["etcdctl-py put k1 v1", "put question why", "k3s kubectl", "query", "exit code 1", "x" * 500 + "q"],
)
def test_another_programs_line_does_nothing(text):
    assert typed(text)[0] == []
    commands, line = typed(text + "\n")
    assert commands == []
    assert "in a second terminal" in line.hint


def test_a_hint_says_early_that_a_line_is_no_command():
    assert typed("ü")[1].hint == "no such command; Esc clears the line"
    assert typed("kil")[1].hint == ""


def test_a_line_is_a_command_too():
    assert typed("kill n2\n")[0] == [("kill", "n2")]
    assert typed("partition n1,s2 q3\n")[0] == [("partition", "n1,s2 q3")]
    assert typed("resume n1\r")[0] == [("resume", "n1")]
    assert typed("pausx\x7fe n1\n")[0] == [("pause", "n1")]
    assert typed("\n")[0] == []
    assert typed("k2\nquit\n")[0] == [("kill", "2"), ("quit", "")]


def test_escape_and_backspace_undo_input():
    assert typed("k\x1bs1")[0] == [("stop", "1")]
    assert typed("k\x7fs1")[0] == [("stop", "1")]


def test_a_line_that_is_too_long_is_not_run_in_part():
    commands, line = typed("kill n1" + " " * MAX_TYPED + "kill n2\n")
    assert (commands, line.hint) == ([], "not run: a command has at most 200 characters")


@pytest.mark.parametrize("text", ["설정", "a設", "🙂", "e\u0301"])
def test_lines_are_measured_in_columns(text):
    def columns(line):
        spacing = [letter for letter in line if not unicodedata.combining(letter)]
        return sum(1 + (unicodedata.east_asian_width(letter) == "W") for letter in spacing)

    event = ViewEvent(moment(1), "n1", text * 90)
    view = VIEW._replace(members=(member(1)._replace(name=text * 4), member(2)), events=(event,))
    for width in (1, 41, 80):
        lines = render(view, width, 24, typed=text * 50, colour=False)
        assert max(map(columns, lines)) <= width
    assert [columns(line) for line in lines if line.endswith("…") and ":01.000" in line] == [80]
    assert len({columns(line.partition("running")[0]) for line in lines if "running" in line}) == 1


def test_events_are_merged_by_time():
    def at(second, text):
        return ViewEvent(moment(second), "n1", text)

    events = EventLog()
    assert [event.text for event in events.add([at(1, "one"), at(3, "three"), at(2, "two")])] == [
        "one",
        "two",
        "three",
    ]
    events.add([at(2.5, "late")])
    assert [event.text for event in events.newest_last()] == ["one", "two", "late", "three"]


def test_steady_writes_do_not_push_out_other_events():
    writes = (ViewEvent(f"2026-01-02T03:05:{n:02}Z", "n1", f"put {n}", "write") for n in range(60))
    text = "\n".join(render(VIEW._replace(events=(*VIEW.events, *writes)), 80, 24, colour=False))
    assert ("thing 39" in text, "put 54" in text, "put 55" in text, "put 59" in text) == (
        True,
        False,
        True,
        True,
    )
