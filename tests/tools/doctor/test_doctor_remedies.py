"""Follows what `doctor` says about membership, identity and quorum, on miniraft with and without --self-heal.

Each row of `ROWS` causes a state, and does what the advice says. `told` checks the words before a step that
no printed command takes. Every row must end in a healthy cluster that has the key written at its start.
"""

import contextlib
import re
import shutil

import pytest

from miniraft.client import messages as pb
from miniraft.client import rpcs
from miniraft.common.deployment import FORCE_FILE
from tests.support.doctor import FaultyCluster, change_stored_value, follows, force_new_cluster_out_of_sight
from tests.support.free_ports import free_port
from tests.support.processes import MINIRAFT
from tests.support.waiting import until

pytestmark = pytest.mark.slow

ROWS = {}


def row(count, *findings, links=False):
    """Adds a row that begins with `count` members, and follows the advice of these findings."""
    return lambda steps: ROWS.setdefault(steps.__name__, (count, links, follows(*findings)(steps)))


def told(finding, words):
    assert words in finding["advice"]


def quoted(finding, words):
    """Returns the command in the advice that has these words."""
    (line,) = (line for line in re.findall("`(.*?)`", finding["advice"]) if words in line)
    return line


def urls(*members):
    return [member.url for member in members]


def declare(patient, line):
    """Runs a printed `doctor --lost`, and returns its report."""
    endpoints, lost = re.fullmatch(r"miniraft doctor --endpoints=(\S+) (--lost=\S+)", line).groups()
    return patient.examine(lost, at=endpoints.split(","), timeout_seconds=3)


def lose_data(*members):
    for member in members:
        member.kill()
        shutil.rmtree(member.data, ignore_errors=True)


def join_and_promote(patient, member, printed):
    patient.join(member, printed)
    report = until(lambda: patient.examine(timeout_seconds=1)["findings"].get("learner"), "a learner")
    patient.follow(report)


def replace(patient, heals, member, finding):
    """Follows a finding whose command shows how to replace a member."""
    lost = declare(patient, *finding["commands"])["findings"]["unreachable"]
    if heals:
        told(lost, "Start it with an empty data directory, and it joins by itself")
        assert not lost["commands"]
        lose_data(member)
        member.start()
    else:
        told(lost, "move its data directory and any --wal-dir away")
        join_and_promote(patient, member, patient.follow(lost))
    patient.wait_serving(member)


def force(patient, heals, finding, *others):
    """Follows the steps of `no-leader` that make a new cluster from n1, and adds `others` to it."""
    survivor = patient.members[0]
    told(finding, "force a new cluster from n1")
    told(finding, "Move the others' directories away")
    lose_data(*patient.members[1:])
    survivor.kill()
    if heals:
        told(finding, f"Create the file {FORCE_FILE} in the survivor's data directory, and start it")
        (survivor.data / FORCE_FILE).touch()
        survivor.start()
        told(finding, "Start each other member with an empty data directory")
        for member in others:
            member.start()
        patient.wait_serving(survivor, *others)
        return
    told(finding, "Start the survivor once with --force-new-cluster")
    survivor.flags.append("--force-new-cluster")
    patient.restart(survivor)
    survivor.flags.pop()
    patient.restart(survivor)
    for member in others:
        add = quoted(finding, f"member add {member.name} ")
        join_and_promote(patient, member, patient.run_line(add))


def add(patient, member, peer_url, *flags):
    """Adds a member at `peer_url`. Returns the settings for its start, corrected to its real URL."""
    words = f"member add {member.name} --peer-urls={peer_url} {' '.join(flags)}"
    printed = patient.run_line(f"etcdctl-py --endpoints={patient.members[0].url} {words}")
    return printed.replace(peer_url, member.peer_url)


def move(member):
    """Gives a member another peer URL, as on a new machine."""
    old, member.peer_url = member.peer_url, f"http://127.0.0.1:{member.spare_port}"
    member.flags = [flag.replace(old, member.peer_url) for flag in member.flags]
    member.flags += [f"--{flag}-peer-urls={member.peer_url}" for flag in ("listen", "initial-advertise")]


def unused_url():
    return f"http://127.0.0.1:{free_port()}"


@row(3, "unreachable", "no-spare")
def a_member_is_down(patient, _heals):
    down = patient.members[2]
    down.kill()
    told(patient.wait_for("unreachable", "no-spare")["unreachable"], "Start the member again, on its data")
    down.start()
    patient.wait_for()


@row(3, "unreachable")
def a_member_has_lost_its_data(patient, heals):
    lost = patient.members[0]  # under --self-heal, the one that may bootstrap
    lose_data(lost)
    replace(patient, heals, lost, patient.wait_for("unreachable", "no-spare")["unreachable"])
    patient.wait_for()


