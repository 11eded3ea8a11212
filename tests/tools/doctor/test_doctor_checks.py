"""The checks of `doctor` on given facts: their limits, and states that take a real cluster days to reach."""

import ast
import inspect
import re
import shlex
from functools import partial
from io import BytesIO
from pathlib import Path

import pytest

import miniraft.tools.doctor
from miniraft.cli.command_lines import LONG_TIMEOUT, note_on_variables
from miniraft.cli.console import Console
from miniraft.cli.options import gather
from miniraft.cli.splits import Standpoint, sides_of
from miniraft.client import messages as pb
from miniraft.client import rpcs
from miniraft.client.inspection import Certificate
from miniraft.client.transport.diagnosis import Cause
from miniraft.common.absence import Presence
from miniraft.common.deployment import Deployment
from miniraft.common.judgement import Judgement
from miniraft.common.loss import Probed
from miniraft.tools.doctor import Command
from miniraft.tools.doctor.checks import judge
from miniraft.tools.doctor.command import _lines, line_of
from miniraft.tools.doctor.facts import Facts, Failure, Hash, LeaseSample, Seen
from miniraft.tools.doctor.metrics import Metrics, Timings
from tests.support.etcdctl import run_ours
from tests.support.free_ports import free_port
from tests.support.sources import IO_MODULES, read
from tests.tools.doctor import incidents, test_doctor
from tests.tools.doctor.healthy_facts import DAY, HOUR, NOW, cluster, look, member

SYNCS = "etcd_disk_wal_fsync_duration_seconds"
ROUND_TRIPS = "etcd_network_peer_round_trip_time_seconds"
ELECTIONS = "etcd_server_leader_changes_seen_total"
MINIRAFT = 'miniraft_version{version="1"} 1\n'
HEALING = f"{MINIRAFT}miniraft_self_heal 1\n"


def found(facts):
    """Returns whether each finding needs action."""
    return {finding.name: finding.needs_action for finding in judge(facts).findings}


def syncs(quick, slow=0, stalled=0, *, tardy=0):
    """`tardy` ones take 20 ms, `slow` ones 100 ms, `stalled` ones 600 ms."""
    counts = {0.016: quick, 0.064: quick + tardy, 0.512: quick + tardy + slow}
    buckets = "".join(f'{SYNCS}_bucket{{le="{bound}"}} {count}\n' for bound, count in counts.items())
    return f"{buckets}{SYNCS}_count {quick + tardy + slow + stalled}\n"


@pytest.mark.parametrize(
    ("before", "now", "expected"),
    [
        (syncs(10**6), syncs(10**6 + 1, 5), {"slow-disk": True}),  # a month of quick ones does not hide it
        (syncs(10**6), syncs(10**6 + 14, 7), {"slow-disk": True}),  # every third
        (syncs(10**6), syncs(10**6, 0, 2), {}),  # a hiccup
        (syncs(100, 5000), syncs(100, 5000), {"slow-disk": True}),  # idle, and slow whenever it was used
        (syncs(100, 5000), syncs(105, 5000), {"slow-disk": False}),  # fixed
        (syncs(8000, 0, 2000), syncs(8005, 0, 2000), {"slow-disk": True}),  # five quick ones prove nothing
        (syncs(8000, 0, 2000), syncs(8500, 0, 2000), {"disk-stalls": True}),  # nor does a quiet moment
        (syncs(1000, 0, 20), syncs(1010, 0, 20), {"disk-stalls": True}),
        (syncs(10**6, 0, 20), syncs(10**6, 0, 20), {}),  # one bad minute
        (syncs(9000, tardy=1000), syncs(9000, tardy=1000), {"slow-disk": False}),
        (syncs(10**6, tardy=1000), syncs(10**6, tardy=1000), {}),
        (syncs(10**6), syncs(5, 1), {}),  # restarted in between
    ],
)
def test_a_disk_is_judged_by_etcds_limits(before, now, expected):
    assert found(cluster(member(2, before, now))) == expected


@pytest.mark.parametrize(("program", "expected"), [("", {"slow-disk": True}), (MINIRAFT, {})])
def test_slow_commits_delay_only_the_writes_of_etcd(program, expected):
    def commits(quick, slow):
        name = "etcd_disk_backend_commit_duration_seconds"
        return f'{program}{name}_bucket{{le="0.256"}} {quick}\n{name}_count {quick + slow}\n'

    assert found(cluster(member(1, commits(0, 0), commits(5, 5)), count=1)) == expected


def waits(quick, slow=0, refused=0):
    name = "miniraft_admission_wait_seconds"
    histogram = f'{name}_bucket{{le="1.024"}} {quick}\n{name}_count {quick + slow}\n'
    return f"{histogram}miniraft_admission_refused_total {refused}\n"


@pytest.mark.parametrize(
    ("before", "now", "expected"),
    [
        (waits(10**6), waits(10**6 + 100, 100), {"overloaded": True}),
        (waits(0, 0, 7), waits(0, 0, 8), {"overloaded": True}),
        (waits(0), waits(10**6, 4), {}),  # busy, but it keeps up
        (waits(0, 10**6, 7), waits(0, 10**6, 7), {}),  # it is over
        (waits(0, 10**6, 7), waits(0), {}),  # restarted in between
    ],
)
def test_an_overload_counts_only_while_it_lasts(before, now, expected):
    assert found(cluster(member(2, before, now))) == expected


def test_the_timings_of_a_start_are_no_rule():
    assert found(cluster(member(2, now=syncs(2, 4), uptime_seconds=5))) == {}


