"""The model: from what members tell, to the view, its events and the web UI's records."""

import random
from collections import Counter

import pytest

from miniraft.local.state import ClusterError
from miniraft.pb import observer_pb2 as pb
from miniraft.view.model import partitions
from miniraft.view.model.records import milliseconds
from miniraft.view.model.state import partition_words, quorum_words
from miniraft.view.terminal.plain import status_line
from miniraft.view.terminal.render import render, status_text
from tests.view.feeding import START_MS, Viewer, election, event, listed
from tests.view.late_reports import Disturbed


@pytest.fixture
def viewer():
    viewer = Viewer()
    viewer.hears(1, 2, 3)
    viewer.waits()
    return viewer


@pytest.mark.parametrize("seed", range(20))
def test_causes_come_first_whatever_the_clocks_and_delays(seed):
    chance, viewer = random.Random(seed), Viewer()
    viewer.ms = 60_000
    for number in chance.sample((2, 3), 2):
        uptime_ms = chance.randrange(1000, 50_000)
        viewer.waits(chance.choice((0, 50)))
        events = election(uptime_ms - chance.uniform(10, 60))[number]
        viewer.hears(number, events=events, uptime_us=uptime_ms * 1000, term=3, leader=2)
    assert [text.partition(",")[0] for text in viewer.said("election")] == [
        "n2 no message from a leader for 1200 ms: requesting pre-votes",
        "n3 gave its pre-vote to n2 for term 3",
        "n2 received the pre-vote of n3 (2 of 2 needed)",
        "n2 standing for election in term 3",
        "n3 gave its vote to n2 for term 3",
        "n2 received the vote of n3 (2 of 2 needed)",
        "n2 elected leader of term 3",
        "n3 follows n2",
    ]
    states = viewer.records("raft", "n2")
    assert list(dict.fromkeys(state["role"] for state in states)) == ["pre-candidate", "candidate", "leader"]
    assert (states[-1]["why"], states[-1]["silenceMs"]) == ("timeout", 1200)
    assert [vote["member"] for vote in states[-1]["received"]["votes"]] == ["n2", "n3"]


def test_a_sole_voter_says_why_it_needs_no_other_vote(viewer):
    own = {"voter": 1, "granted": True, "granted_count": 1, "quorum": 1}
    steps = [
        {"election_started": {"pre_vote": True, "reason": "timeout"}},
        {"vote_received": own | {"pre_vote": True}},
        {"election_started": {"reason": "timeout"}},
        {"vote_received": own},
        {"leader_elected": {}},
    ]
    viewer.hears(1, events=[event(viewer.ms, 2, **what) for what in steps])
    assert viewer.said("election") == [
        "n1 standing for election in term 2",
        "n1 is the only voter so far, so its own vote is a majority",
        "n1 elected leader of term 2",
    ]


def test_an_election_fits_on_a_small_screen_with_its_cause(viewer):
    """Both survivors start one, and n3 gives way."""
    events = election(viewer.ms - 100)
    started = event(viewer.ms - 101, 3, election_started={"pre_vote": True, "reason": "disconnected"})
    gave_way = {"role": pb.PRE_CANDIDATE, "reason": "another candidate goes first"}
    for number, more in ((2, []), (3, [{"stepped_down": gave_way}])):
        first = events[number][0]
        more.append({"leader_changed": {"previous_leader": 1}})
        events[number][1:1] = [event(first.uptime_us / 1000, 2, **what) for what in more]
    viewer.hears(2, events=events[2], term=3, leader=2)
    viewer.hears(3, events=[started, *events[3]], term=3, leader=2)
    said = viewer.said("election")
    assert len(said) == 9
    # Two more rows are free, for the old leader's silence and the next write.
    screen = "\n".join(render(viewer.waits(), 80, 24 - 2, colour=False))
    assert [text for text in said if text.partition(" ")[2] not in screen] == []


def test_the_loss_of_the_leader_is_told_unless_another_line_implies_it(viewer):
    lost = {"leader_changed": {"previous_leader": 1}}
    steps = [
        {"vote_cast": {"candidate": 3, "granted": True, "pre_vote": True}},
        lost,
        {"leader_changed": {"leader": 1}},
        lost,
    ]
    viewer.hears(2, events=[event(viewer.ms, 2, **what) for what in steps])
    assert viewer.said("election")[1:] == ["n2 follows n1, leader of term 2", "n2 lost its leader n1"]


