"""Operators' mistakes on real processes.

The commands that a member prints, or those of recovery.md, are run, to a healthy cluster.
"""

import asyncio
import json
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from miniraft.common.loss import without_destructive_advice
from miniraft.pb.rpc_pb2 import PutRequest, PutResponse
from miniraft.server.peers.questions import describe_peer
from miniraft.server.tls.context import TlsOptions
from tests.documentation.pages import recipe
from tests.support.free_ports import free_port
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import retry_until, until

pytestmark = pytest.mark.slow
_REMOVE_OR_ADD = re.compile(r"'etcdctl (member (?:remove|add) \w[^']*)'")
_TOO_EARLY = re.compile("etcdserver: (unhealthy cluster|can only promote a learner member which is in sync)")


class Operator:
    """Runs a cluster, and remembers what it has acknowledged."""

    def __init__(self, processes):
        self.directory = processes.directory
        self.members = [processes.new(f"n{number}") for number in (1, 2, 3)]
        self.written = set()
        self.stopped_at = 0  # the end of the log that was last copied

    def start(self, *members):
        for member in members or self.members:
            member.start(initial_cluster(*self.members))

    def write(self, member):
        key = b"key%d" % len(self.written)
        retry_until(lambda: member.call("KV/Put", PutRequest(key=key), PutResponse), "a write")
        self.written.add(key)

    def check_health(self):
        for member in self.members:
            self.write(member)
        for member in self.members:
            assert retry_until(member.keys, "a read").keys() == self.written
            listed = {listed.name: list(listed.peerURLs) for listed in member.members()}
            assert listed == {member.name: [member.peer_url] for member in self.members}
            assert not any(listed.isLearner for listed in member.members())
            assert "Traceback" not in member.log()

    def stop(self, *members):
        for member in members or self.members:
            member.process.terminate()
        for member in members or self.members:
            member.process.wait(PATIENCE_SECONDS)
            member.kill()

    def etcdctl(self, contact, *words):
        """Runs a command. Only the refusal of a change of members that comes too early is waited out."""
        command = [sys.executable, "-m", "etcdctl_py", f"--endpoints={contact.client}", *words]
        command.append(f"--command-timeout={PATIENCE_SECONDS:g}s")
        retry_until(contact.status, f"{contact.name} serves")

        def unless_too_early():
            done = subprocess.run(command, capture_output=True, text=True, cwd=self.directory)
            return None if _TOO_EARLY.search(done.stderr) else done

        done = until(unless_too_early, "the members have been connected for long enough")
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return done.stdout

    def restore(self, *members):
        for member in members:
            shutil.rmtree(member.data)
            flags = [f"--name={member.name}", f"--data-dir={member.data}"]
            flags += [f"--initial-cluster={initial_cluster(*self.members)}"]
            flags += [f"--initial-advertise-peer-urls={member.peer_url}"]
            command = [
                sys.executable,
                "-m",
                "miniraft.tools.migrate.etcdutl",
                "snapshot",
                "restore",
                "s.db",
                *flags,
            ]
            subprocess.run(command, check=True, capture_output=True, cwd=self.directory)

    def add(self, member, contact):
        """Adds a member as after a loss of quorum, starts it on an empty directory, and promotes it."""
        self.join(member, self.follow_page("member list", member, contact), contact)

    def follow_page(self, words, member, contact, member_id=""):
        """Runs the block of recovery.md with these words for a member; returns its last output."""
        text = re.sub(r"\b(NEW_)?ID\b", member_id, recipe("recovery.md", words))
        text = text.replace("n2", member.name).replace("https://10.0.0.2:2380", member.peer_url)
        outputs = [self.etcdctl(contact, *shlex.split(line)[1:]) for line in text.splitlines()]
        return outputs[-1]

    def join(self, member, printed, contact):
        """Starts a member as `member add` has printed, and promotes it."""
        self.write(contact)  # the cluster does not depend on its start
        shutil.rmtree(member.data, ignore_errors=True)
        member.start(re.search(r'ETCD_INITIAL_CLUSTER="(.*)"', printed)[1], "existing")
        self.promote(member, contact)

    def promote(self, member, contact):
        member_id = retry_until(member.status, f"{member.name} serves").header.member_id
        self.follow_page("member promote", member, contact, f"{member_id:x}")
        until(lambda: not member.status().isLearner, f"{member.name} to apply its promotion")

    def replace(self, member, advice, contact):
        """Runs the printed `member remove` and `member add`, and starts and promotes the member."""
        for command in _REMOVE_OR_ADD.findall(advice):
            printed = self.etcdctl(contact, *shlex.split(command))
        assert re.search("an empty data directory.*member promote", advice)
        self.join(member, printed, contact)