@pytest.mark.parametrize(
    ("seen", "uptime_seconds", "expected"),
    [
        ((6, 5, 4, 3, 2), 600, {}),  # the worst rolling restart
        ((50, 1, 1, 1, 1), 600, {}),  # one member was often cut off
        ((100,) * 5, 300 * DAY, {}),
        ((100,) * 5, DAY, {"frequent-elections": False}),
        ((100,) * 5, HOUR, {"frequent-elections": True}),
    ],
)
def test_elections_are_counted_for_their_time(seen, uptime_seconds, expected):
    members = [
        member(n, now=f"{ELECTIONS} {count}", uptime_seconds=uptime_seconds)
        for n, count in enumerate(seen, 1)
    ]
    assert found(cluster(*members, count=5)) == expected


def test_elections_during_the_examination():
    troubled = member(1, f"{ELECTIONS} 3", f"{ELECTIONS} 5")
    assert found(cluster(troubled, sample_seconds=3)) == {"frequent-elections": True}
    assert found(cluster(troubled, sample_seconds=HOUR)) == {}
    assert found(cluster(member(1, f"{ELECTIONS} 3", f"{ELECTIONS} 4"))) == {}


@pytest.mark.parametrize(
    ("keys", "compacted", "ago_seconds", "in_use_bytes", "expected"),
    [
        (10, -1, None, 0, {"compaction-off": False}),
        (10, -1, None, 1 << 30, {"compaction-off": True}),
        (45_000, -1, None, 0, {}),  # written once each
        (10, 5, HOUR, 0, {}),
        (10, 5, 3 * DAY, 0, {"compaction-off": False}),  # once, by hand
    ],
)
def test_compaction(keys, compacted, ago_seconds, in_use_bytes, expected):
    values = {"keys_total": keys, "compact_revision": compacted}
    values["db_compaction_last"] = NOW - ago_seconds if ago_seconds else 0
    text = "".join(f"etcd_debugging_mvcc_{name} {value}\n" for name, value in values.items())
    only = member(1, now=text, revision=50_000, dbSize=in_use_bytes, dbSizeInUse=in_use_bytes)
    assert found(cluster(only, count=1)) == expected


def test_a_member_with_a_leader_lags_only_behind_what_was_committed_before():
    leader = member(1)
    leader.last = look(1, raftIndex=9000, raftAppliedIndex=9000)
    assert found(cluster(leader)) == {}
    assert found(cluster(leader, member(2, raftAppliedIndex=49))) == {"lagging": True}


def test_a_member_is_down_only_if_its_peers_miss_it_or_it_hangs():
    def without_n3(summary, is_connected, **kind):
        facts = cluster(member(1, now=f'etcd_network_active_peers{{Local="1",Remote="3"}} {is_connected}'))
        facts.answering.pop()
        facts.failures.append(Failure("http://n3:2379", Cause(summary, "Look.", **kind), Metrics(), 3))
        return facts

    down = {"unreachable": True, "no-spare": False}
    assert found(without_n3("connection refused", 0)) == down
    assert found(without_n3("it accepts connections but does not answer", 1, is_silent=True)) == down
    assert found(without_n3("connection refused", 1)) == {}
    assert judge(without_n3("connection refused", 1)).unchecked[0].what == "Member n3"


def test_a_lost_quorum_is_the_headline_and_each_dead_member_is_one_problem():
    facts = cluster(member(1, leader=0), member(2, leader=0), count=5)
    del facts.answering[2:]
    refused = Cause("connection refused", "Start it.", advises_start=True)
    facts.failures += [Failure(f"http://127.0.0.1:2379{number}", refused, Metrics()) for number in (3, 4, 5)]
    report = judge(facts)
    assert report.summary.endswith("2 of 5 members are reachable from here; 3 are needed.")
    assert [finding.name for finding in report.findings] == [*["unreachable"] * 3, "no-leader"]
    assert report.findings[0].sentence == "Member n3 does not answer."


def linked(down=(), unanswered=(), uptimes=()):
    """`down` and `unanswered` have 31 if n3 reports so about n1. The first members have `uptimes`."""

    def metrics(own):
        return "".join(
            f'etcd_network_active_peers{{Local="{own}",Remote="{peer}"}} {int(10 * own + peer not in down)}\n'
            f'{ROUND_TRIPS}_count{{To="{peer}"}} 4\n'
            f'{ROUND_TRIPS}_sum{{To="{peer}"}} {0 if 10 * own + peer in unanswered else 0.01}\n'
            for peer in {1, 2, 3} - {own}
        )

    seconds = dict(enumerate(uptimes, 1))
    return cluster(*(member(n, now=metrics(n), uptime_seconds=seconds.get(n, DAY)) for n in (1, 2, 3)))


@pytest.mark.parametrize(
    ("facts", "named"),
    [
        (linked(), None),
        # As etcd 3.4 and 3.5 report them. The healthy follower, too, says that it has no connection.
        (linked([31, 32, 23]), "between n3 and its peers n1 and n2 fail"),
        (linked([31, 32, 23], [31, 32], [DAY, DAY, 9]), "between n3 and its peers n1 and n2 fail"),
        (linked([], [31, 32], [DAY, DAY, 40]), "between n3 and its peers n1 and n2 fail"),  # calls hang
        (linked([31]), "between n1 and n3 fail"),
        (linked([23], uptimes=[DAY, DAY, 9]), "between n2 and n3 fail"),  # either may be at fault
        (linked([31, 32, 23], uptimes=[DAY, 2]), "between n1 and n3 fail"),  # one witness accuses nobody
        (linked([13, 23, 32]), "The other members cannot connect to n3"),
        (linked([13, 23, 31, 32], [31, 32], [DAY, DAY, 2]), None),  # it has just started
        (linked([], [13, 23], [DAY, DAY, 20]), None),  # the others have waited for it
    ],
)
def test_a_link_that_fails_in_one_direction(facts, named):
    assert [named in finding.sentence for finding in judge(facts).findings] == [True] * bool(named)


