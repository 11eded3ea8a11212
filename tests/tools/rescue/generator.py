"""Damages aged clusters, and holds what `miniraft rescue` says against what the real etcd then serves.

    python -m tests.tools.rescue.generator --runs 500 --compare

Twenty seeds in a row share one aged cluster. With --compare, etcd is also started on the damaged files, and
on what `etcdutl snapshot restore --skip-hash-check` makes of them.

With --incidents, each seed picks a cluster's past and its failure instead, and an operator pastes the printed
commands: see `incidents.py`.
"""

import argparse
import base64
import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter
from itertools import groupby
from pathlib import Path
from random import Random

import grpc

from miniraft.pb import rpc_pb2 as pb
from miniraft.tools.rescue import RescueError
from tests.support.environment import clean_environment
from tests.support.member_processes import Processes, initial_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.real_etcd import real_binary
from tests.tools.migrate.in_place.etcds import Session, start_etcd
from tests.tools.open.histories import SYSTEMS, etcd_version
from tests.tools.rescue.ageing import Truth, age, database_of
from tests.tools.rescue.damage import damage
from tests.tools.rescue.incidents import run_incidents
from tests.tools.rescue.operating import copy, lacks_only_other_logs, rescued

SEEDS_OF_A_CLUSTER = 20
_GIVE_UP_SECONDS = 20  # only for --compare: an etcd that neither serves nor exits
_SHOWN_CHARACTERS = 4000  # of a report
_SUMS = ("seeds", "right values", "true values")