def last_words(member, exit_code=1):
    """Waits until a member has given up; returns its reason and its remedy."""
    assert member.process.wait(PATIENCE_SECONDS) == exit_code, member.log()[-2000:]
    member.kill()
    last = json.loads(member.log().splitlines()[-1])
    assert without_destructive_advice(last["error"]) == last["error"]
    return f"{last['error']}; {last['fix']}"


def fix_in_log(member, text):
    def find():
        lines = member.log().splitlines(keepends=True)
        return next((json.loads(line) for line in lines if text in line and line.endswith("\n")), None)

    return until(find, text)["fix"]


def held_index(member, witness):
    """Returns how far the witness knows a member's log to have reached."""
    known = asyncio.run(describe_peer(witness.peer_url, TlsOptions(), PATIENCE_SECONDS * 1000)).members
    return next(listed.held_index for listed in known if listed.name == member.name)


@pytest.fixture
def operator(tmp_path):
    with Processes(tmp_path) as processes:
        yield Operator(processes)


@pytest.fixture
def running(operator):
    operator.start()
    operator.check_health()
    return operator


@pytest.mark.parametrize("state", ["new", "existing"])
def test_a_wiped_member_is_replaced(running, state):
    first, _, lost = running.members
    lost.kill()
    shutil.rmtree(lost.data)
    lost.start(initial_cluster(*running.members), state)
    running.replace(lost, last_words(lost), first)
    running.check_health()


@pytest.mark.parametrize("has_keyspace", [True, False])
def test_a_stale_directory_elects_no_peer_that_lacks_a_write_and_then_catches_up(running, has_keyspace):
    witness, leaving, copied = running.members
    running.stop(copied)
    shutil.copytree(copied.data, running.directory / "copy")
    running.write(witness)
    beyond_the_copy = witness.status().raftIndex
    running.start(copied)
    until(lambda: held_index(copied, witness) >= beyond_the_copy, "the member reports its log")
    running.stop(witness)
    running.write(copied)  # only two members have this one
    running.stop(leaving, copied)
    shutil.rmtree(copied.data)
    shutil.copytree(running.directory / "copy", copied.data)
    if not has_keyspace:  # with the witness's, its log is as long as the witness expects
        (copied.data / "member" / "snap" / "db").unlink()
    running.start(witness, copied)
    until(lambda: "counts only if all voters agree" in witness.log(), "an election that lacks a vote")
    assert "stale copy" in copied.log()
    copied.kill()
    assert "catching_up" in (copied.data / "member" / "identity").read_text()
    running.start(leaving, copied)
    running.check_health()
    until(lambda: "catching_up" not in (copied.data / "member" / "identity").read_text(), "its vote")
    running.stop(leaving)
    running.write(copied)


def back_up(member):
    shutil.copytree(member.data, f"{member.data}.copy")


def roll_back(member):
    shutil.rmtree(member.data)
    shutil.move(f"{member.data}.copy", member.data)


def restart_and_report(operator, member):
    """Starts a stopped member, and waits until all know that its log has grown."""
    operator.start(member)
    operator.write(member)
    for witness in operator.members:
        until(lambda asked=witness: held_index(member, asked) > operator.stopped_at, "the member's report")


def stop_and_back_up(operator, member):
    operator.write(member)
    operator.stopped_at = member.status().raftIndex
    operator.stop(member)
    back_up(member)