@pytest.mark.parametrize("faults", [[13, 23, 32], [31]])
def test_under_compose_a_failing_link_leads_to_healing_the_partition(faults, monkeypatch):
    """For some seconds after a partition, a member that is cut off still names its leader."""
    facts = linked(faults)
    monkeypatch.setattr(Facts, "deployment", Deployment.COMPOSE)
    (finding,) = judge(facts).findings
    assert re.findall("`(.*?)`", finding.advice) == ["docker compose exec view miniraft view heal"]


@pytest.mark.parametrize("metrics", [MINIRAFT, ""], ids=["miniraft", "etcd"])
def test_leaderless_members_of_miniraft_may_be_partitioned_in_the_view(metrics):
    (finding,) = judge(cluster(*(member(n, now=metrics, leader=0) for n in (1, 2, 3)))).findings
    assert ("miniraft view heal" in finding.advice) == bool(metrics)


def test_a_shell_refuses_the_placeholder_for_a_moved_peers_url():
    (finding,) = judge(linked([31])).findings
    assert "member update ID --peer-urls=<URL>`" in finding.advice


def test_a_link_that_has_come_back_is_in_order():
    facts = linked([31, 32])
    facts.answering[2].last = linked().answering[2].last
    assert found(facts) == {}


@pytest.mark.parametrize("leader", [0, 1, 2])
@pytest.mark.parametrize("survivor", [1, 2])
def test_the_only_survivor_is_never_to_be_removed(survivor, leader):
    facts = cluster(member(survivor, leader=leader), count=2)
    facts.answering = [facts.find(survivor)]
    (even,) = (finding for finding in judge(facts).findings if finding.name == "even-count")
    assert ("remove" in even.advice, even.commands) == (False, ())


@pytest.mark.parametrize(("indexes", "chosen"), [((60, 50), "n1"), ((50, 60), "n2")])
def test_of_two_survivors_of_etcd_the_one_that_has_committed_more_is_forced(indexes, chosen):
    survivors = [member(n, leader=0, raftIndex=index) for n, index in enumerate(indexes, 1)]
    facts = cluster(*survivors, count=5, lost="n3,n4,n5")
    del facts.answering[2:]
    assert re.search(f"from {chosen}, .* once with --force-new-cluster", judge(facts).findings[-1].advice)


@pytest.mark.parametrize("indexes", [(60, 50), (50, 50)])
@pytest.mark.parametrize("container", [None, Deployment.COMPOSE, Deployment.STATEFULSET])
def test_two_survivors_of_miniraft_are_not_compared_by_their_commit_index(container, indexes):
    survivors = [member(n, now=HEALING, leader=0, raftIndex=index) for n, index in enumerate(indexes, 1)]
    facts = cluster(*survivors, count=5, lost="n3,n4,n5", container=container)
    del facts.answering[2:]
    advice = judge(facts).findings[-1].advice
    assert advice.startswith("n1 and n2 have survived, and only their files show")
    assert "force-new-cluster" not in advice


def test_forcing_has_numbered_steps_that_name_the_lost_members():
    facts = cluster(member(1, leader=0), lost="n2,n3")
    del facts.answering[1:]
    text = "\n".join(_lines(judge(facts), []))
    assert re.findall(r"^  (\d+)\. [A-Z]", text, re.MULTILINE) == [str(number) for number in range(1, 13)]
    assert text.index("#with-patroni") < text.index("--force-new-cluster") < text.index("users, passwords")
    assert re.findall("member add (.*)", text) == [
        f"n{n} --learner --peer-urls=http://n{n}:2380" for n in (2, 3)
    ]


def test_a_removed_members_data_is_kept_until_the_keys_are_checked():
    facts = cluster(member(1), count=1)
    facts.failures.append(Failure("http://n2:2379", Cause("refused", "", advises_start=True), Metrics()))
    (advice,) = (finding.advice for finding in judge(facts).findings if finding.name == "bad-endpoint")
    in_order = (
        "may have writes that the cluster lacks. Keep that directory until you have checked"
        ".*no member still has that flag.*member add.*must be empty"
    )
    assert re.search(in_order, advice)


def with_restarted_survivor(**more):
    """Of five members, n1 answers, and n2 only accepts connections at its client URL."""
    facts = cluster(member(1, now=HEALING, leader=0), count=5, **more)
    del facts.answering[1:]
    facts.failures.append(Failure("https://n2:2379", Cause("silent", "", is_silent=True), Metrics(), 2))
    return judge(facts)


@pytest.mark.parametrize("lost", ["", "n3,n4,n5", "n2,n3,n4,n5"])
@pytest.mark.parametrize("container", [None, Deployment.COMPOSE, Deployment.STATEFULSET])
def test_a_survivor_that_waits_is_neither_started_nor_given_up(container, lost):
    report = with_restarted_survivor(container=container, lost=lost, peer_answers={2: "a server answers"})
    assert report.summary.endswith(
        "2 of 5 members are reachable from here; 3 are needed. n2 runs, but waits."
    )
    advice = " ".join(finding.advice for finding in report.findings)
    assert not re.search("--lost|force|(start|bring back|recreate|stop) n2", advice, re.IGNORECASE)
    assert report.findings[-1].advice.endswith("quorum-loss.")