@row(3, "unreachable", "even-count")
def a_machine_is_gone_and_another_takes_its_place(patient, heals):
    patient.members.pop().kill()
    found = patient.wait_for("unreachable", "no-spare")["unreachable"]
    lost = declare(patient, *found["commands"])["lost"]
    patient.run_line(quoted(lost, "member remove") if heals else lost["commands"][0])
    line = quoted(patient.wait_for("even-count")["even-count"], "member add")
    new = patient.new_member("n4")
    join_and_promote(patient, new, patient.run_line(line.replace("NAME", "n4").replace("URL", new.peer_url)))
    patient.wait_for()


@row(3, "unreachable")
def a_member_has_formed_a_cluster_of_its_own(patient, heals):
    *others, stray = patient.members
    lose_data(stray)
    stray.flags += [f"--initial-cluster=n3={stray.peer_url}", "--self-heal=false"]
    stray.flags.append(f"--listen-peer-urls=http://127.0.0.1:{stray.spare_port}")
    patient.restart(stray)
    del stray.flags[-3:]
    found = patient.wait_for("unreachable", "no-spare", at=urls(*others))["unreachable"]
    told(found, "has formed a cluster of its own. Stop it")
    stray.kill()
    replace(patient, heals, stray, found)
    patient.wait_for()


@row(5, "unreachable")
def the_data_of_two_of_five_is_lost(patient, heals):
    *staying, first, second = patient.members
    lose_data(first, second)
    patient.wait_for("unreachable", "no-spare")
    lost = patient.examine("--lost=n4", timeout_seconds=3)["lost"]
    if heals:
        told(lost, "Start it with an empty data directory, and it joins by itself")
        first.start()
        second.start()
    else:
        told(lost, "Adding it is refused until n5 can vote, or is removed too")
        patient.follow(lost)
        printed = patient.follow(patient.examine("--lost=n5", at=urls(*staying), timeout_seconds=3)["lost"])
        join_and_promote(patient, second, printed)
        join_and_promote(patient, first, patient.run_line(quoted(lost, "member add")))
    patient.wait_for()


@row(3, "no-leader")
def a_majority_is_down(patient, _heals):
    for member in patient.members[1:]:
        member.kill()
    told(patient.wait_for("no-leader", "unreachable")["no-leader"], "Start n2 and n3.")
    for member in patient.members[1:]:
        member.start()
    patient.wait_for()


@row(3, "no-leader")
def a_majority_has_lost_its_data(patient, heals):
    _, *others = patient.members
    lose_data(*others)
    for member in others:
        member.start()
    if heals:
        until(
            lambda: "n2 and n3 run, but wait" in patient.examine(timeout_seconds=1)["summary"], "both to wait"
        )
        told(patient.wait_for("no-leader", "unreachable")["no-leader"], "#recover-from-quorum-loss")
    lose_data(*others)
    found = patient.wait_for("no-leader", "unreachable")["no-leader"]
    told(found, "make sure that they are stopped")
    force(patient, heals, declare(patient, quoted(found, "--lost"))["findings"]["no-leader"], *others)
    patient.wait_for()


@row(3, "bad-endpoint")
def the_survivor_was_restarted(patient, _heals):
    survivor, *others = patient.members
    for member in patient.members:
        member.kill()
    survivor.start()

    def says_to_start_the_others():
        return "start the others too" in str(patient.examine(at=urls(survivor), timeout_seconds=1))

    until(says_to_start_the_others, "n1 to listen")
    for member in others:
        member.start()
    patient.wait_for()


@row(1, "never-started", "no-leader")
def a_second_voter_has_a_mistyped_url(patient, heals):
    add(patient, patient.new_member("n2"), unused_url())
    patient.members.pop()
    found = patient.wait_for("never-started", "no-leader")
    assert not re.search("member (update|remove|add)", str(found)), "each needs a leader"
    declared = declare(patient, quoted(found["no-leader"], "--lost"))["findings"]
    assert "member update" not in str(declared)
    force(patient, heals, declared["no-leader"])
    patient.wait_for()


@row(2, "never-started")
def a_third_voter_has_a_mistyped_url(patient, _heals):
    old = urls(*patient.members)
    new = patient.new_member("n3")
    printed = add(patient, new, unused_url())
    found = patient.wait_for("never-started", "no-spare", at=old)["never-started"]
    patient.run_line(quoted(found, "member update").replace("<URL>", new.peer_url))
    told(found, "--initial-cluster-state=existing and all members in --initial-cluster")
    patient.join(new, printed)
    patient.wait_for()


@row(1, "never-started")
def a_learner_will_never_run(patient, _heals):
    add(patient, patient.new_member("n2"), unused_url(), "--learner")
    patient.members.pop()
    found = patient.wait_for("never-started")["never-started"]
    patient.follow(declare(patient, *found["commands"])["lost"])
    patient.wait_for()


@row(3, "bad-endpoint", "even-count")
def a_member_was_removed(patient, heals):
    leader, _, removed = patient.by_role()
    removed_id = patient.status(removed).member_id
    removed.kill()
    patient.run_line(f"etcdctl-py --endpoints={leader.url} member remove {removed_id:x}")
    found = patient.wait_for("bad-endpoint", "even-count")["bad-endpoint"]
    if heals:
        told(found, "start it again: it joins by itself")
        removed.start()
    else:
        line = quoted(found, "member add").replace("NAME", removed.name).replace("URL", removed.peer_url)
        join_and_promote(patient, removed, patient.run_line(line))
    patient.wait_for()


