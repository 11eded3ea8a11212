"""Kills three real etcds under writes, and starts miniraft on their directories with the same flags.

    python -m tests.tools.migrate.in_place.rounds --rounds 50

A round passes if no acknowledged write is missing or applied twice on any member, the members have the same
hash, and their history up to the last acknowledged write is the one that etcd serves from a copy of the
directories. The seed chooses etcd's version, whether it takes Raft snapshots and compacts, and how its
members die; the timing is the machine's.
"""

import argparse
import itertools
import shutil
import tempfile
import threading
import time
from contextlib import suppress
from pathlib import Path
from random import Random

import grpc

from miniraft.etcd_files.snapshot.opening import open_contents
from miniraft.etcd_files.snapshot.status import snapshot_status
from miniraft.pb import rpc_pb2 as pb
from tests.support.environment import clean_environment
from tests.support.member_processes import Processes, initial_cluster, wait_for_leader
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until_count
from tests.tools.migrate.in_place.etcds import VERSIONS, Session, start_etcd, start_miniraft

_WRITERS = 6
_DEATHS = ("all at once", "a follower first", "the leader first", "the followers first")


class Load:
    """Threads that write through all members, without a pause, and record what is acknowledged."""

    def __init__(self, members):
        self.acknowledged = {}  # key -> revision
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._write, args=(number, members[number % len(members)]), daemon=True)
            for number in range(_WRITERS)
        ]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._stopping.set()
        for thread in self._threads:
            thread.join(PATIENCE_SECONDS)

    def wait_for_more(self, count):
        goal = len(self.acknowledged) + count
        until_count(lambda: len(self.acknowledged), goal, f"{count} more writes")

    def _write(self, writer, member):
        def call(method, request):
            return member.channel.unary_unary(f"/etcdserverpb.{method}")(
                request.SerializeToString(), timeout=2
            )

        for number in itertools.count(1):
            if self._stopping.is_set():
                return
            key, lease = b"key-%d-%d" % (writer, number), (writer << 32) + number
            put = pb.PutRequest(key=key, value=key * (number % 50))
            try:
                if number % 7 == 0:
                    call("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=3600))
                    put.lease = lease
                if number % 11 == 0:
                    call("KV/DeleteRange", pb.DeleteRangeRequest(key=b"scratch"))
                if number % 3 == 0:
                    puts = (put, pb.PutRequest(key=b"scratch", value=key))
                    txn = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
                    answer = pb.TxnResponse.FromString(call("KV/Txn", txn))
                else:
                    answer = pb.PutResponse.FromString(call("KV/Put", put))
                self.acknowledged[key] = answer.header.revision
            except grpc.RpcError:
                time.sleep(0.02)


def run_round(directory, seed):
    """Returns a line about the round. Raises AssertionError."""
    random = Random(seed)
    version, death = VERSIONS[seed % 2], _DEATHS[seed // 2 % len(_DEATHS)]
    flags = random.choice([(), ("--snapshot-count", str(random.randint(20, 200)))])
    compacts = random.random() < 0.5
    with Processes(directory) as processes:
        members = [processes.new(f"n{number}") for number in (1, 2, 3)]
        cluster = initial_cluster(*members)
        for member in members:
            start_etcd(member, version, cluster, *flags)
        for member in members:
            Session(member).put(b"scratch")
        listed = Session(members[0]).served()["members"]
        with Load(members) as load:
            load.wait_for_more(random.randint(50, 500))
            if compacts:
                with suppress(grpc.RpcError):  # a timeout; it may still be applied
                    compaction = pb.CompactionRequest(revision=max(load.acknowledged.copy().values()))
                    Session(members[0])("KV/Compact", compaction)
                load.wait_for_more(2 * _WRITERS)
            _kill(members, death, load)
        last = max(load.acknowledged.values())
        behind = sum(_stored_revision(member) < last for member in members)
        for member in members:
            shutil.copytree(member.data, directory / "copies" / member.name)

        for member in random.sample(members, len(members)):
            start_miniraft(member, cluster, *flags)
        for member in members:
            revision = Session(member).put(b"scratch")
        for member in members:
            held = {pair.key: (pair.mod_revision, pair.version) for pair in member.pairs()}
            wrong = [key for key, written in load.acknowledged.items() if held.get(key) != (written, 1)]
            assert not wrong, f"{member.name} lacks {len(wrong)} acknowledged writes, such as {wrong[:3]}"
            assert [(listed.ID, listed.name) for listed in member.members()] == [
                (entry.ID, entry.name) for entry in listed
            ]
        assert len({member.hash_kv(revision) for member in members}) == 1
        ours = members[0].hash_kv(last)

        for member in members:
            member.kill()
            member.data = directory / "copies" / member.name
        for member in members:
            start_etcd(member, version, cluster, *flags)
        Session(members[0]).put(b"scratch")
        assert members[0].hash_kv(last) == ours
    return (
        f"etcd {version}, killed {death}{', with snapshots' if flags else ''}"
        f"{', compacted' if compacts else ''}: {len(load.acknowledged)} "
        f"acknowledged writes kept; {behind} of etcd's 3 keyspace files lacked some"
    )


def _kill(members, death, load):
    leader = wait_for_leader(members)
    followers = [member for member in members if member is not leader]
    if death == "the followers first":  # the leader goes on appending entries that cannot be committed
        for member in followers:
            member.process.kill()
        time.sleep(0.05)
    elif death != "all at once":
        (leader if death == "the leader first" else followers[0]).kill()
        load.wait_for_more(100)
    for member in members:
        if member.process is not None:
            member.process.kill()
    for member in members:
        member.kill()


def _stored_revision(member):
    with open_contents(member.data) as contents:
        return snapshot_status(contents, lambda *_: None).revision


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=0, help="of the first round")
    arguments = parser.parse_args()
    for seed in range(arguments.seed, arguments.seed + arguments.rounds):
        directory = Path(tempfile.mkdtemp(prefix="migration-"))
        try:
            print(f"seed {seed}: {run_round(directory, seed)}", flush=True)
        except BaseException:
            print(f"seed {seed} failed; its directories and logs are in {directory}", flush=True)
            raise
        shutil.rmtree(directory)
    print(f"{arguments.rounds} rounds passed")


if __name__ == "__main__":
    clean_environment()
    main()