def test_a_survivor_whose_peer_url_is_out_of_reach_is_not_offered_as_lost():
    assert "--lost" not in str(with_restarted_survivor())


@pytest.mark.parametrize(
    ("url", "starts"), [("https://n4:2380", ["--scale=n4=1 n4"]), ("http://n4:2380", [])]
)
def test_under_compose_an_added_member_is_started_by_its_peer_url(url, starts):
    facts = cluster(*(member(n, now=HEALING) for n in (1, 2, 3)), container=Deployment.COMPOSE)
    facts.members.append(pb.Member(ID=4, peerURLs=[url]))
    assert re.findall("`docker compose up .* --no-recreate (.*?)`", judge(facts).findings[0].advice) == starts


def test_a_learner_is_not_the_one_to_go_on_alone():
    facts = cluster(member(1, leader=0), member(3, leader=0, isLearner=True, raftIndex=60))
    facts.members[2].isLearner = True
    del facts.answering[1]
    assert "--force-new-cluster" not in str(judge(facts))
    assert "--lost=n2" in judge(facts).findings[1].advice
    facts.lost = "n2"
    assert re.search("from n1, .* once with --force-new-cluster", judge(facts).findings[1].advice)


@pytest.mark.parametrize("lost", ["", "3"])
@pytest.mark.parametrize("answering_count", [1, 3])
def test_serving_members_without_names_are_left_alone(answering_count, lost):
    facts = linked()
    facts.lost = lost
    del facts.answering[answering_count:]
    for listed in facts.members[1:]:
        listed.name = ""
    assert found(facts) == {}
    assert ("refused: 3 is running" in str(judge(facts).unchecked)) == bool(lost)


@pytest.mark.parametrize(
    ("lost", "answering_count", "leader", "said"),
    [
        ("n1", 4, 1, "n1 is running: it answers"),
        ("n6", 4, 1, "The members are n1, n2"),
        ("n5", 2, 1, "these do not serve: n3, n4"),
        ("n3,n4,n5", 2, 1, "still has a leader"),
        ("n3,n4,n5", 1, 0, "no status from n2"),
        ("n2", 1, 0, "n2 is running: at its peer URL"),
        ("n4,n5", 1, 0, "First bring back n3, or add"),
    ],
)
def test_a_declared_loss_is_checked(lost, answering_count, leader, said):
    facts = cluster(member(1, leader=leader), count=5, lost=lost, peer_answers={2: "at its peer URL"})
    del facts.answering[answering_count:]
    report = str(judge(facts))
    assert said in report
    assert not re.search("member remove|--force-new-cluster", report)


def test_a_member_whose_client_port_is_open_is_not_accepted_as_lost():
    report = str(with_restarted_survivor(lost="n2,n3,n4,n5"))
    assert "n2 may be running: https://n2:2379 accepts connections, but does not answer" in report
    assert "force-new-cluster" not in report


@pytest.mark.parametrize("name", ["n3", ""])
@pytest.mark.parametrize("presence", Presence)
def test_lost_needs_the_same_evidence_as_a_forced_start(presence, name):
    facts = cluster(lost="3", probed={3: Probed(presence, "seen")})
    del facts.answering[2]
    facts.members[2].name = name
    accepted = {Presence.GONE, Presence.UNREACHABLE}
    if not name:  # it has never joined, perhaps because its URL is wrong
        accepted |= {Presence.UNKNOWN, Presence.REFUSING}
    assert ("member remove" in str(judge(facts))) == (presence in accepted)


@pytest.mark.parametrize("has_lookup_failed", [False, True])
def test_lost_says_that_a_failed_lookup_proves_nothing(has_lookup_failed):
    facts = cluster(lost="3", probed={3: Probed(Presence.UNREACHABLE, "seen", has_lookup_failed)})
    del facts.answering[2]
    report = str(judge(facts))
    assert "member remove" in report
    assert ("--lost takes your word for n3" in report) == has_lookup_failed


@pytest.mark.parametrize("applied_index", [40, 50])
def test_the_evidence_for_a_partition_shows_what_is_wrong(applied_index):
    findings = judge(cluster(member(3, leader=0, raftAppliedIndex=applied_index))).findings
    (evidence,) = (finding.evidence for finding in findings if finding.name == "lagging")
    assert evidence[0] == "it knows no leader"
    assert ("committed entry 50" in str(evidence)) == (applied_index < 50)


def test_a_cluster_is_not_called_healthy_unless_its_members_were_seen():
    assert judge(cluster()).is_healthy is Judgement.YES
    unlisted, fallen_silent = cluster(), cluster()
    unlisted.members = []
    fallen_silent.answering[2].last = fallen_silent.answering[2].first
    for report in map(judge, (unlisted, fallen_silent)):
        assert report.is_healthy is Judgement.CANNOT_TELL
        assert "Nothing needs action" not in "".join(_lines(report, []))


@pytest.mark.parametrize(
    ("last", "verdict"),
    [
        (Hash(100, 0, 1), Judgement.YES),
        (None, Judgement.CANNOT_TELL),
        (Hash(100, 7, 2), Judgement.CANNOT_TELL),
    ],
)
def test_a_comparison_that_was_asked_for_must_cover_all_voters(last, verdict):
    facts = cluster(must_compare_data=True)
    for hashed, found_hash in zip(facts.answering, (Hash(100, 0, 1), Hash(100, 0, 1), last), strict=True):
        hashed.hash = found_hash
    assert judge(facts).is_healthy is verdict