def test_a_late_viewer_sees_the_last_election_at_its_time_and_only_once():
    viewer = Viewer()
    viewer.ms = 60_000
    for _ in range(2):  # the stream is opened again
        viewer.hears(2, events=election(20_000)[2], is_first=True, term=3, leader=2)
        (elected,) = (event for event in viewer.waits().events if event.step.what == "elected")
        assert milliseconds(elected.time) == START_MS + 20_007
    (process,) = viewer.records("process", "n2")
    assert (process["state"], process["started"], process["time"]) == ("running", START_MS, START_MS + 20_000)


def test_an_election_that_only_statuses_show_is_told_once_and_first():
    viewer = Viewer()
    viewer.hears(1, 2, 3, start_id=0)
    for number in (3, 2):
        viewer.waits()
        viewer.hears(number, start_id=0, uptime_us=0, term=3, leader=2)
    assert viewer.said("election") == ["n2 elected leader of term 3", "n3 follows n2, leader of term 3"]


def test_pre_votes_without_end_are_told_once_but_drawn_each_time(viewer):
    for round_ in range(1, 6):
        started = {"pre_vote": True, "silence_ms": 1500 * round_, "reason": "timeout"}
        viewer.hears(
            2, events=[event(viewer.ms, 3, election_started=started)], role=pb.PRE_CANDIDATE, leader=0
        )
        viewer.waits(1500)
    assert len(viewer.said("election")) == 1
    assert viewer.records("raft", "n2")[-1]["silenceMs"] == 7500


def test_every_kind_of_event_of_raft_has_a_sentence_and_unknown_ones_are_skipped(viewer):
    kinds = [field.name for field in pb.Event.DESCRIPTOR.oneofs_by_name["what"].fields]
    kinds.remove("membership_changed")  # told by the member list, which a real etcd has too
    viewer.hears(2, events=[event(viewer.ms, 2), *(event(viewer.ms, 2, **{kind: {}}) for kind in kinds)])
    assert len(viewer.said("election")) == len(kinds)


def test_the_numbers_are_the_clusters_own(viewer):
    unstarted = listed(4, name="", client_urls=[], peer_urls=["https://n4.example:2380"])
    viewer.hears(1, members=listed(1, 2, 3) + unstarted, applied_index=6)
    viewer.hears(2, 3)  # behind
    assert quorum_words(viewer.waits()) == "alive 3/4, quorum 3, can lose 0"
    assert viewer.records("membership")[-1]["members"][3] == {
        "name": "n4", "id": "4", "url": "", "peerUrls": ["https://n4.example:2380"],
        "learner": False, "started": False
    }  # fmt: skip
    started = listed(4, peer_urls=["https://n4.example:2380"])
    viewer.loses(1)
    assert viewer.waits().voters == 4, "members that know less do not take the change back"
    viewer.hears(
        4, members=listed(2, 3) + started + listed(5, is_learner=True), applied_index=8, leader=4, term=3
    )
    view = viewer.waits()
    assert (view.leader.name, quorum_words(view)) == ("n4", "alive 3/3, quorum 2, can lose 1")
    assert viewer.said("membership") == [
        "n4 was added: 4 voters, quorum 3",
        "n1 was removed: 3 voters, quorum 2",
        "n5 was added as a learner, which cannot vote: 3 voters, quorum 2",
    ]


def test_members_of_one_name_are_kept_apart():
    viewer = Viewer()
    viewer.hears(1, 2, name="default", members=listed(1, 2, name="default"))
    assert [(member.name, member.role) for member in viewer.waits().members] == [
        ("default-1", "leader"),
        ("default-2", "follower"),
    ]


def test_members_that_the_viewer_cannot_reach_count_while_others_hear_them():
    viewer = Viewer()
    viewer.hears(1, members=listed(1) + listed(2, silence_ms=80) + listed(3, silence_ms=9000))
    assert quorum_words(viewer.waits()) == "alive 2/3, quorum 2, can lose 0"
    viewer = Viewer()
    viewer.hears(2, members=listed(1, 2, 3, 4, 5))
    view = viewer.waits()
    assert view.leader.name == "n1"
    assert quorum_words(view) == "alive 2/5, quorum 3, the others cannot be reached from here"


def test_a_leader_that_falls_silent_no_longer_counts(viewer):
    viewer.loses(1)
    view = viewer.waits()
    assert (view.leader, view.alive, view.members[0].state) == (None, 2, "unreachable")
    viewer.hears(1, start_id=2, uptime_us=0)
    assert [record["state"] for record in viewer.records("process", "n1")] == [
        "running",
        "unreachable",
        "running",
    ]
    assert len(viewer.records("answer", "n1")) == 2, "the same answer again, from the new process"


