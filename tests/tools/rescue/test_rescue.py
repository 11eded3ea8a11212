"""`miniraft rescue` as a user meets it. `generator.py` tries the kinds of damage."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
from functools import partial
from pathlib import Path

import pytest

from miniraft.etcd_files.salvage.files import File
from miniraft.pb import rpc_pb2 as pb
from miniraft.testing import Etcd
from miniraft.tools.migrate.restore import RestoreRequest, restore_snapshot
from miniraft.tools.rescue import RescueError
from miniraft.tools.rescue.evidence import without
from tests.promises import stored
from tests.promises.contents import data_of
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.narrow_faults import patch_in_this_thread
from tests.support.patience import PATIENCE_SECONDS
from tests.support.processes import MINIRAFT
from tests.tools.migrate.in_place.etcds import Session, files_in, start_etcd, start_miniraft, stop
from tests.tools.open.opened import pairs_at, save_snapshot
from tests.tools.rescue.ageing import database_of
from tests.tools.rescue.damage import overwrite
from tests.tools.rescue.fuzz import fuzz
from tests.tools.rescue.operating import copy, paste, rescued, steps_of


def write(member, value, count=30):
    start_miniraft(member, initial_cluster(member))
    call = Session(member)
    for number in range(count):
        call.put(b"key%02d" % number, value * 100 + b"%d" % number)
    backup = save_snapshot(member.channel, member.data.with_suffix(".db"))
    call.put(b"last", value)
    stop(member)
    return backup


@pytest.fixture(scope="module")
def lives(tmp_path_factory):
    """One member, and the same one after a restore with the same flags. Each has a backup beside it."""
    directory = tmp_path_factory.mktemp("lives")
    with Processes(directory) as processes:
        member = processes.new("first")
        backup = write(member, b"a")
        member.data = directory / "second"
        urls = {"initial_cluster": initial_cluster(member), "initial_advertise_peer_urls": member.peer_url}
        # Without a bump, the two have the same revisions too, as after a restore of etcd.
        restore_snapshot(RestoreRequest(backup, member.data, name=member.name, bump_revision=0, **urls))
        write(member, b"b")
    return directory


@pytest.mark.slow
def test_the_report_and_its_exit_codes(lives, tmp_path):
    def run(code, *words):
        before = files_in(data)
        done = subprocess.run([*MINIRAFT, "rescue", data, *words], capture_output=True, text=True)
        assert (done.returncode, files_in(data)) == (code, before), done.stdout + done.stderr
        return done.stdout

    data = copy(lives / "first", tmp_path / "data")
    database_of(data).unlink()
    said = run(0, "--output", tmp_path / "out.db", "--lost=all", "--initial-cluster=x=http://192.0.2.1:2380")
    assert "member/snap/db, is missing" in said
    assert "COMPLETE: revision 32, with 31 keys" in said
    assert "--name=x --initial-cluster=x=http://192.0.2.1:2380" in said
    (new := tmp_path / "new").mkdir()
    printed = re.search(r"^For x, .*\n((?:  .*\n)+)", said, re.MULTILINE)[1]
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}"
    run_it = partial(subprocess.run, printed, shell=True, cwd=new, env={"PATH": path}, capture_output=True)
    assert (run_it().returncode != 0, [*new.iterdir()]) == (True, []), "this is no data directory"
    (new / "member").mkdir()
    pasted = run_it()
    assert (pasted.returncode, database_of(new).exists()) == (0, True)
    assert b"--data-dir" not in pasted.stdout + pasted.stderr, "the restore's directory is empty by now"
    restored = files_in(new)
    assert (run_it().returncode != 0, files_in(new)) == (True, restored), "a second paste changes nothing"

    (segment,) = data.glob("member/wal/*.wal")
    with segment.open("rb") as file:
        os.truncate(segment, file.read(1 << 20).index(b"key20"))
    assert "what was written after revision 21 may be missing" in run(3)
    segment.unlink()
    assert "NOTHING can be saved" in run(1)


@pytest.mark.slow
def test_no_restore_is_printed_for_members_that_nothing_names(lives, tmp_path):
    data = copy(lives / "first", tmp_path / "data")
    database_of(data).unlink()
    assert "so add --initial-cluster too" in str(rescued(data)[1]["steps"])
    code, report = rescued(data, "--lost=all", "--output", tmp_path / "out.db")
    assert (code, [step["commands"] for step in report["steps"]]) == (0, [[]])
    assert "all members in --initial-cluster" in report["steps"][0]["sentence"]


@pytest.mark.real_time
def test_intact_files_of_miniraft_are_named_as_unreadable_for_etcd(lives):
    assert "etcd cannot read a directory in miniraft's format" in str(rescued(lives / "first")[1]["steps"])


@pytest.mark.real_time
def test_intact_files_in_an_archive(lives, tmp_path):
    with tarfile.open(tmp_path / "all.tar", "w") as archive:
        archive.add(lives / "second", "var/lib/etcd")
    code, report = rescued(tmp_path / "all.tar")
    assert (code, report["revision"]) == (0, 62)
    assert report["directories"] == [
        {"path": f"{tmp_path}/all.tar/var/lib/etcd", "member": "first", "standing": "voter", "findings": []}
    ]


@pytest.mark.real_time
def test_intact_files_have_their_owner_named(lives):
    data = lives / "first"
    try:
        owner = data.owner()
    except KeyError:  # as with `docker run --user 1234`
        owner = os.getuid()
    assert f"{data} belongs to the user {owner};" in str(rescued(data)[1]["steps"])


@pytest.mark.real_time
def test_a_long_rescue_shows_its_progress(lives, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("miniraft.common.progress._PLAIN_INTERVAL_SECONDS", 3600)
    rescued(lives / "first")
    assert capsys.readouterr().err == ""
    monkeypatch.setattr("miniraft.common.progress._PLAIN_INTERVAL_SECONDS", 0)
    rescued(lives / "first", "--output", tmp_path / "out.db")
    shown = re.findall(r"^(.*): (\d+)%", capsys.readouterr().err, re.MULTILINE)
    percents = [int(percent) for _, percent in shown]
    assert percents == sorted(percents)
    assert (shown[0][0], shown[-1]) == ("reading a database", ("writing", "100"))


@pytest.mark.real_time
def test_parts_of_a_directory_are_one_member(lives, tmp_path):
    def members(*paths):
        code, report = rescued(*paths)
        assert (code, report["revision"]) == (0, 32)
        return [(entry["member"], entry["findings"]) for entry in report["directories"]]

    first, second = (copy(lives / "first", tmp_path / name) for name in "ab")
    assert members(first, first / "member" / "snap", *first.glob("member/wal/*.wal")) == [("first", [])]
    logs = [(data / "member" / "wal").rename(f"{data}-log") for data in (first, second)]
    assert members(first, logs[0], second, logs[1]) == [("first", [])] * 2


@pytest.mark.real_time
def test_the_sides_of_a_split_brain_are_never_merged(lives, tmp_path):
    with pytest.raises(RescueError, match="divergent histories"):
        rescued(lives / "first", lives / "second")
    for name, other in (("first", "second"), ("second", "first")):
        data = copy(lives / name, tmp_path / name)
        database_of(data).unlink()
        code, report = rescued(data, f"--backup={lives / other}.db")
        assert [*report["unused_backups"]] == [f"{lives / other}.db"]
        assert code == (3 if name == "second" else 0)  # only the first log goes back to the beginning
        assert rescued(data, f"--backup={lives / name}.db")[0] == 0


@pytest.mark.real_time
def test_no_file_is_overwritten(lives):
    with pytest.raises(RescueError, match="is never overwritten"):
        rescued(lives / "first", "--output", lives / "first.db")
    with pytest.raises(RescueError, match="is never changed"):
        rescued(lives / "first", "--output", lives / "first" / "new.db")


@pytest.mark.parametrize("number", stored.FORMATS)
@pytest.mark.parametrize("name", ["killed", "joined"])
@pytest.mark.slow
def test_the_data_of_every_release(tmp_path, number, name):
    expected = stored.expected(number, name)["data"]
    snapshot, restored = tmp_path / "rescued.db", tmp_path / "restored"
    code, report = rescued(stored.unpack(number, tmp_path) / name, "--output", snapshot)
    assert (code, report["revision"]) == (0, expected["revision"]), report
    restore_snapshot(RestoreRequest(snapshot, restored, bump_revision=0))
    with Etcd(f"--data-dir={restored}", folder=tmp_path) as etcd:
        assert data_of(etcd.url) == expected


def test_a_block_that_the_disk_cannot_read_costs_only_itself(tmp_path, monkeypatch):
    def failing(descriptor, length, offset, pread=os.pread):
        if offset < 8192 and offset + length > 4096:
            raise OSError(5, "Input/output error")
        return pread(descriptor, length, offset)

    (tmp_path / "file").write_bytes(b"x" * 20000)
    patch_in_this_thread(monkeypatch, os, "pread", failing)
    file = File(tmp_path / "file", "file")
    assert (file.read(96, 30000), file.bad_blocks) == (b"x" * 4000 + bytes(4096) + b"x" * 11808, {1})
    file.close()


def test_spans_without_others():
    assert without([(0, 10), (20, 30), (40, 50)], [(0, 2), (5, 25), (29, 60)]) == [(2, 5), (25, 29)]


@pytest.mark.real_time
def test_random_bytes_give_no_traceback(lives, tmp_path):
    assert fuzz([lives / "first"], tmp_path, range(25)) > 0


@pytest.mark.slow
@pytest.mark.programs
def test_the_printed_commands_bring_three_members_of_etcd_back(tmp_path):
    def follow(step, member):
        return paste(step, member.data).returncode

    with Processes(tmp_path) as processes:
        members = [processes.new(name) for name in ("n1", "n2", "n 3")]
        for member in members:
            start_etcd(member, "3.5", initial_cluster(*members))
        for number in range(20):
            Session(members[0]).put(b"/registry/%d" % number)
        truth = [pairs_at(Session(member)) for member in members][0]  # noqa: RUF015 (all catch up)
        directories = [member.data for member in members]
        members[0].kill()
        report = rescued(directories[0], "--lost=all", "--output", tmp_path / "refused.db")[1]
        assert "is running: a server answers" in steps_of(report, "refused")[0]["sentence"]
        assert not steps_of(report, "restore")
        wait_for_leader(members[1:])
        report = rescued(directories[0], "--lost=n1")[1]
        exported = {"ETCDCTL_ENDPOINTS": members[0].client, "ETCDCTL_COMMAND_TIMEOUT": "1m"}
        assert paste(*steps_of(report, "health"), tmp_path, **exported).returncode == 0
        assert "member remove" in paste(*steps_of(report, "doctor"), tmp_path, **exported).stdout
        for member in members:
            member.kill()

        for intact in (directories, directories[:1]):
            assert "do not restore" in str(rescued(*intact)[1]["steps"])
        assert "version is 3.5: no earlier etcd" in str(rescued(*directories)[1]["steps"])
        assert "miniraft's format" not in str(rescued(*directories)[1]["steps"])
        overwrite(database_of(directories[0]), 0, bytes(8192))
        undeclared = rescued(*directories, "--output", tmp_path / "undeclared.db")[1]["steps"]
        assert [step["action"] for step in undeclared] == ["health", "doctor", "declare"]
        endpoints = shlex.split(*undeclared[0]["commands"])[0]
        assert {*endpoints.partition("=")[2].split(",")} == {
            f"http://{member.client}" for member in members[1:]
        }

        shutil.rmtree(directories[1] / "member" / "wal")
        code, report = rescued(*directories, "--lost=n1,n2", "--output", tmp_path / "out.db")
        assert (code, "do not restore" in str(report)) == (0, False)
        for member in members:
            (step,) = (step for step in report["steps"] if step["sentence"].startswith(f"For {member.name},"))
            assert follow(step, member) == 0
            start_etcd(member, "3.5", initial_cluster(*members))
        assert Session(members[1]).soon("KV/Range", pb.RangeRequest(key=b"k")).header.revision > 10**9
        assert pairs_at(Session(members[1])) == truth

        assert follow(step, member) != 0, "a second paste"
        (tmp_path / "out.db").unlink()
        shutil.rmtree(*member.data.glob("before-rescue-*"))
        assert follow(step, member) != 0
        assert database_of(member.data).exists()

        removed_id = member.status().header.member_id
        Session(members[1]).soon("Cluster/MemberRemove", pb.MemberRemoveRequest(ID=removed_id))
        member.process.wait(PATIENCE_SECONDS)
        for victim in members[:2]:
            victim.kill()
        assert [entry["standing"] for entry in rescued(*directories)[1]["directories"]] == [
            "voter",
            "voter",
            "removed",
        ]