@pytest.mark.parametrize("container", [None, Deployment.COMPOSE, Deployment.STATEFULSET])
@pytest.mark.parametrize("errors", [[], ["alarm:CORRUPT "], ["memberID:3 alarm:CORRUPT "]])
@pytest.mark.parametrize(
    ("values", "agreeing"),
    [
        ((1, 1, 1), []),
        ((1, 1, 2), ["n1 and n2", "n3"]),
        ((1, 2, 1), ["n1 and n3", "n2"]),
        ((1, 2, 3), ["n1", "n2", "n3"]),
        ((1, 2, None), ["n1", "n2"]),
        ((1, 1, 1, 1, 2), ["n1, n2, n3 and n4", "n5"]),
    ],
)
def test_doctor_shows_who_agrees_and_never_whose_data_to_give_up(values, agreeing, errors, container):
    members = [member(number, now=HEALING, errors=errors) for number in range(1, len(values) + 1)]
    facts = cluster(*members, count=len(values), container=container)
    for hashed, value in zip(facts.answering, values, strict=True):
        hashed.hash = value and Hash(100, 0, value)
    findings = judge(facts).findings
    evidence = [line for finding in findings if finding.name == "hashes-differ" for line in finding.evidence]
    assert [line.partition(":")[0] for line in evidence] == agreeing
    assert len(findings) == bool(agreeing) + bool(errors)
    for finding in findings if agreeing else ():
        assert "monitoring.md#if-no-majority-agrees" in finding.advice
        assert (finding.commands, re.findall(r"\bn\d", finding.advice)) == ((), [])


@pytest.mark.parametrize("revision", [99, 100])
def test_equal_hashes_do_not_clear_the_alarm_of_a_member_that_has_missed_a_write(revision):
    facts = cluster(member(3, revision=revision, errors=["memberID:3 alarm:CORRUPT "]))
    for hashed in facts.answering:
        hashed.hash = Hash(revision, 0, 1)
    assert ("alarm disarm" in str(judge(facts))) == (revision == 100)


@pytest.mark.parametrize(("last", "may_disarm"), [(None, True), (1, True), (2, False)])
def test_the_alarm_of_a_removed_member_stays_while_the_others_differ(last, may_disarm):
    facts = cluster(member(3, errors=["memberID:9 alarm:CORRUPT "]))
    for hashed, value in zip(facts.answering, (1, 1, last), strict=True):
        hashed.hash = value and Hash(100, 0, value)
    assert ("alarm disarm" in str(judge(facts))) == may_disarm


@pytest.mark.parametrize("line", ["member remove 3", "snapshot restore a.db", "rm -r data"])
def test_no_check_can_print_a_destructive_command_by_itself(monkeypatch, line):
    monkeypatch.setattr(
        "miniraft.tools.doctor.checks.members.url_update", lambda f, _: f.quoted(*line.split())
    )
    facts = cluster()
    facts.members.append(pb.Member(ID=4))
    with pytest.raises(AssertionError, match="needs a declared loss"):
        judge(facts)


@pytest.mark.parametrize(
    ("metrics", "container", "said"),
    [
        (HEALING, Deployment.STATEFULSET, "helm-repairs.md#replace-a-lost-node"),
        (HEALING, Deployment.COMPOSE, "docker compose stop n3"),
        (HEALING, None, "Start it with an empty data directory"),
        (MINIRAFT, Deployment.STATEFULSET, "on a dead node"),  # the metrics do not say whether it heals
        (MINIRAFT, None, "member add"),
        (f"{MINIRAFT}miniraft_self_heal 0", Deployment.STATEFULSET, "member add"),  # another cluster
        ("", Deployment.COMPOSE, "member add"),  # etcd
    ],
)
def test_a_replacement_is_worded_for_the_members_deployment(metrics, container, said):
    facts = cluster(member(1, now=metrics), member(2, now=metrics), lost="n3", container=container)
    del facts.answering[2]
    report = str(judge(facts))
    assert said in report
    assert ("member add" in report) == (said == "member add")


def troubled_clusters(container):
    """Yields facts that together have most findings whose advice depends on the deployment."""

    def healing(count, answering_count, lost="", metrics="", **status):
        members = [member(n, now=HEALING + metrics, **status) for n in range(1, count + 1)]
        facts = cluster(*members, count=count, lost=lost, container=container)
        del facts.answering[answering_count:]
        return facts

    yield healing(3, 2)
    yield healing(3, 2, "n3")
    yield healing(3, 1, leader=0)
    yield healing(3, 1, "n2,n3", leader=0)
    yield healing(1, 1, metrics=f"process_open_fds 9\nprocess_max_fds 10\n{syncs(0, 50)}")
    for lost in ("", "4"):
        joining = healing(3, 3, lost)
        joining.members.append(pb.Member(ID=4, isLearner=True))
        yield joining
    removed = healing(2, 2)
    removed.failures.append(Failure("http://n3:2379", Cause("refused", "", advises_start=True), Metrics()))
    yield removed


@pytest.mark.parametrize("container", [Deployment.COMPOSE, Deployment.STATEFULSET])
def test_a_containers_user_gets_no_steps_for_a_process(container):
    for facts in troubled_clusters(container):
        report = judge(facts)
        assert report.findings
        by_hand = "systemctl|systemd|--force-new-cluster|member add|--initial-cluster|--data-dir"
        assert re.findall(by_hand, str(report)) == []
        assert not re.search("kubectl (?!--namespace)|kubectl [^`]*delete", str(report))


