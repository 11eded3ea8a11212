"""Runs random histories on a real cluster, and compares the opened past with what a watcher recorded.

    python -m tests.tools.open.histories --system 3.5 --runs 200 --jobs 2

A history has writes and transactions that succeed and fail, leases that expire, users, alarms, compactions,
restarts, changes of leader, entries that are overwritten, and a backup at a random point. The seed chooses
the steps; the timing is the machine's.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import threading
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from functools import cache, partial
from itertools import groupby
from multiprocessing import get_context
from pathlib import Path
from random import Random

import grpc

from miniraft.pb import auth_pb2
from miniraft.pb import rpc_pb2 as pb
from miniraft.pb.kv_pb2 import Event
from tests.support.environment import clean_environment
from tests.support.member_processes import Processes, initial_cluster
from tests.support.real_etcd import real_binary
from tests.support.waiting import retry_until, until
from tests.tools.migrate.in_place.etcds import Session, start_etcd, start_miniraft, stop
from tests.tools.open.opened import Opened, besides_keys, events_between, pairs_at, save_snapshot, watch

SYSTEMS = ("3.5", "3.4", "miniraft")
_KEYS = [b"%s/%d" % (prefix, number) for prefix in (b"a", b"b") for number in range(5)]
_STEPS = {"put": 30, "delete": 8, "txn": 25, "read_old": 6, "grant": 6, "revoke": 2, "compact": 5}  # weights
_STEPS |= {"alarm": 2, "change_users": 4, "switch_auth": 1.5, "expire": 0.7, "defragment": 0.5}
_STEPS |= {"restart": 1, "move_leader": 1.5, "overwrite": 0.5}
_LONG_TTL = 3600


class History:
    """One cluster and its steps. All requests go to the first member, whose files are opened."""

    def __init__(self, processes, system, random):
        self.system, self.random = system, random
        self.members = [processes.new(f"n{number}") for number in range(random.choice([1, 1, 3]))]
        self.member = self.members[0]
        self.events = []
        self.counts = Counter()
        self._flags = ("--bcrypt-cost", "4", "--snapshot-count", random.choice(["25", "10000"]))
        self._leases, self._short_leases, self._alarms = [999], set(), set()  # 999 is never granted
        self._has_auth = self._may_change_its_mind = False
        for member in self.members:
            self._start(member)
        self._connect()
        for name in ("root", "writer"):
            self._soon("Auth/UserAdd", pb.AuthUserAddRequest(name=name, password=name, options={}))
            self._soon("Auth/RoleAdd", pb.AuthRoleAddRequest(name=name))
            self._soon("Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name))
        self._watch()

    # The cluster ------------------------------------------------------------------------------
    def _start(self, member):
        cluster = initial_cluster(*self.members)
        if self.system == "miniraft":
            start_miniraft(member, cluster, *self._flags)
        else:
            start_etcd(member, self.system, cluster, *self._flags)

    def _connect(self):
        self.root = self._writer = Session(self.member)
        if self._has_auth:
            self.root, self._writer = (Session(self.member, name, name) for name in ("root", "writer"))
        self.revision()

    def revision(self):
        return self.root.soon("KV/Range", pb.RangeRequest(key=b"none")).header.revision

    def _watch(self):
        def record(responses):
            with suppress(grpc.RpcError):
                for response in responses:
                    self.events += response.events

        self._watching, _ = watch(self.member.channel, self._recorded() + 1, self.root.metadata)
        assert next(self._watching).created
        self._watcher = threading.Thread(target=record, args=(self._watching,), daemon=True)
        self._watcher.start()

    def _recorded(self):
        return self.events[-1].kv.mod_revision if self.events else 1

    def catch_up(self):
        revision = self.revision()
        until(lambda: self._recorded() >= revision, f"the event of revision {revision}")
        return revision

    def stop_watching(self):
        self._watching.cancel()
        self._watcher.join()

    def _try(self, method, request, session=None, **options):
        """The watcher knows what has happened, so any outcome is fine."""
        try:
            return (session or self.root)(method, request, **options)
        except grpc.RpcError as error:
            self.counts["refused"] += 1
            self.counts["compacted reads"] += method == "KV/Txn" and "compacted" in error.details()
            return None

    def _soon(self, method, request):
        """For a request that is refused only if an earlier attempt has had its effect."""

        def attempt():
            try:
                return self.root(method, request)
            except grpc.RpcError as error:
                if error.code() in (grpc.StatusCode.FAILED_PRECONDITION, grpc.StatusCode.NOT_FOUND):
                    return True
                raise

        retry_until(attempt, method)

    def _write(self, method, request):
        self._try(method, request, self.random.choice([self.root, self.root, self._writer]))

    # Steps ------------------------------------------------------------------------------------
    def step(self):
        (name,) = self.random.choices([*_STEPS], [*_STEPS.values()])
        if len(self.members) > 1 or name not in ("move_leader", "overwrite"):
            self.counts[name] += 1
            getattr(self, name)()

    def _put(self, key):
        random = self.random
        request = pb.PutRequest(key=key, value=random.randbytes(random.choice([0, 4, 4, 40, 5000])))
        if random.random() < 0.3:
            request.lease = random.choice(self._leases[-4:])
        elif random.random() < 0.1:
            request.ignore_lease = True
        if random.random() < 0.05:
            request.value, request.ignore_value = b"", True
        return request

    def put(self):
        self._write("KV/Put", self._put(self.random.choice(_KEYS)))

    def delete(self):
        key = self.random.choice(_KEYS)
        end = self.random.choice([b"", b"", key[:1] + b"0"])
        self._write("KV/DeleteRange", pb.DeleteRangeRequest(key=key, range_end=end))

    def _txn(self, keys):
        random = self.random
        target = random.choice([{"target": "VERSION", "version": 2}, {"target": "VALUE", "value": b"\x80"}])
        compare = pb.Compare(key=random.choice(_KEYS), result=random.choice(["LESS", "GREATER"]), **target)
        txn = pb.TxnRequest(compare=[compare])
        for branch in (txn.success, txn.failure):
            for _ in range(random.randint(0, 2)):
                if not keys:
                    break
                if (choice := random.random()) < 0.6:
                    branch.add(request_put=self._put(keys.pop()))
                elif choice < 0.85:
                    branch.add(request_delete_range={"key": keys.pop()})
                else:
                    branch.add(request_txn=self._txn(keys))
        return txn

    def txn(self):
        self._write("KV/Txn", self._txn(self.random.sample(_KEYS, len(_KEYS))))

    def read_old(self):
        """A transaction that writes only if the revision that it reads is there."""
        read = pb.RangeRequest(key=_KEYS[0], revision=self.random.randint(1, self._recorded() + 2))
        put = pb.PutRequest(key=self.random.choice(_KEYS), value=b"read %d" % read.revision)
        self._may_change_its_mind = True
        self._write("KV/Txn", pb.TxnRequest(success=[{"request_range": read}, {"request_put": put}]))

    def grant(self):
        lease, ttl = 1000 + len(self._leases), self.random.choice([1, _LONG_TTL])
        self._leases.append(lease)
        if ttl == 1:
            self._short_leases.add(lease)
        self._write("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=ttl))

    def revoke(self):
        self._write("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=self.random.choice(self._leases)))

    def expire(self):
        def have_expired():
            listed = self.root("Lease/LeaseLeases", pb.LeaseLeasesRequest()).leases
            return self._short_leases.isdisjoint(lease.ID for lease in listed)

        self.disarm()  # under CORRUPT, no lease ends
        retry_until(have_expired, "the end of the short leases")

    def compact(self):
        last = self.catch_up()
        revision = self.random.choice([last, self.random.randint(1, last)])
        self._try("KV/Compact", pb.CompactionRequest(revision=revision, physical=self.random.random() < 0.5))

    def defragment(self):
        self._try("Maintenance/Defragment", pb.DefragmentRequest())

    def alarm(self):
        """Raises an alarm for a few writes, or until a later step."""
        # Under CORRUPT, etcd refuses reads too, and the other steps need them.
        alarm = self.random.choice([pb.NOSPACE, pb.NOSPACE, pb.CORRUPT])
        self._alarms.add(alarm)
        self._may_change_its_mind = True
        self._soon("Maintenance/Alarm", pb.AlarmRequest(action="ACTIVATE", memberID=7, alarm=alarm))
        for _ in range(3):
            self.random.choice([self.put, self.delete, self.txn])()
        if alarm == pb.CORRUPT or self.random.random() < 0.7:
            self.disarm()

    def disarm(self):
        for alarm in sorted(self._alarms, reverse=True):
            self._soon("Maintenance/Alarm", pb.AlarmRequest(action="DEACTIVATE", memberID=7, alarm=alarm))
        self._alarms.clear()

    def change_users(self):
        prefix, name = self.random.choice([b"a", b"b"]), f"user{self.random.randrange(3)}"
        keys = {"key": prefix + b"/", "range_end": prefix + b"0"}
        permission = auth_pb2.Permission(permType="READWRITE", **keys)
        changes = [
            ("Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="writer", perm=permission)),
            ("Auth/RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="writer", perm=permission)),
            ("Auth/RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role="writer", **keys)),
            ("Auth/UserAdd", pb.AuthUserAddRequest(name=name, options={"no_password": True})),
            ("Auth/UserDelete", pb.AuthUserDeleteRequest(name=name)),
        ]
        self._write(*self.random.choice(changes))

    def switch_auth(self):
        self.catch_up()
        self.stop_watching()  # miniraft would end a watch from before authentication
        if self._has_auth:
            self._soon("Auth/AuthDisable", pb.AuthDisableRequest())
        else:
            self._soon("Auth/AuthEnable", pb.AuthEnableRequest())
        self._has_auth = not self._has_auth
        self._connect()
        self._watch()

    def _before_restart(self):
        """At a start, etcd may apply what it has refused before, and so contradict its own watcher.

        That is a transaction that read a missing revision, and in 3.4 all since the last successful write.
        Or it refuses what it has applied during an alarm without checking the permission.
        """
        if self.system == "3.4" or (self.system == "3.5" and self._may_change_its_mind):
            self.disarm()
            self.root.put(b"stored")
            self.root.soon("Maintenance/Hash", pb.HashRequest())  # commits the database
            self._may_change_its_mind = False
        self.catch_up()
        self.stop_watching()

    def restart(self):
        self._before_restart()
        member = self.random.choice([self.member, self._leader()])
        self.random.choice([member.kill, partial(stop, member)])()
        self._start(member)
        self._connect()
        self._watch()

    def _leader(self):
        def find():
            leader = self.root("Maintenance/Status", pb.StatusRequest()).leader
            listed = self.root("Cluster/MemberList", pb.MemberListRequest()).members
            urls = [entry.peerURLs[0] for entry in listed if leader == entry.ID]
            return next((member for member in self.members if member.peer_url in urls), None)

        return retry_until(find, "a leader")

    def move_leader(self, target=None):
        leader = self._leader()
        target = target or self.random.choice([member for member in self.members if member is not leader])
        listed = self.root.soon("Cluster/MemberList", pb.MemberListRequest()).members
        (target_id,) = (entry.ID for entry in listed if entry.peerURLs[0] == target.peer_url)
        session = Session(leader, *(("root", "root") if self._has_auth else ()))
        self._try("Maintenance/MoveLeader", pb.MoveLeaderRequest(targetID=target_id), session)
        self.revision()

    def overwrite(self):
        """Leaves an entry in the member's log that the next leader replaces."""
        self.move_leader(self.member)
        self._before_restart()
        others = self.members[1:]
        for member in others:
            member.kill()
        self._try("KV/Put", pb.PutRequest(key=b"never", value=b"committed"), timeout=0.2)
        self.member.kill()
        for member in others:
            self._start(member)
        Session(others[0], *(("root", "root") if self._has_auth else ())).soon(
            "KV/Range", pb.RangeRequest(key=b"k")
        )
        self._start(self.member)
        self._connect()
        self._watch()

    def finish(self):
        """Returns the last revision, after an entry that makes the log record it as committed."""
        self.expire()
        for lease in (1, 2):
            self._soon("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=_LONG_TTL))
            self._soon("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease))
        for _ in range(2):  # it fails, so nothing depends on whether it is replayed
            self._soon("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=999))
        last = self.catch_up()
        self.stop_watching()
        return last


@cache
def etcd_version(system):
    printed = subprocess.check_output([real_binary("etcd", old=system == "3.4"), "--version"], text=True)
    return printed.split()[2]


def check(opened, events, last):
    """Compares every revision that is served with the recorded events."""
    first = opened.revisions()[0]
    assert opened.revisions() == (first, last), opened.log()
    expected = [event for event in events if first < event.kv.mod_revision <= last]
    assert events_between(opened.channel, first + 1, last) == expected
    changes = {revision: [*some] for revision, some in groupby(events, lambda event: event.kv.mod_revision)}
    pairs = {}
    for revision in range(1, last + 1):
        for event in changes[revision] if revision > 1 else ():
            pairs[event.kv.key] = event.kv
            if event.type == Event.DELETE:
                del pairs[event.kv.key]
        if revision >= first:
            assert pairs_at(opened.call, revision) == [pairs[key] for key in sorted(pairs)], revision


def run_history(directory, system, seed):
    """Returns a line about the history, and how often each step occurred. Raises AssertionError."""
    random = Random(seed)
    step_count = random.randint(60, 200)
    backup_step, backup = random.randrange(step_count), directory / "backup.db"
    with Processes(directory) as processes:
        history = History(processes, system, random)
        for number in range(step_count):
            if number == backup_step:
                oldest = history.revision()
                save_snapshot(history.member.channel, backup, history.root.metadata)
                newest = history.revision()
            history.step()
        last, member = history.finish(), history.member
        others = besides_keys(history.root)
        ending = random.choice(["running", "killed", "stopped"])
        for ended in [member, *history.members[1:]] if ending != "running" else ():
            (partial(stop, ended) if ending == "stopped" and ended is member else ended.kill)()

        version = [] if system == "miniraft" else ["--etcd-version", etcd_version(system)]
        with Opened(backup, "--log", member.data, *version) as opened:
            assert opened.revisions()[0] <= newest, opened.log()
            check(opened, history.events, last)
            served = besides_keys(opened.call)
            if system != "miniraft" and len(history.members) > 1:
                # Only the leader tells a lease's keys, and `read_old` makes etcd's members diverge.
                served["leases"], others["leases"] = set(served["leases"]), set(others["leases"])
            assert served == others, (served, others)
            first, is_checked = opened.revisions()[0], opened.said("Checked").startswith("equal")
            assert is_checked or ending != "stopped", opened.log()
        to_revision = random.randint(first, last)
        variant, words, end = random.choice(
            [
                ("the log alone", ["--log", member.data / "member" / "wal"], last),
                ("the data directory", [member.data], last),
                ("unchecked", [backup, "--log", member.data, "--skip-check"], last),
                ("rewound", [backup, "--log", member.data, "--to-rev", to_revision], to_revision),
            ]
        )
        with Opened(*words, *version) as opened:
            assert variant != "the log alone" or opened.revisions()[0] == 1
            check(opened, history.events, end)
    counts = history.counts + Counter({"revisions": last - first + 1, "checked by the database": is_checked})
    cluster = f"{len(history.members)} members, {ending}"
    return f"{cluster}; backup at {oldest}, revisions {first} to {last}; {variant}", counts


def _run_seed(system, seed):
    directory = Path(tempfile.mkdtemp(prefix="history-"))
    try:
        line, counts = run_history(directory, system, seed)
    except Exception:  # noqa: BLE001 (the other seeds go on)
        print(f"seed {seed} FAILED; its files are in {directory}\n{traceback.format_exc()}", flush=True)
        return Counter(failed=1)
    shutil.rmtree(directory)
    print(f"seed {seed}: {line}", flush=True)
    return counts


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "--system", choices=SYSTEMS, default="miniraft", help="a version of etcd, or miniraft"
    )
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--seed", type=int, default=0, help="of the first run")
    parser.add_argument("--jobs", type=int, default=1, help="runs at once; a run mostly waits")
    arguments = parser.parse_args()
    seeds = range(arguments.seed, arguments.seed + arguments.runs)
    with ProcessPoolExecutor(arguments.jobs, get_context("spawn")) as pool:
        counts = sum(pool.map(partial(_run_seed, arguments.system), seeds), Counter())
    failed = counts.pop("failed", 0)
    print(", ".join(f"{name} {count}" for name, count in sorted(counts.items())))
    print(f"{arguments.runs - failed} of {arguments.runs} runs passed")
    return bool(failed)


if __name__ == "__main__":
    clean_environment()
    sys.exit(main())