@row(3, "unreachable")
def a_member_has_moved(patient, _heals):
    moved = patient.by_role()[-1]
    moved.kill()
    move(moved)
    moved.start()
    until(lambda: "peer-url-changed" in moved.log_file.read_text(), "the member to wait")
    found = patient.wait_for("unreachable", "no-spare")["unreachable"]
    patient.run_line(quoted(found, "member update").replace("<URL>", moved.peer_url))
    patient.wait_for()


@row(1, "peer-url")
def the_first_member_has_moved_before_a_second_joins(patient, _heals):
    (first,) = patient.members
    old_url = first.peer_url
    move(first)
    patient.restart(first)
    new = patient.new_member("n2")
    printed = add(patient, new, new.peer_url, "--learner")
    found = patient.wait_for("peer-url", "never-started", at=urls(first))["peer-url"]
    patient.run_line(quoted(found, "member update").replace("<URL>", first.peer_url))
    told(found, "Give the new member that URL in --initial-cluster too")
    join_and_promote(patient, new, printed.replace(old_url, first.peer_url))
    patient.wait_for("even-count")


@row(3, "split")
def the_cluster_has_split(patient, heals):
    forced = force_new_cluster_out_of_sight(patient)
    found = patient.wait_for("split")["split"]
    with contextlib.chdir(forced.data.parent):  # the commands save snapshots
        patient.follow(found)
    del forced.flags[-2:]
    if heals:
        told(found, "replace all members of the other side at once")
        lose_data(forced)
        forced.start()
    else:
        told(found, "stop the other side's members and keep them from restarting")
        forced.kill()
        replace(patient, heals, forced, patient.wait_for("unreachable", "no-spare")["unreachable"])
    patient.wait_for()


@row(3, "former-member", links=True)
def a_former_member_still_runs(patient, heals):
    forced, gone, former = patient.members
    gone.kill()
    for member in patient.members:
        member.link.close()
    forced.flags.append("--force-new-cluster")
    patient.restart(forced)
    found = patient.wait_for("former-member", at=urls(forced, former))["former-member"]
    if heals:
        told(found, "Replace it and any other former member")
        lose_data(gone, former)
        for member in patient.members:
            member.link.open()
        gone.start()
        former.start()
    else:
        told(found, "Stop it and keep it from restarting")
        former.kill()
        del patient.members[1:]
    patient.wait_for()


@row(3, "hashes-differ", "alarm-corrupt")
def a_member_has_other_data(patient, heals):
    odd = patient.by_role()[-1]
    odd_id = patient.status(odd).member_id
    patient.client.at(odd.url).maintenance.defragment()  # commits the database
    odd.kill()
    change_stored_value(odd, b"from the start", b"not as written")
    patient.restart(odd)
    patient.client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=odd_id, alarm="CORRUPT"))
    found = patient.wait_for("hashes-differ", "alarm-corrupt")["hashes-differ"]
    told(found, "monitoring.md#if-no-majority-agrees")
    odd.kill()  # the operator has decided that its data is wrong
    found = patient.wait_for("unreachable", "no-spare", "alarm-corrupt")["unreachable"]
    replace(patient, heals, odd, found)
    patient.follow(patient.wait_for("alarm-corrupt")["alarm-corrupt"])
    patient.wait_for()


@pytest.mark.parametrize("heals", [False, True], ids=["by hand", "self-heal"])
@pytest.mark.parametrize("name", ROWS)
def test_the_advice_leads_to_a_healthy_cluster(name, heals, tmp_path):
    count, links, steps = ROWS[name]
    flags = ["--self-heal"] * heals
    if name == "a_member_has_other_data":  # or a peer might stop that member before doctor sees it
        flags.append("--feature-gates=InitialCorruptCheck=false")
    with FaultyCluster(tmp_path, MINIRAFT, count, *flags, links=links) as patient:
        patient.client.put("kept", "from the start")
        patient.wait_serving()
        steps(patient, heals)
        for member in patient.members:
            assert patient.client.at(member.url).get("kept").text == "from the start"


def test_a_container_of_compose_gets_its_commands(tmp_path):
    with FaultyCluster(tmp_path, MINIRAFT, 3, "--self-heal") as patient:
        patient.environment |= {"MINIRAFT_COMPOSE_DIR": "/cluster", "ETCD_NAME": "n1"}
        patient.members[2].kill()
        found = patient.wait_for("unreachable", "no-spare")["unreachable"]
        told(found, "`docker compose up -d --no-deps --no-recreate n3`")
        assert b"docker compose exec n1 env miniraft doctor" in patient.run("doctor", "--sample=0s").out
        told(declare(patient, *found["commands"])["findings"]["unreachable"], "`docker compose stop n3`")