@pytest.mark.parametrize("container", [None, Deployment.COMPOSE, Deployment.STATEFULSET])
def test_each_command_has_a_line_of_its_own(container, monkeypatch):
    monkeypatch.setenv("COLUMNS", "30")
    for report in map(judge, troubled_clusters(container)):
        lines = list(_lines(report, []))
        assert "`" not in "".join(lines)
        for finding in report.findings:
            for command in (*re.findall("`(.*?)`", finding.advice), *finding.commands):
                assert f"    {command}" in lines


def test_backticks_in_a_name_make_no_command():
    facts = cluster()
    facts.members[2].name = "`reboot`"
    del facts.answering[2]
    assert "    reboot" not in list(_lines(judge(facts), []))


@pytest.mark.parametrize(("peer_answer", "is_paused"), [("a server answers", False), ("", True)])
def test_a_member_with_an_open_port_is_not_to_be_started(peer_answer, is_paused):
    members = [member(n, now=HEALING, leader=0) for n in (1, 2)]
    facts = cluster(*members, count=2, container=Deployment.COMPOSE, peer_answers={2: peer_answer})
    del facts.answering[1]
    facts.failures.append(Failure("https://n2:2379", Cause("silent", "", is_silent=True), Metrics(), 2))
    report = str(judge(facts))
    assert "docker compose logs --tail 20 n2" in report
    assert ("unpause n2" in report) == is_paused
    assert ("view heal" in report) != is_paused, "a majority that runs may be partitioned"
    assert "Start" not in report
    assert "start it" not in report


@pytest.mark.parametrize("container", [Deployment.COMPOSE, Deployment.STATEFULSET])
def test_a_container_that_refuses_a_certificate_gets_the_advice_for_that(container):
    facts = cluster(*(member(n, now=HEALING) for n in (1, 2, 3)), container=container)
    del facts.answering[2]
    refused = Cause("expired", "Renew the certificate.", is_permanent=True)
    facts.failures.append(Failure("https://n3:2379", refused, Metrics(), 3))
    advice = {finding.name: finding.advice for finding in judge(facts).findings}
    assert advice["unreachable"] == refused.advice


def test_an_upgrade_names_its_prerequisites():
    assert "needs 3.5.32" in judge(cluster(member(2, version="3.5.16"))).findings[0].advice


def test_a_command_within_the_advice_has_the_users_flags_and_endpoints():
    errors = ["memberID:2 alarm:NOSPACE ", "memberID:2 alarm:CORRUPT "]
    facts = cluster(member(1, errors=errors, dbSize=2 << 30), count=2)
    advice = " ".join(
        finding.advice for finding in judge(facts, lambda command: f"{command} --user=ann").findings
    )
    quoted = re.findall("`(.*?)`", advice)
    assert len(quoted) == 3
    assert all(
        "--endpoints=http://n2:2379,http://n1:2379" in command and "--user=ann" in command
        for command in quoted
    )


def test_hashes_are_compared_only_where_they_must_be_equal():
    facts = cluster()
    for answered, own in zip(facts.answering, (Hash(9, 1, 7), Hash(9, 1, 7), Hash(9, 5, 8)), strict=True):
        answered.hash = own
    assert found(facts) == {}
    assert judge(facts).unchecked
    facts.answering[1].hash = Hash(9, 1, 6)
    (finding,) = judge(facts).findings
    assert finding.evidence == ("n1: hash 7 at revision 9", "n2: hash 6 at revision 9")


def test_a_member_that_has_missed_a_write_is_found_without_hashes():
    (finding,) = judge(cluster(member(3, revision=99))).findings
    assert finding.evidence == ("n1 and n2: revision 100 at entry 50", "n3: revision 99 at entry 50")
    applying = [member(number, revision=100 + number, raftIndex=51) for number in (1, 2, 3)]
    assert "hashes-differ" not in found(cluster(*applying))


def test_a_full_database_does_not_disarm_the_alarm_of_a_damaged_member():
    errors = ["memberID:2 alarm:NOSPACE ", "memberID:3 alarm:CORRUPT "]
    report = judge(cluster(member(1, errors=errors)))
    assert [finding.name for finding in report.findings] == ["alarm-nospace", "alarm-corrupt"]
    assert "disarm" not in str([finding.commands for finding in report.findings])


def test_an_alarm_that_has_outlived_its_cause_costs_no_history():
    def commands(size_bytes):
        (finding,) = judge(
            cluster(member(1, errors=["memberID:2 alarm:NOSPACE "], dbSize=size_bytes))
        ).findings
        return [line.split()[2] for line in finding.commands]

    assert (commands(20_000), commands(2 << 30)) == (["alarm"], ["compaction", "defrag", "alarm"])


def standpoint(number, leader, listed, url=None):
    members = [pb.Member(ID=n, clientURLs=[url or f"http://n{n}"]) for n in listed]
    return Standpoint(url or f"http://n{number}", look(number, leader=leader).status, members)


@pytest.mark.parametrize(
    ("one", "other", "count"),
    [
        (standpoint(1, 1, [1]), standpoint(2, 3, [1, 2, 3]), 2),  # --force-new-cluster
        (standpoint(1, 1, [1]), standpoint(1, 1, [1], "http://twin"), 2),  # started with the same flags
        (standpoint(1, 1, [1]), standpoint(1, 1, [1])._replace(url="http://alias"), 1),
        (standpoint(1, 1, [1, 2, 3]), standpoint(2, 2, [1, 2, 3]), 1),  # has not heard of the election
        (standpoint(1, 3, [1, 2, 3]), standpoint(4, 2, [1, 2, 3, 4]), 1),  # nor of the new member
        (standpoint(1, 1, [1]), standpoint(2, 0, [1, 2, 3]), 1),
    ],
)
def test_a_split_needs_more_than_two_names_of_leaders(one, other, count):
    assert len(sides_of([one, other])) == len(sides_of([other, one])) == count


