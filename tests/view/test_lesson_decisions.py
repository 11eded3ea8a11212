"""What the lessons say and advise, as tables. Node.js runs the web UI's modules, without a browser."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

import miniraft.view
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require_program

pytestmark = pytest.mark.programs

_PRELUDE = """
import { History } from "./history.js";
import * as absence from "./absence.js";
import * as story from "./story.js";
import { columnsOf } from "./columns.js";
import { doneEarly } from "./early.js";
import { ballotsOf, whyWords } from "./election.js";
import { firstElection } from "./first-election.js";
import { placeFlagWords } from "./flags.js";
import { linesOf } from "./instructions.js";
import { STEPS } from "./introduction.js";
import { latestKeys } from "./latest-keys.js";
import { majorities } from "./majorities.js";
import { canBeStarted, offerWords, preparation } from "./preparation.js";
import { layOut, letterSizes } from "./ring.js";
import { scenarios } from "./scenarios.js";
import { lastingChange, situationOf, wayBack } from "./situation.js";
import { stagingOf } from "./staging.js";
import { hasEffect } from "./typed.js";
import { isCurrent } from "./way.js";
const given = JSON.parse(process.argv[2]);
const history = new History(given.names, 0);
history.add(given.records);
history.longestTimerMs = 6000;
const now = history.at(Infinity);
const words = { kill: "kill", pause: "pause", resume: "unpause", restart: "start", doctor: "doctor" };
const lines = Object.entries(words).map(([command, word]) => [command, `docker compose ${word} {name}`]);
const cluster = { source: "compose", can: ["key", "partition"], commands: Object.fromEntries(lines) };
const known = { now, history, cluster, leader: "n1", term: 2, begun: 1000 };
"""
GONE_MS = 20_000


@pytest.fixture(scope="module")
def evaluate(tmp_path_factory):
    """A function that returns the value of an expression, given the records of some members."""
    require_program("node")
    page = tmp_path_factory.mktemp("modules") / "page"
    shutil.copytree(Path(miniraft.view.__file__).with_name("page"), page)
    (page / "package.json").write_text('{"type": "module"}')

    def run(expression, records=(), size=3):
        (page / "row.js").write_text(f"{_PRELUDE}console.log(JSON.stringify(({expression}) ?? null));")
        given = json.dumps({"names": names(size), "records": records})
        done = subprocess.run(
            ["node", page / "row.js", given], capture_output=True, text=True, timeout=PATIENCE_SECONDS
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout.replace("\xa0", " "))

    return run


def names(size):
    return [f"n{number}" for number in range(1, size + 1)]


def process(name, time, state="running", absence="", started=0):
    record = {"kind": "process", "member": name, "time": time}
    return record | {"state": state, "absence": absence, "started": started}


def gone(name, absence, time=GONE_MS):
    return process(name, time, "unreachable", absence)


def led_by(leader, term, time, members, why="timeout"):
    """The records of members that have just elected a leader."""
    votes = [{"member": name, "granted": True} for name in members]
    for name in members:
        record = {"member": name, "time": time}
        answer = {"term": term, "leader": leader, "leads": name == leader}
        yield record | {"kind": "answer", "asked": time, "answer": answer}
        role = {"role": "leader" if name == leader else "follower", "term": term, "leader": leader}
        received = {"term": term, "needed": 2, "votes": votes}
        yield record | role | {"kind": "raft", "why": why, "silenceMs": 4300, "received": received}


def healthy(size=3, why="first"):
    return [*(process(name, 0) for name in names(size)), *led_by("n1", 2, 100, names(size), why)]


def split(*sides):
    """The record of a network that is cut between two groups of members."""
    near, far = sides
    links = [[one, other] for one in near for other in far]
    return {"kind": "cuts", "time": 500, "links": links, "sides": [{"members": side} for side in sides]}


def succeeded(why, time=GONE_MS + 10):
    return led_by("n2", 3, time, ["n2", "n3"], why)


@pytest.mark.parametrize(
    ("why", "because", "station", "lesson", "unlike"),
    [
        ("timeout", "its timer ran out after 4.3 s", "n2's timer runs out after 4.3 s", "when its timer", ""),
        ("disconnected", "connection closed", "n2 sees its connection close", "of n1 closed", "have closed"),
        ("transfer", "asked it to take over", "n2 is asked to take over", "n1 asked it", "has asked n2"),
    ],
)
def test_the_strip_and_the_steps_tell_why_the_winner_stood(evaluate, why, because, station, lesson, unlike):
    records = [*healthy(), gone("n1", "silent"), *succeeded(why)]
    strip, told = evaluate(f"[whyWords(now, {GONE_MS}, 6000), story.successionOf(known)]", records)
    assert because in strip
    assert told["stations"][1] == station
    assert lesson in told["lesson"]
    assert unlike in told.get("unlike", "")
    assert ("unlike" in told) == bool(unlike)


@pytest.mark.parametrize(("size", "age_ms"), [(3, 100), (3, 3_600_000), (1, 100)])
@pytest.mark.parametrize(("why", "event"), [("restore", "restored"), ("forced", "forced")])
def test_the_large_term_of_a_restore_is_explained_for_as_long_as_it_lasts(evaluate, size, age_ms, why, event):
    strip = evaluate(f"whyWords(now, {100 + age_ms}, 6000)", healthy(size, why), size)
    assert strip.startswith(f"The cluster was {event}, so n1 ")
    assert "from the clock" in strip


def test_a_column_of_the_logs_is_as_wide_as_its_term_needs(evaluate):
    def width(term, key):
        entry = {"index": 1, "term": term, "operation": "put", "key": key}
        log = {"commit": 1, "applied": 1, "last": 1, "entries": [entry]}
        return evaluate(f"columnsOf([{json.dumps(log)}], 800)[0].width")

    as_long_as_the_term = "k" * (len("term 63873854 ✓") - len("put "))
    assert width(2, "a") < width(63_873_854, "a") == width(2, as_long_as_the_term)


def test_the_entry_that_has_overwritten_a_write_can_keep_its_column(evaluate):
    operations = ("new leader", "put", "new leader", "put")
    entries = [
        {"index": index, "term": 2, "operation": word, "key": ""} for index, word in enumerate(operations, 1)
    ]
    log = json.dumps({"commit": 4, "applied": 4, "last": 4, "entries": entries})

    def folded(shows_term_start):
        columns = evaluate(f"columnsOf([{log}], 800, {shows_term_start})")
        return [column["first"] for column in columns if column["isBookkeeping"]]

    assert (folded("false"), folded("true")) == ([1, 3], [1])


def test_nothing_is_told_before_the_winner_has_reported(evaluate):
    statuses = [record for record in succeeded("transfer") if record["kind"] == "answer"]
    assert evaluate("[now.leader.name, story.successionOf(known)]", [*healthy(), *statuses]) == ["n2", None]


@pytest.mark.parametrize(
    ("why", "needed"), [("first", 2), ("timeout", 1)], ids=["a shortcut", "the only voter"]
)
def test_a_new_cluster_says_what_a_leader_is_for_and_not_how_it_was_formed(evaluate, why, needed):
    records = healthy(why=why)
    for record in records:
        record.get("received", {})["needed"] = needed
    assert evaluate("whyWords(now, 200, 6000)", records) == (
        "The leader, n1, puts all writes in one order. A write is committed once 2 of the 3 voters have it."
    )


@pytest.mark.parametrize(
    ("why", "age_ms", "is_leaving"),
    [("transfer", 500, True), ("transfer", 9000, False), ("timeout", 500, False)],
)
def test_a_leader_that_has_just_handed_over_may_be_stopping(evaluate, why, age_ms, is_leaving):
    records = [*healthy(), *led_by("n2", 3, GONE_MS, names(3), why)]
    assert evaluate(f"story.isLeaving('n1', now, history, {GONE_MS + age_ms})", records) == is_leaving


@pytest.mark.parametrize(
    ("puts", "seconds"),
    [
        pytest.param([(1, 0, 0, True), (2, 1, 1, True), (3, 2, 2, True)], 1, id="no outage"),
        pytest.param([(1, 0, 0, True), (2, 1, 5, True), (3, 2, 5, True)], 5, id="puts that wait"),
        pytest.param([(1, 0, 0, True), (2, 1, 1, False), (3, 2, 2, True)], 2, id="a refusal"),
        pytest.param([(1, 0, 0, True), (2, 1, 6, False)], 6, id="an outage that has not ended"),
        pytest.param([(1, 0, 0, True), (1, 60, 60, True), (2, 61, 61, True)], 1, id="a writer that was off"),
    ],
)
def test_an_outage_is_the_longest_time_without_an_acknowledged_write(evaluate, puts, seconds):
    records = [
        {"kind": "request", "writer": True, "value": str(value), "ok": ok}
        | {"time": 1000 * answered, "tookMs": 1000 * (answered - sent)}
        for value, sent, answered, ok in puts
    ]
    assert evaluate("story.outageWords(history)", records).endswith(f" was {seconds}.0 s")


@pytest.mark.parametrize(
    ("absence", "asked", "advised"),
    [
        ("closed", "restart", "start"),
        ("closed", "resume", "start"),
        ("silent", "restart", "unpause"),
        ("silent", "resume", "unpause"),
        ("", "restart", "start"),
        ("", "resume", "unpause"),
    ],
)
def test_a_member_is_brought_back_by_what_became_of_it(evaluate, absence, asked, advised):
    lines = f"linesOf([{{ command: '{asked}', member: 'n3' }}], now, cluster)"
    assert evaluate(lines, [*healthy(), gone("n3", absence)]) == [f"docker compose {advised} n3"]


@pytest.mark.parametrize(
    ("down", "away", "way"),
    [
        (["n1"], [], ["/heal", "restart"]),
        (["n1", "n3"], ["n1"], ["restart", "/heal"]),
        (["n1", "n3"], ["n1", "n3"], None),
    ],
)
def test_a_link_is_healed_only_once_a_member_at_its_end_runs(evaluate, down, away, way):
    cut = {"kind": "cuts", "time": 500, "links": [["n1", "n3"]], "sides": []}
    records = [*healthy(), cut, *(gone(name, "closed") for name in down)]
    situation = f"situationOf(given.names, {json.dumps(dict.fromkeys(away, 'kill'))})"
    assert (
        evaluate(f"wayBack({situation}, now)?.actions.map((one) => one.post ?? one.command)", records) == way
    )


def test_a_wrong_split_is_not_called_a_step_that_needs_no_split(evaluate):
    cut = {"kind": "cuts", "time": 500, "links": [["n1", "n3"], ["n2", "n3"]], "sides": []}
    asked = {"post": "/partition", "body": {"groups": [["n1"], ["n2", "n3"]]}}
    situation = f"{{...situationOf(given.names), awaited: [{json.dumps(asked)}]}}"
    words = evaluate(f"wayBack({situation}, now).words", [*healthy(), cut])
    assert words == "The network is cut in another way than this step asks for. Heal it first."


def test_a_step_that_kills_members_says_that_they_must_run_at_its_beginning(evaluate):
    records = [*healthy(), gone("n1", "closed"), gone("n2", "closed")]
    words = evaluate("preparation({}, now, cluster).words", records)
    assert words.endswith("needs them running. It has to begin with all members running.")


def test_the_strip_names_each_member_only_for_the_command_that_fits(evaluate):
    records = [*healthy(), gone("n1", "closed"), gone("n2", "silent"), gone("n3", "")]
    assert evaluate("absence.adviceOf(now, cluster.commands, true)", records)[:2] == [
        ["If stopped: ", "docker compose start n1 n3"],
        ["If paused: ", "docker compose unpause n2 n3"],
    ]
    assert evaluate("absence.adviceOf(now, cluster.commands, false)", records) == []


@pytest.mark.parametrize(
    ("gap_ms", "lines"), [(5000, []), (15_000, ["start", "unpause view", "up -d --wait"])]
)
def test_a_lost_server_is_started_without_a_change_of_the_size(evaluate, gap_ms, lines):
    advice = evaluate(f"absence.lostServerAdvice(cluster, {gap_ms})")
    assert [line.removeprefix("docker compose ") for _, line in advice] == lines


@pytest.mark.parametrize(("started", "has_restarted"), [(5000, True), (0, False)])
def test_a_new_viewer_sees_whether_the_members_have_restarted_too(evaluate, started, has_restarted):
    records = [process(name, 6000, started=started) for name in names(3)]
    assert evaluate("absence.haveRestartedUnseen(known)", records) == has_restarted


@pytest.mark.parametrize(
    ("size", "down", "wanted", "way"),
    [
        (3, [], 4, "-f docker-compose.four.yml up"),
        (5, [], 4, "-f docker-compose.four.yml up"),
        (4, [], 3, "docker compose up"),
        (5, ["n4", "n5"], 3, "docker compose up"),
        (5, ["n2", "n5"], 3, "docker compose start n2"),
    ],
)
def test_only_the_members_that_stay_must_run_for_a_change_of_the_size(evaluate, size, down, wanted, way):
    records = [*healthy(size), *(gone(name, "closed") for name in down)]
    lacking = f"preparation({{ size: {wanted} }}, now, cluster)"
    (line,) = evaluate(f"{lacking}.lines ?? linesOf({lacking}.actions, now, cluster)", records, size)
    assert way in line


@pytest.mark.parametrize(
    ("records", "is_early"),
    [
        pytest.param([gone("n1", "silent")], True, id="the leader is paused"),
        pytest.param([gone("n1", "closed"), *succeeded("disconnected")], True, id="it is killed"),
        pytest.param(
            [*led_by("n2", 3, GONE_MS - 800, names(3), "transfer"), gone("n1", "closed")],
            True,
            id="it hands over",
        ),
        pytest.param([gone("n2", "silent")], False, id="a follower is paused"),
        pytest.param(
            [
                gone("n1", "closed", GONE_MS - 5000),
                *succeeded("disconnected", GONE_MS - 4990),
                process("n1", GONE_MS - 3500),
                *led_by("n2", 3, GONE_MS - 3400, ["n1"]),
                gone("n1", "closed"),
            ],
            False,
            id="it has just come back as a follower",
        ),
        pytest.param([gone("n1", "silent"), gone("n2", "closed")], False, id="a follower fails too"),
        pytest.param(
            [*led_by("n2", 3, 5000, names(3), "transfer"), gone("n1", "closed")], False, id="it led long ago"
        ),
    ],
)
def test_the_action_of_a_step_may_be_done_early(evaluate, records, is_early):
    screen = "STEPS.find(({ say }) => say === 'The leader fails')"
    old = evaluate(
        f"doneEarly({screen}, now, history, cluster, 0)?.before.leader.name", [*healthy(), *records]
    )
    assert old == ("n1" if is_early else None)


@pytest.mark.parametrize(
    ("failed", "left"),
    [(["n3", "n4"], []), (["n1", "n4"], []), (["n4"], ["n2"]), (["n2"], ["n1"]), (["n2", "n3", "n4"], None)],
)
def test_any_two_of_four_members_may_fail(evaluate, failed, left):
    screen = "STEPS.find(({ say }) => say === 'Two of four fail')"
    early = f"doneEarly({screen}, now, history, cluster, 0)"
    records = [*healthy(4), *(gone(name, "closed") for name in failed)]
    assert evaluate(f"{early}?.left.map(({{ member }}) => member)", records, 4) == left


@pytest.mark.parametrize(
    ("title", "made", "asked"),
    [
        ("Split four", "n1,n3 n2,n4", "n1,n3 n2,n4"),
        ("Split four", "n2,n3 n1,n4", "n1,n4 n2,n3"),
        ("Split four", "n1,n2,n3 n4", "n1,n2 n3,n4"),
        ("Split five", "n1,n4 n2,n3,n5", "n1,n4 n2,n3,n5"),
        ("Split five", "n1,n2,n3 n4,n5", "n1,n2 n3,n4,n5"),
    ],
)
def test_a_split_counts_if_the_side_of_the_leader_has_the_right_size(evaluate, title, made, asked):
    sides = [side.split(",") for side in made.split()]
    size = sum(map(len, sides))
    step = f"majorities.find(({{ title }}) => title.startsWith('{title}')).steps[1]"
    groups = f"{step}.run({{ ...known, all: given.names }})[0].body.groups"
    assert evaluate(f"{groups}.join(' ')", [*healthy(size), split(*sides)], size) == asked


def test_a_leader_whose_write_is_overwritten_is_not_cut_off_again_in_vain(evaluate):
    steps = "majorities.find(({ title }) => title === 'A leader is cut off').steps.slice(2)"
    reasons = evaluate(f"{steps}.map((step) => step.spoiled?.({{ ...known, all: given.names }}))", healthy())
    assert ["has been in touch" in (reason or "") for reason in reasons] == [True] * 3


@pytest.mark.parametrize("is_cut", [True, False])
def test_a_change_of_the_size_says_that_it_heals_the_network(evaluate, is_cut):
    cuts = [split(["n1"], ["n2", "n3"])] if is_cut else []
    before = evaluate("preparation({ size: 4 }, now, cluster).words", [*healthy(), *cuts])
    links = cuts[0]["links"] if is_cut else []
    situation = f"{{ ...situationOf({names(3)}), links: {links} }}"
    after = evaluate(f"lastingChange({situation}, now)", healthy(4), 4)
    assert "gained n4" in after
    assert ("heals the network" in before, "has been healed" in after) == (is_cut, is_cut)


def test_the_picture_has_an_arrow_for_each_vote_that_the_strip_names(evaluate):
    cast = {"term": 3, "votes": [{"member": "n2", "granted": True}]}
    late = {"kind": "raft", "member": "n1", "time": GONE_MS + 20, "role": "follower", "term": 3, "cast": cast}
    voters = f"ballotsOf(now, {GONE_MS}).filter(({{ to }}) => to === 'n2').map(({{ from }}) => from)"
    told = f"[whyWords(now, {GONE_MS}, 6000), {voters}]"
    strip, arrows = evaluate(told, [*healthy(), *succeeded("transfer"), late])
    assert "its own vote and that of n3:" in strip
    assert arrows == ["n3"]


@pytest.mark.parametrize(("size_then", "is_shown"), [(2, True), (3, True), (4, False)])
def test_a_write_is_no_longer_shown_once_a_member_has_left(evaluate, size_then, is_shown):
    way = {"entry": {"origin": "n2"}, "leader": "n1", "state": "answered"}
    then = [{"name": name} for name in names(size_then)]
    assert evaluate(f"isCurrent({way}, 0, now, {then})", healthy()) == is_shown


def test_an_old_write_is_no_news_when_a_member_catches_up(evaluate):
    old, new = ({"index": index, "term": 2, "key": "colour"} for index in (1, 2))
    logs = [("n1", [old]), ("n2", []), ("n2", [old]), ("n1", [old, new])]
    records = [
        {"kind": "log", "member": name, "time": time, "entries": entries}
        for time, (name, entries) in enumerate(logs)
    ]
    assert evaluate("history.others.get('written').map(({ entry }) => entry.index)", records) == [2]


@pytest.mark.parametrize(("paused", "is_typed"), [([], False), (["n2", "n3"], True)])
def test_an_uncommitted_put_belongs_to_a_step_only_after_its_other_commands(evaluate, paused, is_typed):
    """The put of the step before has the same key, and may get its OK before any log shows it."""
    entry = {"index": 2, "term": 2, "operation": "put", "key": "colour"}
    log = {"kind": "log", "member": "n1", "time": 200, "commit": 1, "entries": [entry]}
    step = "scenarios.find(({ title }) => title === 'A write that reached a minority').steps[1]"
    known = "{ ...known, others: ['n2', 'n3'] }"
    effect = f"hasEffect({step}.run({known}).at(-1), {step}, {known}, {{ commit: 1 }})"
    assert evaluate(effect, [*healthy(), log, *(gone(name, "silent") for name in paused)]) == is_typed


def logs_of(keys, uncommitted=0):
    """The records of n1's log, to which one entry is added each 100 ms. An empty key is the cluster's own."""
    entries = [
        {"index": index, "term": 2, "operation": "put" if key else "new leader", "key": key}
        for index, key in enumerate(keys, 1)
    ]
    return [
        {"kind": "log", "member": "n1", "time": 100 * last, "entries": entries[:last]}
        | {"commit": min(last, len(keys) - uncommitted)}
        for last in range(len(keys) + 1)
    ]


@pytest.mark.parametrize(
    ("records", "interest", "key"),
    [
        pytest.param(logs_of(["greeting", "name"]), {}, "name", id="the latest"),
        pytest.param(logs_of(["greeting", "name"])[-1:], {}, "name", id="from before the viewer started"),
        pytest.param(logs_of(["greeting", "name"], 1), {}, "greeting", id="not committed"),
        pytest.param(logs_of(["greeting", "name"]), {"mayReadAll": False}, "greeting", id="with --no-keys"),
        pytest.param(logs_of(["greeting", *"abcdef"]), {}, "greeting", id="a busy cluster"),
    ],
)
def test_the_members_show_the_latest_key_of_any_client(evaluate, records, interest, key):
    interest = {"mayReadAll": True, "named": ["greeting"]} | interest
    assert evaluate(f"latestKeys(history, now, 1000, 1, {json.dumps(interest)})", [*healthy(), *records]) == [
        key
    ]


def test_under_compose_only_a_member_that_is_down_can_be_started_and_none_added(evaluate):
    records = [*healthy(), gone("n3", "closed")]
    startable = "now.members.filter((member) => canBeStarted(member, {})).map((member) => member.name)"
    assert evaluate(startable.format("cluster"), records) == ["n3"]
    assert evaluate(startable.format("{ can: ['restart'] }"), records) == names(3)
    assert evaluate("offerWords(cluster)") == "start, cut"


@pytest.mark.parametrize("height", [340, 420])
def test_five_members_fill_the_picture_of_a_laptop(evaluate, height):
    places = evaluate(f"[...layOut(given.names, [], 790, {height}, 19).values()]", size=5)
    size, across = places[0]["size"], [place["x"] for place in places]
    assert max(across) - min(across) + 2 * size > 0.7 * 790
    assert min(evaluate(f"letterSizes({size})").values()) >= 12


@pytest.mark.parametrize(
    ("actions", "keys", "marks"),
    [
        ([{"operation": "put", "key": "fruit"}], ["fruit"], "follows copy entry way"),
        ([{"write": True}], ["counter"], "follows copy entry way"),
        ([{"operation": "get", "key": "fruit"}], ["fruit"], "follows copy"),
        ([{"post": "/partition"}], ["colour"], "follows copy rift"),
        ([{"command": "kill"}, {"write": True}], ["counter"], "follows copy behind entry way"),
    ],
)
def test_the_picture_has_the_keys_and_marks_of_the_step(evaluate, actions, keys, marks):
    steps = [{"step": {}, "actions": each} for each in ([{"operation": "put", "key": "colour"}], actions)]
    assert evaluate(f"stagingOf({json.dumps(steps)})") == {"keys": keys, "marks": marks.split()}


@pytest.mark.parametrize(("cut", "is_typed"), [(2, False), (3, True)])
def test_the_first_election_needs_every_link_cut(evaluate, cut, is_typed):
    links = [["n1", "n2"], ["n1", "n3"], ["n2", "n3"]][:cut]
    records = [*healthy(), {"kind": "cuts", "time": 500, "links": links, "sides": []}]
    action = "firstElection.steps[0].run({ all: given.names })[0]"
    assert evaluate(f"hasEffect({action}, firstElection.steps[0], known, {{}})", records) == is_typed


def test_the_first_election_shows_the_flag_by_which_the_members_know_each_other(evaluate):
    members = [{"name": name, "peerUrls": [f"https://{name}:2380"]} for name in names(2)]
    records = [{"kind": "membership", "time": 0, "members": members}]
    flag = evaluate("firstElection.steps[0].quote(known)", records)
    assert flag == "--initial-cluster=n1=https://n1:2380,n2=https://n2:2380"


@pytest.mark.parametrize(("why", "told"), [("timeout", "its timer ran out"), ("transfer", "to take over")])
def test_the_first_election_tells_of_a_timer_only_if_the_winner_does(evaluate, why, told):
    assert told in evaluate("firstElection.steps[1].why(known)", [*healthy(), *succeeded(why)])


@pytest.mark.parametrize(("source", "told"), [("compose", "the only voter"), ("cluster", "the lowest ID")])
def test_the_first_election_says_how_this_kind_of_cluster_really_begins(evaluate, source, told):
    assert told in evaluate(f"firstElection.steps[2].why({{ cluster: {{ source: '{source}' }} }})")


def test_a_step_that_cuts_links_is_not_said_to_need_them_whole(evaluate):
    cut = {"kind": "cuts", "time": 500, "links": [["n1", "n2"], ["n1", "n3"]], "sides": []}
    words = evaluate("preparation(firstElection, now, cluster).words", [*healthy(), cut])
    assert words == "The network is cut, but this step has to begin with all members connected."


def test_the_timeline_names_the_later_of_two_close_leaders(evaluate):
    flags = [{"x": x, "words": "★ n1, term 2"} for x in (100, 760, 790)]
    lefts = evaluate(f"placeFlagWords({json.dumps(flags)}, 800)")
    assert [left is not None for left in lefts] == [True, False, True]