def test_a_new_process_has_no_status_until_it_answers():
    viewer = Viewer()
    viewer.model.expect("n1", "http://n1:2379")
    viewer.model.process("n1", "running", 100, START_MS, START_MS)
    viewer.hears(1)
    assert viewer.waits().member("n1").role == "leader"
    viewer.model.process("n1", "running", 101, START_MS + viewer.ms, START_MS + viewer.ms)
    assert viewer.waits().member("n1").answer is None


def applied(index, revision, *entries):
    log = [
        pb.Entry(index=place, term=2, operation=operation, key=key, origin=3)
        for place, (operation, key) in enumerate(entries, index - len(entries) + 1)
    ]
    return {
        "applied_index": index,
        "commit_index": index,
        "last_index": index,
        "revision": revision,
        "log": log,
    }


def test_a_write_is_told_once_and_bursts_are_summed_up(viewer):
    viewer.hears(1, 2, 3, **applied(8, 2, ("publish member", b""), ("authenticate", b""), ("put", b"a\xff")))
    assert viewer.said("write") == ['n3 put "a\\xff" (entry 8, term 2)']
    for step in range(1, 401):
        viewer.hears(1, 2, **applied(8 + 100 * step, 2 + 100 * step, ("delete", b"k")))
        viewer.waits(50)
    viewer.waits(10_000)
    sums = viewer.said("write")[1:]
    assert sum(int(text.split()[1]) for text in sums) == 40_000
    assert len(sums) < 10
    for kind in ("answer", "pulse", "log"):
        assert 60 < len(viewer.records(kind, "n1")) <= 4 * 20 + 4, kind
    assert viewer.records("log", "n1")[-1]["last"] == 40_008


def test_the_log_record_shows_what_is_not_committed(viewer):
    viewer.hears(1, **applied(6, 1, ("put", b"lost")) | {"commit_index": 5, "applied_index": 5})
    record = viewer.records("log", "n1")[-1]
    assert (record["commit"], record["last"]) == (5, 6)
    assert record["entries"] == [{"index": 6, "term": 2, "operation": "put", "key": "lost", "origin": "n3"}]
    assert viewer.said("write") == []


@pytest.mark.parametrize("sign", [{"lineage": "5"}, {"cluster_id": 8}, {}], ids=str)
def test_a_restore_is_told_once(viewer, sign):
    viewer.hears(1, 2, 3, **applied(90, 80))
    viewer.waits()
    viewer.loses(1, 2, 3)
    viewer.waits()
    for number in (2, 1, 3):
        viewer.hears(number, start_id=2, uptime_us=0, members=listed(1, 2), **applied(4, 30), **sign)
        viewer.waits()
    (text,) = viewer.said("restore")
    assert "begins at revision 30" in text
    assert viewer.waits().voters == 2


@pytest.mark.parametrize(
    ("entries", "told"),
    [
        pytest.param([("bump revision", b"")], [], id="alone"),
        pytest.param([], [], id="a status, which has no entries"),
        pytest.param(
            [("bump revision", b""), ("put", b"a")], ['n3 put "a" (entry 8, term 2)'], id="and a put"
        ),
    ],
)
def test_the_revisions_that_a_restore_skips_are_no_writes(viewer, entries, told):
    viewer.hears(1, 2, 3, **applied(8, 6_387_385_486_647, *entries))
    assert viewer.said("write") == told


def test_the_election_after_a_restore_reaches_the_page_with_its_reason(viewer):
    events = [
        event(500, 63_873_854, election_started={"reason": "restore"}),
        event(501, 63_873_854, leader_elected={}),
    ]
    viewer.hears(1, term=63_873_854, events=events)
    assert viewer.said("election")[0].startswith("n1 the cluster was restored: ")
    assert viewer.records("raft", "n1")[-1]["why"] == "restore"


def test_a_deposed_leader_and_a_stranger_are_no_restore(viewer):
    viewer.hears(2, 3, leader=2, term=3, **applied(90, 80))
    viewer.waits()
    viewer.hears(3, cluster_id=8, members=listed(3), leader=3, term=9)
    assert (viewer.waits().leader.name, viewer.waits().alive) == ("n2", 2)
    viewer.loses(2, 3)
    assert viewer.said("restore") == []


def test_sides_come_from_what_the_members_say_and_count_the_living():
    viewer = Viewer()
    viewer.hears(1, 2, 3, 4, 5, members=listed(1, 2, 3, 4, 5))
    for number in (1, 2):
        viewer.waits(100)
        viewer.hears(number, members=listed(1, 2) + listed(3, 4, 5, is_cut=True))
    assert viewer.said("partition") == ["split: n1,n2: 2 of 5, needs 3 | n3,n4,n5: 3 of 5, needs 3"]
    assert viewer.waits().can_lose == 0
    viewer.loses(5)
    assert [side["voters"] for side in viewer.records("cuts")[-1]["sides"]] == [2, 2]
    assert "quorum lost" in quorum_words(viewer.waits())
    viewer.hears(1, 2, members=listed(1, 2, 3, 4, 5))
    assert viewer.said("partition")[-1] == "healed: no link is cut"
    assert viewer.records("cuts")[-1] | {"time": 0} == {"kind": "cuts", "time": 0, "links": [], "sides": []}