def test_every_findings_advice_is_followed_on_the_real_etcd():
    names = {
        call.args[0].value
        for path in Path(miniraft.tools.doctor.__file__).parent.glob("checks/*.py")
        for call in ast.walk(ast.parse(path.read_text()))
        if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "Finding"
        if isinstance(call.args[0], ast.Constant)
    }
    tests = [value for module in (test_doctor, incidents) for value in vars(module).values()]
    followed = {name for test in tests if inspect.isfunction(test) for name in getattr(test, "follows", ())}
    assert names == followed, "write a test with @follows that runs on etcd"
    page = (Path(__file__).parents[3] / "docs/operating/doctor.md").read_text()
    assert {name for name in names if f"`{name}`" not in page} == set()


def certificate(life_seconds, left_seconds, subject="CN=n1", issuer="CN=ca"):
    return Certificate(NOW + left_seconds - life_seconds, NOW + left_seconds, subject, issuer, "", bool)


def test_short_lived_certificates_and_unused_cas_are_in_order():
    server = Seen("server", "https://n1:2379", certificate(DAY, 10 * HOUR), "n1")
    old, unused = (
        Seen("authority", "ca.crt", certificate(DAY, -DAY, name)) for name in ("CN=ca", "CN=other")
    )
    renewed = Seen("authority", "ca.crt", certificate(900 * DAY, 800 * DAY, "CN=ca"))
    assert found(cluster(certificates=[server, renewed, old, unused])) == {}
    assert found(cluster(certificates=[server, old])) == {"certificate-expiry": True}
    assert "restart the members" in judge(cluster(certificates=[server, old])).findings[0].advice
    assert "with its old key" in judge(cluster(certificates=[server, old])).findings[0].advice
    ours = member(1, now='miniraft_version{version="1"} 1')
    assert "without a restart" in judge(cluster(ours, count=1, certificates=[server, old])).findings[0].advice


@pytest.mark.parametrize(
    ("days_left", "evidence"),
    [
        ({}, []),
        ({"peer-ca.crt": 1.5}, ["the file peer-ca.crt of n1 expires in 36 hours"]),
        ({"ca.crt": -3}, ["the file ca.crt of n1 expired 3 days ago"]),
        ({"server.crt": 2, "peer.crt": 2}, []),  # they have been renewed, and the metric does not show it yet
        ({"caller.crt": 1}, []),  # it is short-lived, and doctor has not seen it
        ({"ca.crt": 5}, []),  # it is short-lived, as --cacert shows
    ],
)
def test_a_members_cas_are_judged_by_its_metrics(days_left, evidence):
    roles = {"server.crt": "own", "peer.crt": "own", "caller.crt": "own", "ca.crt": "ca", "peer-ca.crt": "ca"}
    files = dict.fromkeys(roles, 300) | days_left
    metrics = "".join(
        f'miniraft_certificate_expiry_time_seconds{{file="{file}",role="{roles[file]}"}} {NOW + days * DAY}\n'
        for file, days in files.items()
    )

    def seen(role, days, name="n1"):
        return Seen(
            role, "place", Certificate(NOW - DAY, NOW + days * DAY, f"CN={role}", "CN=ca", "", bool), name
        )

    certificates = [seen("server", 300), seen("peer", 300), seen("authority", 5, name="")]
    report = judge(cluster(member(1, now=metrics), count=1, certificates=certificates))
    assert [line for finding in report.findings for line in finding.evidence] == evidence


def reads(count, slow, sent_bytes, snapshot_pieces=0):
    return (
        f'grpc_server_msg_sent_total{{grpc_method="Range"}} {count}\n'
        f'grpc_server_msg_sent_total{{grpc_method="Snapshot"}} {snapshot_pieces}\n'
        f"etcd_server_slow_apply_total {slow}\netcd_network_client_grpc_sent_bytes_total {sent_bytes}\n"
    )


@pytest.mark.parametrize(
    ("now", "expected"),
    [
        (reads(500, 5, 10**8), {"large-reads": True}),
        (reads(500, 5, 10**6), {}),  # a busy machine
        (reads(500, 0, 10**8), {}),  # pages
        (reads(500, 5, 10**8, snapshot_pieces=3000), {}),  # a backup
        ("etcd_debugging_mvcc_watcher_total 99999", {}),
        ("etcd_debugging_mvcc_watcher_total 100000", {"many-watches": False}),
        ("etcd_debugging_mvcc_watcher_total 3.2e+07", {"many-watches": True}),
    ],
)
def test_what_clients_do(now, expected):
    assert found(cluster(member(1, reads(0, 0, 0), now))) == expected


def test_a_lease_that_is_gone_is_not_overdue():
    assert found(cluster(leases=LeaseSample(1000, [-1, 0, 60]))) == {}
    assert found(cluster(leases=LeaseSample(1000, [-600, 0, 60]))) == {"lease-backlog": True}


def test_a_local_peer_url_matters_only_to_a_new_member_elsewhere():
    facts = cluster(count=1)
    facts.members[0].peerURLs[:] = ["http://localhost:2380"]
    assert found(facts) == {}
    facts.members.append(pb.Member(ID=2, peerURLs=["http://127.0.0.1:22380"], isLearner=True))
    assert found(facts) == {"never-started": True}
    facts.members[1].peerURLs[:] = ["http://n2:2380"]
    assert found(facts) == {"peer-url": True, "never-started": True}