# What the real etcd serves --------------------------------------------------------------------
def served_by(members, seconds):
    """Returns None if the members exit, or do not serve in time."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        running = [member for member in members if member.process.poll() is None]
        if 2 * len(running) <= len(members):
            return None
        with contextlib.suppress(grpc.RpcError, AssertionError):  # a member may exit at any time
            session = Session(running[0])
            try:
                session("KV/Range", pb.RangeRequest(key=b"none"), timeout=0.5)
            except grpc.RpcError as error:
                if "user name is empty" not in error.details():
                    raise
                token = session(
                    "Auth/Authenticate", pb.AuthenticateRequest(name="root", password="root")
                ).token
                session.metadata = (("token", token),)
            return Truth.of(session)
        time.sleep(0.05)
    return None


def restored(member, snapshot, *flags, seconds=PATIENCE_SECONDS):
    """Returns what the real etcd serves after a restore by the real etcdutl, or None."""
    shutil.rmtree(member.data, ignore_errors=True)
    words = ["snapshot", "restore", snapshot, "--data-dir", member.data, "--name", member.name, *flags]
    words += ["--initial-cluster", initial_cluster(member), "--initial-advertise-peer-urls", member.peer_url]
    done = subprocess.run([real_binary("etcdutl"), *words], capture_output=True, timeout=PATIENCE_SECONDS)
    if done.returncode:
        return None
    start_etcd(member, "3.5", initial_cluster(member), "--unsafe-no-fsync")
    try:
        return served_by([member], seconds)
    finally:
        member.kill()


def without_rescue(aged, directories, spare):
    """Returns what the best of the databases gives in a restore, and what etcd serves on the files."""
    after_restore = None
    for file in filter(Path.exists, map(database_of, directories.values())):
        if after_restore != aged.truth:
            after_restore = (
                restored(spare, file, "--skip-hash-check", seconds=_GIVE_UP_SECONDS) or after_restore
            )
    originals = [member.data for member in aged.members]
    try:
        for member, directory in directories.items():
            member.data = directory
            start_etcd(member, aged.system, initial_cluster(*aged.members), "--unsafe-no-fsync")
        return after_restore, served_by(aged.members, _GIVE_UP_SECONDS)
    finally:
        for member, data in zip(aged.members, originals, strict=True):
            member.kill()
            member.data = data


# The judge ------------------------------------------------------------------------------------
def is_covered(key, served, aged, doubt):
    """Whether a doubt says that this key may differ as it does."""
    first, last = doubt["first_revision"], doubt["last_revision"] or aged.truth.revision
    if doubt["kind"] == "lost-keys":
        true = aged.truth.pairs.get(key)
        return key not in served.pairs and first <= true.mod_revision <= last
    if doubt["kind"] == "lost-changes":
        return any(first <= revision <= last for revision in aged.changes[key])
    return doubt["kind"] == "anything"


def judge(aged, report, served, files):
    """Raises AssertionError; returns the number of values that are wrong, as the one exception allows."""
    truth, doubts = aged.truth, report["doubts"]
    listed = {base64.b64decode(entry["key"]) for entry in report["keys_in_doubt"]}
    is_complete, unseen = report["verdict"] == "complete", 0
    assert is_complete == (not doubts and not listed)
    for key in truth.pairs.keys() | served.pairs.keys():
        true, ours = truth.pairs.get(key), served.pairs.get(key)
        if true == ours or key in listed or any(is_covered(key, served, aged, doubt) for doubt in doubts):
            continue
        assert true, f"{key} is back"
        assert ours, f"{key} of revision {true.mod_revision} is missing"
        if (true.value, true.lease) == (ours.value, ours.lease):
            assert not is_complete, f"{key} has other revisions"
            continue
        assert (true.mod_revision, len(true.value)) == (ours.mod_revision, len(ours.value)), (
            f"{key} is outdated"
        )
        assert report["unchecked_values"], f"{key} is damaged"
        copies = [
            file
            for file in files
            if str(file) not in str(report["sources"][0]) and true.value in file.read_bytes()
        ]
        assert not [file for file in copies if str(file) not in report["unused_backups"]], (
            f"{key} is damaged, but in {copies}"
        )
        unseen += 1
    kinds = {doubt["kind"] for doubt in doubts}
    assert served.revision == truth.revision or not is_complete
    assert served.users == truth.users or kinds & {"users", "anything"}
    granted_again = {served.pairs[key].lease for key in listed if key in served.pairs}
    differing = {lease for lease, _ in truth.leases.items() ^ served.leases.items()}
    assert (
        differing <= granted_again
        or kinds & {"leases", "anything"}
        or not (is_complete or differing - served.leases.keys())
    )
    return unseen


def run_seed(aged, spare, directory, seed, *, compare=False):
    """Returns a line about the seed, and what to count. Raises AssertionError."""
    random = Random(seed)
    directories = {member: copy(member.data, directory / member.name) for member in aged.members}
    done = {member: [] for member in aged.members}
    for member in random.sample(aged.members, random.randint(1, len(aged.members))):
        count = random.choice([1, 1, 1, 2, 2, 3])
        for _ in range(20):
            if len(done[member]) < count and (kind := damage(directories[member], aged, member, random)):
                done[member].append(kind)
    backups = [aged.backup] * (random.random() < 0.25)
    line = f"{'purged' if aged.is_purged else 'whole'} log, {[*done.values()]}{', a backup' * len(backups)}"
    files = [file for root in directories.values() for file in root.rglob("*") if file.is_file()]
    before = [file.stat().st_mtime_ns for file in files]
    words = [
        *directories.values(),
        *(f"--backup={backup}" for backup in backups),
        "--output",
        directory / "rescued.db",
    ]
    words += [] if aged.system == "miniraft" else ["--etcd-version", etcd_version(aged.system)]
    try:
        code, report = rescued(*words, "--scratch-dir", directory)
    except RescueError as error:
        raise AssertionError(f"{line}: {error}") from error
    (directory / "report.json").write_text(json.dumps({"damage": line, **report}, indent=1))
    assert before == [file.stat().st_mtime_ns for file in files]
    assert code == {"complete": 0, "incomplete": 3, "nothing": 1}[report["verdict"]]
    for member, reported in zip(aged.members, report["directories"], strict=True):
        assert done[member] or not reported["findings"], reported
    current = [kinds for member, kinds in done.items() if member is not aged.lagging]
    has_whole_log = not aged.is_purged and any("log" not in str(kinds) for kinds in current)
    intact_log_count = sum("log" not in str(kinds) for kinds in done.values())
    may_lack_logs = 2 * intact_log_count <= len(aged.members)
    is_whole = code == 0 or (may_lack_logs and lacks_only_other_logs(report))
    assert is_whole or (all(current) and not has_whole_log), f"{line}: not complete"
    counts = Counter({"seeds": 1, report["verdict"]: 1})
    if code != 1:
        served = restored(spare, directory / "rescued.db")
        assert served, f"{line}: etcd does not start: {spare.log()[-2000:]}"
        counts["with an unseen damaged value"] = bool(judge(aged, report, served, [*files, *backups]))
        values = [{(key, pair.value) for key, pair in state.pairs.items()} for state in (served, aged.truth)]
        counts |= Counter({"right values": len(values[0] & values[1]), "true values": len(values[1])})
        counts["whole"] = served == aged.truth
    if compare:
        for name, found in zip(("restore", "etcd"), without_rescue(aged, directories, spare), strict=True):
            counts |= Counter({f"{name} serves": found is not None, f"{name} is whole": found == aged.truth})
    return (
        f"{line}: {', '.join(name for name, count in counts.items() if count and name not in _SUMS)}",
        counts,
    )


def run_cluster(system, seeds, *, compare):
    totals, root = Counter(), Path(tempfile.mkdtemp(prefix="rescue-"))
    with Processes(root) as processes:
        aged, spare = age(processes, system, seeds[0] // SEEDS_OF_A_CLUSTER), processes.new("spare")
        for seed in seeds:
            directory = root / str(seed)
            directory.mkdir()
            try:
                line, counts = run_seed(aged, spare, directory, seed, compare=compare)
            except Exception:  # noqa: BLE001 (the other seeds go on)
                print(
                    f"seed {seed} FAILED; its files are in {directory}\n{traceback.format_exc()}", flush=True
                )
                for report in directory.glob("report.json"):  # the files of a CI run are gone afterwards
                    print(report.read_text()[:_SHOWN_CHARACTERS], flush=True)
                totals["failed"] += 1
                continue
            shutil.rmtree(directory)
            print(f"seed {seed}: {line}", flush=True)
            totals += Counter(
                {(len(aged.members), aged.is_purged, name): count for name, count in counts.items()}
            )
    if not totals["failed"]:
        shutil.rmtree(root)
    return totals


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--system", choices=SYSTEMS, default="3.5", help="a version of etcd, or miniraft")
    parser.add_argument("--runs", type=int, default=100)
    parser.add_argument("--seed", type=int, default=0, help="of the first run")
    parser.add_argument("--compare", action="store_true", help="not for miniraft")
    parser.add_argument("--incidents", action="store_true", help="not for miniraft")
    arguments = parser.parse_args()
    if arguments.incidents:
        totals = run_incidents(arguments.system, range(arguments.seed, arguments.seed + arguments.runs))
        print(*(f"{name}: {count}" for name, count in sorted(totals.items())), sep="\n")
        print(f"{arguments.runs - totals['failed']} of {arguments.runs} runs passed")
        return bool(totals["failed"])
    totals = Counter()
    for _, seeds in groupby(
        range(arguments.seed, arguments.seed + arguments.runs), lambda seed: seed // SEEDS_OF_A_CLUSTER
    ):
        totals += run_cluster(arguments.system, [*seeds], compare=arguments.compare)
    failed = totals.pop("failed", 0)
    for (member_count, is_purged, name), count in sorted(totals.items()):
        print(f"{member_count} members, {'purged' if is_purged else 'whole'} log: {name} {count}")
    print(f"{arguments.runs - failed} of {arguments.runs} runs passed")
    return bool(failed)


if __name__ == "__main__":
    clean_environment()
    sys.exit(main())
