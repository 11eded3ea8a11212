"""The verdict and the advice of `rescue` claim only what the files and the members' ports show."""

import re
import socket

import pytest

from miniraft.client import Client
from miniraft.tools.rescue import command
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.patience import PATIENCE_SECONDS
from tests.tools.migrate.in_place.etcd_wal import Wal
from tests.tools.migrate.in_place.etcds import start_miniraft
from tests.tools.rescue.ageing import database_of
from tests.tools.rescue.operating import copy, lacks_only_other_logs, rescued, steps_of


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """The directories of three members. The last has missed a new user, and so has the same revision."""
    with Processes(tmp_path_factory.mktemp("three")) as processes:
        members = [processes.new(name) for name in ("n1", "n2", "n3")]
        for member in members:
            start_miniraft(member, initial_cluster(*members))
        leader = wait_for_leader(members)
        follower, stale = (member for member in members if member is not leader)
        with Client(leader.client, timeout=PATIENCE_SECONDS) as client:
            client.idempotent().put("key", "value")
            client.at(f"http://{stale.client}").get("key")
            stale.kill()
            client.auth.add_user("late", "password")
        leader.kill()
        follower.kill()
    return leader.data, follower.data, stale.data


@pytest.mark.slow
def test_a_complete_result_needs_logs_that_overlap_with_every_majority(stopped, tmp_path):
    _, current, stale = stopped
    for directories in ([stale], [current], [stale, copy(stale, tmp_path / "again")]):
        code, report = rescued(*directories)
        assert (code, report["verdict"], lacks_only_other_logs(report)) == (3, "incomplete", True)
    code, report = rescued(stale, current)
    assert (code, report["users"]) == (0, 1)


@pytest.mark.slow
def test_the_log_shows_that_there_were_other_members_if_the_database_is_lost(stopped, tmp_path):
    data = copy(stopped[2], tmp_path / "data")
    database_of(data).unlink()
    code, report = rescued(data)
    assert (code, "1 of 3 members" in report["doubts"][0]["sentence"]) == (3, True)


@pytest.mark.slow
def test_survivors_with_the_same_revision_differ_in_their_last_entry(stopped, capsys):
    def verdict(data):
        command.command.main([str(data)], standalone_mode=False)
        pattern = r"revision (\d+), .* Last entry: term (\d+), index (\d+)\."
        return [*map(int, re.search(pattern, capsys.readouterr().out).groups())]

    current, stale = map(verdict, stopped[1:])
    assert current[0] == stale[0]
    assert current[1:] > stale[1:]


@pytest.mark.real_time
def test_lost_is_refused_while_a_peer_port_accepts_connections(tmp_path, monkeypatch):
    monkeypatch.setattr(command, "_PROBE_TIMEOUT_SECONDS", 0.5)
    wal_directory = tmp_path / "data" / "member" / "wal"
    wal_directory.mkdir(parents=True)
    with socket.create_server(("127.0.0.1", 0)) as paused:
        url = f"http://127.0.0.1:{paused.getsockname()[1]}"
        wal = Wal().add(1, 1, 1, name="m1", peerURLs=[url]).state(1, 1).entries(2, 2, 2, b"").state(2, 2)
        (wal_directory / f"{0:016x}-{0:016x}.wal").write_bytes(wal.segments[0] + bytes(8192))
        report = rescued(tmp_path / "data", "--lost=all", "--output", tmp_path / "refused.db")[1]
    assert f"{url} accepts connections, but does not answer" in steps_of(report, "refused")[0]["sentence"]
    assert not steps_of(report, "restore")
    assert steps_of(rescued(tmp_path / "data", "--lost=all", "--output", tmp_path / "out.db")[1], "restore")