def test_a_peer_url_with_the_client_port_is_pointed_out():
    facts = cluster()
    facts.members[0].clientURLs.append("http://n1:2379")
    facts.members.append(pb.Member(ID=4, peerURLs=["http://n4:2379"]))
    assert "serve clients, not peers" in judge(facts).findings[0].evidence[-1]


def test_a_defragmentation_comes_with_its_need_for_disk_space():
    facts = cluster(member(1, errors=["memberID:2 alarm:NOSPACE "], dbSize=2 << 30))
    assert "disk space for a copy" in judge(facts).findings[0].advice


def test_a_members_name_stays_text():
    facts = cluster()
    name = facts.members[2].name = "-n3; \x1b[2J $(reboot)"
    facts.answering.pop()
    facts.lost = "3"
    finding = judge(facts).findings[0]
    assert "\x1b" not in finding.sentence + finding.advice + "".join(finding.commands)
    facts.members[2].name = name = name.replace("\x1b", "")
    assert shlex.split(judge(facts).findings[0].commands[1])[-2:] == ["--", name]


def test_what_is_no_metric_is_passed_over():
    metrics = Metrics('<html>\netcd_a NaN\netcd_b x\n# etcd_c 1\netcd_d{a="1",b="2"} 1.5e+03 17\n')
    assert [metrics.value(f"etcd_{name}") for name in "abcd"] == [None, None, None, 1500]
    assert metrics.value("etcd_d", b="3") is None
    assert metrics.timings("etcd_d", 0.128) == Timings()


def test_checks_do_no_input_or_output():
    directory = Path(miniraft.tools.doctor.__file__).parent
    for path in set(directory.rglob("*.py")) - {
        directory / "command.py",
        directory / "gathering.py",
        directory / "__init__.py",
        directory / "logs/files.py",
    }:
        source = read(path)
        assert not {module.partition(".")[0] for module, *_ in source.imports} & IO_MODULES, path
        assert not source.io_calls, path


# The command ----------------------------------------------------------------------------------
@pytest.mark.parametrize("word", ["--sample=2h", "--sample=-1s", "--metrics-urls=ftp://a", "surplus"])
def test_bad_arguments(word):
    outcome = run_ours(f"--endpoints=127.0.0.1:{free_port()}", "doctor", word)
    assert (outcome.code, outcome.out) == (128, b"")


@pytest.mark.real_time
def test_nobody_answers():
    outcome = run_ours(f"--endpoints=127.0.0.1:{free_port()}", "doctor")
    assert outcome.code == 1
    assert b"connection refused" in outcome.out
    assert b"Not checked:" in outcome.out


@pytest.mark.real_time
def test_commands_do_not_conflict_with_the_users_variables(etcd):
    etcd.client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE"))
    variables = {"ETCDCTL_ENDPOINTS": etcd.endpoint, "ETCDCTL_COMMAND_TIMEOUT": "1m"}
    text = run_ours("doctor", "--sample=0s", environment=variables).out.decode()
    assert f"    ETCDCTL_ENDPOINTS={etcd.url} etcdctl-py alarm disarm\n" in text


def test_commands_have_their_endpoints_and_what_the_shell_lacks():
    exported = {
        "ENDPOINTS": "https://a:2379",
        "CACERT": "/ca.crt",
        "USER": "ann:secret",
        "COMMAND_TIMEOUT": "1s",
    }
    console = Console(BytesIO(), BytesIO(), BytesIO(), {f"ETCDCTL_{k}": v for k, v in exported.items()})
    line = partial(line_of, console, gather({}, console))
    assert (
        line(Command(("doctor",), ("https://a:2379",))) == "ETCDCTL_ENDPOINTS=https://a:2379 miniraft doctor"
    )
    assert "the same ETCDCTL_* variables" in note_on_variables(console, gather({}, console))[0]
    assert line(Command(("defrag", LONG_TIMEOUT), ("https://b:2379",))) == (
        "ETCDCTL_ENDPOINTS=https://b:2379 ETCDCTL_COMMAND_TIMEOUT=30m etcdctl-py defrag"
    )
    assert line(Command(("doctor",), ("https://a:2379",)), is_whole=True) == (
        "ETCDCTL_ENDPOINTS=https://a:2379 ETCDCTL_CACERT=/ca.crt ETCDCTL_USER=ann miniraft doctor"
    )


def test_a_killed_container_is_to_be_started_although_only_its_name_is_missed():
    cause = Cause("the name 'n3' has no address", "Check the spelling.")
    facts = cluster(failures=[Failure("http://n3:2379", cause, Metrics(""), 3)])
    del facts.answering[2]
    (finding,) = (finding for finding in judge(facts).findings if finding.name == "unreachable")
    assert finding.advice.startswith("Start the member again")
    assert "Check the spelling." in finding.advice


def test_the_root_above_a_trusted_intermediate_ca_is_in_use():
    server = Seen("server", "https://n1:2379", certificate(900 * DAY, 800 * DAY), "n1")
    middle = Seen("authority", "ca.crt", certificate(900 * DAY, 800 * DAY, "CN=ca", "CN=root"))
    root = Seen("authority", "ca.crt", certificate(900 * DAY, DAY, "CN=root", "CN=root"))
    assert found(cluster(certificates=[server, middle, root])) == {"certificate-expiry": True}
