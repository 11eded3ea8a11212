"""Stale directories, restores and the recipes of recovery.md, on real processes, up to a healthy cluster.

test_printed_remedies.py has the table of the remedies in a member's log.
"""

import asyncio
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.pb.rpc_pb2 import PutRequest, PutResponse
from miniraft.server.peers.questions import describe_peer
from miniraft.server.tls.context import TlsOptions
from tests.documentation.pages import recipe
from tests.e2e.operating import Operator, back_up, last_words, part_of, roll_back
from tests.support.free_ports import free_port
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import retry_until, until

pytestmark = pytest.mark.slow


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


@pytest.mark.parametrize("has_keyspace", [True, False])
def test_a_stale_directory_elects_no_peer_that_lacks_a_write_and_then_catches_up(running, has_keyspace):
    witness, leaving, copied = running.members
    running.stop(copied)
    shutil.copytree(copied.data, running.directory / "copy")
    running.write(witness)
    running.start(copied)
    restart = until(lambda: re.search(r'"commit-index":(\d+)', copied.log_since_start()), "its restart")
    copy_index = int(restart[1])
    # It reports the first later index that it stores, which may be a new leader's entry before the write.
    until(lambda: held_index(copied, witness) > copy_index, "the member reports its log")
    running.stop(witness)
    running.write(copied)  # only two members have this one
    running.stop(leaving, copied)
    shutil.rmtree(copied.data)
    shutil.copytree(running.directory / "copy", copied.data)
    if not has_keyspace:  # with the witness's, its log is as long as the witness expects
        (copied.data / "member" / "snap" / "db").unlink()
    running.start(witness, copied)
    caveat = "counts only if all voters agree"
    until(lambda: caveat in witness.log_since_start(), "an election that lacks a vote")
    assert "stale copy" in copied.log_since_start()
    copied.kill()
    assert "catching_up" in (copied.data / "member" / "identity").read_text()
    running.start(leaving, copied)
    running.check_health()
    until(lambda: "catching_up" not in (copied.data / "member" / "identity").read_text(), "its vote")
    running.stop(leaving)
    running.write(copied)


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
    assert "may be lost" in running.members[-1].log_since_start()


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
        operator.follow(first, part_of(advice, "move it away"))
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
    until(lambda: "cluster ID mismatch" in reused.log_since_start(), "the leftover's call")
    running.members = [reused]
    running.check_health()
    running.stop(reused)
    running.start(reused)
    running.check_health()


def test_the_manual_replaces_a_member(running):
    first, _, lost = running.members
    member_id = lost.status().header.member_id
    running.stop(lost)
    running.replace(lost, first, f"{member_id:x}")
    running.check_health()


def test_the_manual_recovers_from_quorum_loss(running):
    survivor, *lost = running.members
    running.stop()
    usual_end = "--data-dir /var/lib/etcd "
    flags = recipe("recovery.md", f"{usual_end}--force").removeprefix(usual_end).split()
    survivor.start(initial_cluster(*running.members), "new", *flags)
    running.write(survivor)
    running.stop(survivor)
    running.start(survivor)
    for member in lost:
        running.add(member, survivor)
        running.write(member)
    running.check_health()
    assert "empty cluster" not in survivor.log()


def test_the_manual_restores_a_backup_and_the_cluster_keeps_its_id(operator):
    operator.flags = ("--initial-cluster-token=our-own",)
    operator.start()
    first = operator.members[0]
    operator.write(first)
    cluster_id = first.status().header.cluster_id
    operator.etcdctl(first, "snapshot", "save", "s.db")
    operator.stop()
    line = recipe("recovery.md", 'etcdutl-py snapshot restore "$BACKUP"')
    shared = {"PATH": Path(sys.executable).parent, "BACKUP": "s.db", "TOKEN": "our-own"}
    shared["ALL"] = initial_cluster(*operator.members)
    for member in operator.members:
        shutil.rmtree(member.data)
        own = {"DATA_DIR": member.data, "NAME": member.name, "PEER_URL": member.peer_url}
        printed = subprocess.check_output(
            ["/bin/sh", "-c", line], env=shared | own, cwd=operator.directory, stderr=subprocess.STDOUT
        )
        assert b"changes to users, passwords and roles" in printed
        assert b"recovery.md#with-patroni" in printed
    operator.start()
    operator.check_health()
    assert first.status().header.cluster_id == cluster_id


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
    running.follow(second, part_of(last_words(second), "if only this member's data is lost"))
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
    for command in re.findall(r"`etcdctl-py (member (?:remove|add) \w[^`]*)`", last_words(forgotten)):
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