@pytest.mark.slow
def test_copies_that_were_made_one_after_another_continue_from_the_newest(running):
    for member in running.members:
        stop_and_back_up(running, member)
        saved = set(running.written)
        running.write(next(other for other in running.members if other is not member))
        running.write(next(other for other in running.members if other is not member))
        restart_and_report(running, member)
    running.stop()
    for member in running.members:
        roll_back(member)
    running.written = saved
    running.start()
    running.check_health()
    assert "may be lost" in running.members[-1].log()


@pytest.mark.slow
def test_a_member_exits_if_copies_of_a_majority_have_gone_on_without_it(running):
    *copied, current = running.members
    running.stop()
    for member in copied:
        back_up(member)
    saved = set(running.written)
    running.start()
    running.check_health()
    running.stop()
    for member in copied:
        roll_back(member)
    running.written = saved
    running.start(*copied)
    running.write(copied[0])
    running.start(current)
    advice = last_words(current)
    assert "has data that has diverged from its cluster's" in advice
    running.replace(current, advice, copied[0])
    running.check_health()


@pytest.mark.slow
@pytest.mark.parametrize("are_others_up", [True, False])
def test_a_copy_from_when_the_first_member_was_alone_does_not_stay_a_second_cluster(operator, are_others_up):
    first, *added = operator.members
    first.start(initial_cluster(first))
    stop_and_back_up(operator, first)
    operator.start(first)
    operator.write(first)
    for member in added:
        operator.add(member, first)
        operator.write(member)  # it serves only once it counts as started, which the next add needs
    operator.check_health()
    operator.stop(first)
    roll_back(first)
    operator.write(added[0])
    if not are_others_up:
        operator.stop(*added)
    operator.start(first)
    if not are_others_up:
        retry_until(lambda: first.call("KV/Put", PutRequest(key=b"alone"), PutResponse), "a write")
        operator.start(*added)
        advice = last_words(first)
        assert "has gone on alone" in advice
        operator.replace(first, advice, added[0])
    operator.check_health()


@pytest.mark.slow
def test_a_leftover_of_a_dead_cluster_does_not_stop_the_one_at_its_peers_address(running):
    reused, leftover, _ = running.members
    running.stop()
    shutil.rmtree(reused.data)
    running.written = set()
    reused.start(initial_cluster(reused))
    running.write(reused)
    running.start(leftover)
    until(lambda: "cluster ID mismatch" in reused.log(), "the leftover's call")
    running.members = [reused]
    running.check_health()
    running.stop(reused)
    running.start(reused)
    running.check_health()


def damage_log(member):
    first = min(member.data.glob("member/wal/*.wal"))
    with first.open("r+b") as file:
        file.seek(20)
        file.write(b"damage")


def lose_log(member):
    shutil.rmtree(member.data / "member" / "wal")


def lose_identity(member):
    (member.data / "member" / "identity").unlink()


def test_a_member_with_an_unusable_directory_is_replaced(running):
    first, _, broken = running.members
    for mishap in (damage_log, lose_log, lose_identity):
        member_id = broken.status().header.member_id
        running.stop(broken)
        mishap(broken)
        running.start(broken)
        advice = last_words(broken)
        # These messages leave the id, the name and the URL to the operator.
        assert re.search("member remove.*member add.*--learner.*an empty data directory.*promote", advice)
        printed = running.follow_page("member remove", broken, first, f"{member_id:x}")
        running.join(broken, printed, first)
        running.check_health()


def test_a_removed_member_is_added_again(running):
    first, _, removed = running.members
    member_id = removed.status().header.member_id
    running.stop(removed)
    running.etcdctl(first, "member", "remove", f"{member_id:x}")
    running.start(removed)
    running.replace(removed, last_words(removed, exit_code=0), first)


def test_a_member_that_is_removed_while_it_runs_exits_with_0_at_every_start(running):
    first, _, removed = running.members
    running.etcdctl(first, "member", "remove", f"{removed.status().header.member_id:x}")
    assert "member add" in last_words(removed, exit_code=0)
    running.start(removed)
    running.replace(removed, last_words(removed, exit_code=0), first)
    running.check_health()


