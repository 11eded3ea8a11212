"""Ages a real cluster, and keeps its directories, earlier copies of its databases, and the truth."""

import json
import shutil
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from random import Random

from miniraft.pb import rpc_pb2 as pb
from tests.tools.migrate.in_place.etcds import Session, stop
from tests.tools.open.histories import History
from tests.tools.open.opened import besides_keys, pairs_at, save_snapshot

_STEPS = {"put": 30, "update": 40, "batch": 6, "delete": 9, "delete_many": 0.6, "grant": 2, "revoke": 0.7}
_STEPS |= {"change_users": 0.6, "compact": 0.5, "switch_auth": 0.15, "defragment": 0.1}  # weights
_FILLER = b"f" * 1_000_000


@dataclass
class Truth:
    """What a cluster serves."""

    revision: int
    pairs: dict
    leases: dict
    users: tuple

    @classmethod
    def of(cls, session):
        revision = session.soon("KV/Range", pb.RangeRequest(key=b"none")).header.revision
        rest = besides_keys(session)
        leases = {lease: ttl for lease, (ttl, _) in rest["leases"].items()}
        users = bool(session.metadata), rest["users"], rest["roles"]
        return cls(revision, {pair.key: pair for pair in pairs_at(session)}, leases, users)


@dataclass
class Aged:
    system: str
    members: list  # stopped; their ports stay reserved
    truth: Truth
    changes: dict  # the revisions of each key
    backup: Path
    stale: dict  # by member: a much earlier copy of its database
    earlier: dict  # by member: copies from its last moments, the newest last
    lagging: object  # a member that was stopped early, or None
    is_purged: bool


class Life(History):
    """A cluster with many keys, and the writes of Kubernetes."""

    def __init__(self, processes, system, random, log, steps):
        self._log, self._steps = log, steps
        self._keys = [
            b"%s/%03d" % (random.choice([b"a", b"b"]), number) for number in range(random.randint(40, 400))
        ]
        self._sizes = random.choice([[10, 60, 300], [60, 900, 2500], [10, 300, 2500, 9000]])
        super().__init__(processes, system, random)

    def _start(self, member):
        self._flags = (
            "--bcrypt-cost=4",
            f"--max-wals={1 if self._log == 'purged' else 5}",
        )
        self._flags += ("--snapshot-count", "100000" if self._log == "young" else "60")
        self._flags += ("--unsafe-no-fsync",) * (self.system != "miniraft")  # which would not preallocate
        super()._start(member)

    def step(self):
        (name,) = self.random.choices([*self._steps], [*self._steps.values()])
        getattr(self, name)()

    def _put(self, key):
        random = self.random
        text = random.randbytes(random.randint(1, random.choice(self._sizes)) // 2 + 1).hex()
        value = (
            b"same" if random.random() < 0.05 else json.dumps({"name": key.decode(), "data": text}).encode()
        )
        lease = random.choice(self._leases[-30:]) if random.random() < 0.15 else 0
        return pb.PutRequest(key=key, value=value, lease=lease)

    def put(self):
        self._write("KV/Put", self._put(self.random.choice(self._keys)))

    def update(self):
        """Puts or deletes a key if it is unchanged, which it mostly is."""
        key = self.random.choice(self._keys)
        found = self.root.soon("KV/Range", pb.RangeRequest(key=key, serializable=True)).kvs
        revision = (found[0].mod_revision if found else 0) + (self.random.random() < 0.1)
        write = (
            {"request_put": self._put(key)}
            if self.random.random() < 0.85
            else {"request_delete_range": {"key": key}}
        )
        compare = pb.Compare(key=key, target="MOD", mod_revision=revision)
        self._write(
            "KV/Txn",
            pb.TxnRequest(compare=[compare], success=[write], failure=[{"request_range": {"key": key}}]),
        )

    def batch(self):
        puts = [
            {"request_put": self._put(key)}
            for key in self.random.sample(self._keys, self.random.randint(2, 8))
        ]
        self._write("KV/Txn", pb.TxnRequest(success=puts))

    def delete(self):
        self._write("KV/DeleteRange", pb.DeleteRangeRequest(key=self.random.choice(self._keys)))

    def delete_many(self):
        prefix = self.random.choice(self._keys)[:-1]
        self._write("KV/DeleteRange", pb.DeleteRangeRequest(key=prefix, range_end=prefix + b"~"))

    def grant(self):
        self._leases.append(1000 + len(self._leases))
        self._write(
            "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=self._leases[-1], TTL=self.random.randint(3000, 9000))
        )

    def fill_a_segment(self):
        """Only the log grows: the branch with the value is never taken."""
        filler = pb.TxnRequest(failure=[{"request_put": {"key": b"filler", "value": _FILLER}}])
        for _ in range(68):
            self.root.soon("KV/Txn", filler)

    def restart_all(self):
        """A start purges the log at once."""
        self._before_restart()
        for member in self.members:
            member.kill()
        for member in self.members:
            self._start(member)
        self._connect()
        self._watch()


def database_of(data):
    return data / "member" / "snap" / "db"


def age(processes, system, seed, log=None, steps=None):
    """The seed chooses the steps; the timing is the machine's."""
    random, directory = Random(seed), processes.directory
    log = log or random.choice(["young", "whole", "two files", "purged", "purged", "purged"])
    # Like Kubernetes, some compact so often that nearly all records are older than the compaction.
    life = Life(processes, system, random, log, _STEPS | {"compact": 8} if seed % 3 == 1 else _STEPS)
    members, count = life.members, steps or random.randint(400, 1200)
    lagging = members[-1] if len(members) > 1 and random.random() < 0.3 else None
    stale, earlier = {}, defaultdict(list)
    cut_step, backup_step, stale_step = (
        random.randrange(100, count - 200),
        *random.sample(range(20, count - 50), 2),
    )
    for number in range(count):
        if number == cut_step and log in ("two files", "purged"):
            life.fill_a_segment()
        if number == cut_step + 100:
            life.restart_all()
        if number == backup_step:
            save_snapshot(life.member.channel, directory / "backup.db", life.root.metadata)
        if number == stale_step:
            stale = {
                member: shutil.copy(database_of(member.data), directory / f"{member.name}.stale")
                for member in members
            }
        if number == count - 60 and lagging:
            lagging.kill()
            life.revision()
        for member in members if number >= count - 40 else ():
            earlier[member] = [*earlier[member][-20:], database_of(member.data).read_bytes()]
            earlier[member] = [*dict.fromkeys(earlier[member])]
        life.step()
    life.catch_up()
    life.stop_watching()
    truth, running = Truth.of(life.root), [member for member in members if member is not lagging]
    for member in running:  # so that each has all entries
        session = Session(member, *(("root", "root") if life.root.metadata else ()))
        session.soon("KV/Range", pb.RangeRequest(key=b"none"))
    is_killed = len(members) > 1 or random.random() < 0.6
    for member in running:
        member.kill() if is_killed else stop(member)
    changes = defaultdict(list)
    for event in life.events:
        changes[event.kv.key].append(event.kv.mod_revision)
    is_purged = not all(any(member.data.glob("member/wal/0000000000000000-*.wal")) for member in members)
    return Aged(system, members, truth, changes, directory / "backup.db", stale, earlier, lagging, is_purged)