def test_groups_and_single_links(viewer):
    view = viewer.waits()
    assert partitions.between_groups(view, [["leader"]]) == {("n1", "n2"), ("n1", "n3")}
    assert len(partitions.between_groups(view, [["1"], ["n2"]])) == 3
    viewer.model.cut(partitions.with_link(view, ("n3", "n1"), cut=True), START_MS)
    assert partition_words(viewer.waits()) == "cut: n1-n3"
    assert partitions.with_link(viewer.waits(), ("n1", "n3"), cut=False) == set()
    for groups, words in (
        ([["n1"], ["1"]], "n1 is in two groups"),
        ([["n1", "n2", "n3"]], "split nothing"),
        ([], "split nothing"),
        ([["n9"]], "no member 'n9'; use one of n1, n2, n3"),
    ):
        with pytest.raises(ClusterError, match=words):
            partitions.between_groups(view, groups)


def test_names_and_keys_cannot_steer_the_terminal():
    evil = "a\u202e\x1b[2J\n\x9b b=c"
    viewer = Viewer()
    members = listed(1, name=evil, client_urls=[evil])
    viewer.hears(1, name=evil, members=members)
    viewer.waits()
    viewer.hears(1, name=evil, members=members, **applied(6, 2, ("put", evil.encode())))
    view = viewer.waits()
    lines = [*render(view, 200, 20, colour=False), *status_text(view).split("\n"), status_line(view)]
    assert all(line.isprintable() for line in lines)
    assert sum(r"a\u202e\x1b[2J\n\x9b b=c" in line for line in lines) == 5
    assert len(status_line(view).split()) == 7


@pytest.mark.medium
def test_pulses_are_dropped_after_two_minutes_and_push_out_nothing(viewer):
    for _ in range(600):
        viewer.hears(2, election_timer={"remaining_ms": 900, "length_ms": 1200})
        viewer.waits(250)
    kinds = Counter(record["kind"] for record in viewer.model.history.all())
    assert (kinds["pulse"], kinds["membership"], viewer.model.history.since_ms) == (481, 1, 0)
    assert viewer.records("pulse", "n2")[-1]["timer"] == {"remainingMs": 900, "lengthMs": 1200}


def test_a_late_answer_ends_the_silence_before_it():
    viewer = Viewer()
    viewer.model.expect("n1", "http://n1:2379")
    viewer.model.process("n1", "running", 100, START_MS, START_MS)
    viewer.hears(1)
    viewer.waits(1000)
    viewer.loses(1)
    viewer.waits(50)
    viewer.hears(1, uptime_us=200_000)
    by_time = sorted(viewer.records("answer", "n1"), key=lambda record: record["time"])
    assert [bool(record["answer"]) for record in by_time] == [True, False, True]


def test_a_report_that_was_overtaken_changes_nothing(viewer):
    viewer.hears(2, term=3, leader=2)
    viewer.hears(2, uptime_us=100_000)
    assert viewer.waits().leader.name == "n2"


@pytest.mark.medium
def test_once_late_repeated_and_reordered_reports_stop_the_truth_is_shown():
    for seed in range(20):
        run = Disturbed(seed)
        view, truth = run.model.view(), run.truth()
        assert truth == {
            member.name: [
                member.is_alive,
                member.role,
                member.answer.term,
                member.leader,
                member.answer.applied_index,
            ]
            for member in view.members
        }, f"seed {seed}"
        # The web UI takes the latest time for the present.
        by_time = sorted(run.model.history.all(), key=lambda record: record["time"])
        last = {(record["kind"], record.get("member")): record for record in by_time}
        assert [member["name"] for member in last["membership", None]["members"]] == list(truth), (
            f"seed {seed}"
        )
        for name, (_, role, term, leader, index) in truth.items():
            process, answer, raft, log = (last[kind, name] for kind in ("process", "answer", "raft", "log"))
            status = answer["answer"] or {}
            assert (
                (process["state"], answer["asked"] >= process["started"]),
                (status.get("term"), status.get("leader"), status.get("applied"), log["applied"]),
                (raft["role"], raft["term"], raft["leader"]),
            ) == (("running", True), (term, leader, index, index), (role, term, leader)), (
                f"seed {seed}, {name}"
            )