def test_the_wiped_first_member_does_not_become_a_second_cluster(operator):
    first, *added = operator.members
    first.start(initial_cluster(first))
    operator.write(first)
    for member in added:
        operator.add(member, first)
        operator.write(member)  # it serves only once it counts as started, which the next add needs
    operator.check_health()
    first.kill()
    shutil.rmtree(first.data)
    first.start(initial_cluster(first))
    operator.replace(first, last_words(first), added[0])
    operator.check_health()


def test_two_lost_directories_lead_to_a_forced_new_cluster(running):
    survivor, *lost = running.members
    running.stop()
    for member in lost:
        shutil.rmtree(member.data)
    running.start(survivor)
    assert "--force-new-cluster" in fix_in_log(survivor, "waiting for a majority")
    running.start(*lost)
    for member in lost:
        assert "stop all members, start the one with the newest data once with --force" in last_words(member)
    running.stop(survivor)
    flags = recipe("recovery.md", "miniraft --name").removeprefix("miniraft --name n1 --data-dir n1").split()
    survivor.start(initial_cluster(*running.members), "new", *flags)
    running.write(survivor)
    running.stop(survivor)
    running.start(survivor)
    for member in lost:
        running.add(member, survivor)
        running.write(member)
    running.check_health()


def test_a_restore_one_member_at_a_time_and_then_one_member_again(running):
    first, second, forgotten = running.members
    running.etcdctl(first, "snapshot", "save", "s.db")
    for member in (first, second):
        running.stop(member)
        running.restore(member)
        running.start(member)
    running.write(first)
    assert "move this data directory away and restore the same snapshot" in last_words(forgotten)
    running.restore(forgotten)
    running.start(forgotten)
    running.check_health()

    running.stop(second)
    running.restore(second)
    running.start(second)
    running.replace(second, last_words(second), first)
    running.check_health()


def test_a_second_restore_of_one_snapshot_goes_on_without_a_forgotten_member_that_was_replaced(running):
    first, second, forgotten = running.members
    running.etcdctl(first, "snapshot", "save", "s.db")
    saved = set(running.written)
    running.stop()
    running.restore(*running.members)
    running.start()
    running.check_health()
    running.stop(forgotten)
    shutil.rmtree(forgotten.data)
    running.start(forgotten)
    for command in _REMOVE_OR_ADD.findall(last_words(forgotten)):
        running.etcdctl(first, *shlex.split(command))
    running.start(forgotten)  # with the same flags, as under Compose
    running.promote(forgotten, first)
    running.check_health()

    running.stop()
    running.restore(first, second)
    running.written = saved
    running.start()
    assert "move this data directory away and restore the same snapshot" in last_words(forgotten)
    running.restore(forgotten)
    running.start(forgotten)
    running.check_health()


def test_a_stranger_at_an_unused_address_gives_way_and_then_joins(operator):
    *two, stranger = operator.members
    operator.start(*two)
    operator.write(two[0])
    stranger.start(initial_cluster(stranger))
    assert "empty data directory, --initial-cluster-state=existing and all members" in last_words(stranger)
    shutil.rmtree(stranger.data)
    stranger.start(initial_cluster(*operator.members), "existing")
    operator.check_health()


def test_a_late_member_follows_a_leader_that_has_moved(operator):
    moved, other, late = operator.members
    old_flags = initial_cluster(*operator.members)
    operator.start(moved, other)
    operator.write(moved)
    moved_id, url = moved.status().header.member_id, f"http://127.0.0.1:{free_port()}"
    operator.etcdctl(other, "member", "update", f"{moved_id:x}", f"--peer-urls={url}")
    operator.stop(moved)
    moved.peer_url = url
    operator.start(moved)
    operator.etcdctl(wait_for_leader([moved, other]), "move-leader", f"{moved_id:x}")
    late.start(old_flags)
    operator.check_health()


@pytest.mark.parametrize("count", [1, 3])
def test_members_with_new_addresses_print_the_updates(running, count):
    moved = running.members[-count:]
    running.stop(*moved)
    for member in moved:
        member.peer_url = f"http://127.0.0.1:{free_port()}"
    running.start(*moved)
    commands = fix_in_log(moved[0], "another peer address").split("; ")
    assert len(commands) == count
    for command in commands:
        running.etcdctl(running.members[0], *shlex.split(command)[1:])
    running.check_health()
