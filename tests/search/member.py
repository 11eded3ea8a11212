"""One member of the search. Time is left out: any timer may run out at any moment."""

from dataclasses import replace
from types import SimpleNamespace
from typing import NamedTuple

from miniraft.member.identity.ids import DirectoryIdentity
from miniraft.member.identity.recognition import Recognition
from miniraft.member.membership.member_list import MemberInfo
from miniraft.member.proposals import ProposalBuffer
from miniraft.raft.entry import EntryKind
from miniraft.raft.log import RestoredState
from miniraft.raft.message import InstallSnapshot, RequestVote
from miniraft.raft.observation import LeaderElected, RecoveryFinished
from miniraft.raft.progress import Contact
from miniraft.raft.raft import Raft
from miniraft.raft.state import ConfigChangeKind, ConfigState, HardState, RaftConfig, Role, SnapshotMetadata

NAMES = " abcde"  # by member id


def names_of(ids):
    return "".join(NAMES[member_id] for member_id in ids)


class Keyspace(NamedTuple):
    position: SnapshotMetadata
    reports: frozenset = frozenset()  # (member id, held index)


class Disk(NamedTuple):
    hard_state: HardState
    snapshot: SnapshotMetadata
    entries: tuple
    keyspace: Keyspace  # written only by a report or a compaction: as late as can be
    is_catching_up: bool = False


class Counter:
    """Stands in for randomness: no number comes twice, whatever becomes of the disk."""

    def __init__(self):
        self.count = 0

    def getrandbits(self, _bits):
        self.count += 1
        return self.count

    def randrange(self, first, end=None):
        return 0 if end is None else first


def _is_waiting(_request_id):
    return True


def numbers_in(data):
    """Returns kind and member id of a membership change, or member id and held index of a report."""
    return tuple(map(int, data.split()[2:]))


def _removed_by(data):
    kind, member_id = numbers_in(data)
    return member_id if kind == ConfigChangeKind.REMOVE else 0


class Member:
    """Each public method but `handle` and `introduce` is an event."""

    def __init__(self, member_id, config: ConfigState, **settings):
        self.settings = RaftConfig(member_id, **settings)
        self.random = Counter()
        first = SnapshotMetadata(1, 1, config)
        self.sent, self.facts = [], []
        self.start(Disk(HardState(1, 0, 1), first, (), Keyspace(first)))

    def handle(self, event, *arguments):
        """Returns the messages that an event causes, each with a keyspace or None, and the facts."""
        getattr(self, event)(*arguments)
        self._run()
        self._reset_timers()
        result = self.sent, tuple(self.facts)
        self.sent, self.facts = [], []
        return result

    # Events -------------------------------------------------------------------------------------
    def start(self, disk=None):
        """A crash and a restart, on its own disk or on a copy."""
        self.disk = disk = disk or self.disk
        self.keyspace, self.received = disk.keyspace, None
        applied, _, config = self.keyspace.position
        restored = RestoredState(disk.hard_state, disk.snapshot, disk.entries, applied, config)
        start_id = self.random.getrandbits(64)
        self.raft = Raft(self.settings, restored, self.random, start_id=start_id, removed_by=_removed_by)
        self.raft.snapshot_available(self.keyspace.position)
        self.buffer = ProposalBuffer(_is_waiting)
        self.unsynced, self.is_stalled = [], False
        if disk.is_catching_up:
            self.raft.recover()

    def receive(self, message, keyspace):
        if isinstance(message, RequestVote) and not message.saw_disconnect:
            self.raft.timer.elapsed = self.settings.election_ticks
        self.raft.step(message)
        if keyspace is not None and self.raft.following.installing == keyspace.position:
            self.received = keyspace

    def time_out(self):
        self.raft.campaign()

    def lose_leader(self):
        self.raft.report_disconnected(self.raft.leader)

    def miss_leader(self):
        self.raft.ticks = self.settings.election_ticks
        self.raft.tick()

    def tick(self):
        self.raft.tick()
        self.buffer.resume()
        if self.buffer.awaits_entries:
            self.raft.check_forwarded()

    def check_quorum(self):
        self.raft.timer.elapsed = self.settings.election_ticks
        self.raft.tick()
        for follower in self.raft.replication.followers.values():  # until its next reply
            follower.contact = Contact()

    def write(self, number):
        self.buffer.add(number, b"%d write" % number)

    def change(self, number, kind, member_id):
        self.buffer.add_change(number, b"%d change %d %d" % (number, kind, member_id))

    def read(self, number):
        self.raft.read_index(number)

    def hand_over(self, target):
        self.raft.transfer_leadership(target)

    def stall(self, is_stalled):
        self.is_stalled = is_stalled

    def report(self, number):
        self.disk = self.disk._replace(keyspace=self.keyspace)
        self.buffer.add(number, b"%d report %d %d" % (number, self.raft.member_id, self.raft.applied))

    def compact(self):
        disk, position = self.disk, self.keyspace.position
        entries = disk.entries[position.index - disk.snapshot.index :]
        self.disk = disk._replace(snapshot=position, entries=entries, keyspace=self.keyspace)
        self.raft.snapshot_available(position)
        self.raft.compact(position.index)

    def meet(self, introduction):
        is_listed = introduction.member_id in self.raft.config.members
        self._recognition().meet(introduction, is_listed=is_listed)

    def introduce(self):
        return self._recognition().introduce(0)

    def _recognition(self):
        raft, reports = self.raft, self.keyspace.reports
        held = dict(sorted(reports))
        members = [
            MemberInfo(
                member_id,
                "",
                (),
                (),
                member_id in raft.config.learners,
                1 << 63 | member_id,
                held.get(member_id, 0),
            )
            for member_id in raft.config.members
        ]
        cluster = SimpleNamespace(members=lambda: members, is_removed=lambda _: False)
        directory = DirectoryIdentity(1 << 63 | raft.member_id, is_catching_up=self.disk.is_catching_up)
        state = (raft.last_index, raft.leader != 0)
        return Recognition((1, raft.member_id), "", directory, cluster, lambda: state, raft)

    # What `member/member.py` and its driver do --------------------------------------------------
    def _reset_timers(self):
        self.raft.ticks = self.raft.timer.elapsed = self.raft.durability.stalled_ticks = 0
        self.raft.timer.timeout = self.settings.election_ticks
        for follower in self.raft.replication.followers.values():
            is_silent = follower.contact.silent_ticks > self.settings.election_ticks
            follower.contact = Contact() if is_silent else Contact(silent_ticks=0)
        if self.raft.transfer is not None:
            self.raft.transfer.elapsed = 0

    def _run(self):
        raft = self.raft
        while True:
            while self.unsynced and not self.is_stalled:
                self._sync(self.unsynced.pop(0))
            if raft.recovery is not None and raft.role != Role.LEADER:
                self._reset_timers()
                raft.tick()  # ends the recovery as early as can be
            self.disk = self.disk._replace(is_catching_up=raft.recovery is not None)
            if raft.leader:
                self.buffer.offer(raft)
            if (ready := raft.ready()) is None:
                return
            self._observe(ready)
            self._send(ready.messages)
            if ready.persists or (self.unsynced and ready.messages_after_persist):
                self.unsynced.append(replace(ready, messages=(), committed=(), observations=()))
            else:
                self._send(ready.messages_after_persist)
            self.buffer.refused(ready.refused)
            for entry in ready.committed:
                self._apply(entry)

    def _observe(self, ready):
        raft, log = self.raft, self.raft.log
        self.facts += [("read", *state) for state in ready.read_states]
        for seen in ready.observations:
            if isinstance(seen, LeaderElected):
                terms = tuple(map(log.term, range(log.last_index + 1)))
                self.facts.append(("elected", raft.member_id, seen.term, terms))
            elif isinstance(seen, RecoveryFinished):
                self.facts.append(("recovered", raft.member_id))

    def _send(self, messages):
        for message in messages:
            if isinstance(message, InstallSnapshot):
                self.sent.append((replace(message, snapshot=self.keyspace.position), self.keyspace))
                self.raft.report_snapshot_sent(message.receiver, True)
            else:
                self.sent.append((message, None))

    def _sync(self, ready):
        disk = self.disk._replace(hard_state=ready.hard_state or self.disk.hard_state)
        if ready.snapshot is not None:
            self.keyspace, self.received = self.received, None
            disk = disk._replace(snapshot=ready.snapshot, entries=(), keyspace=self.keyspace)
            self.buffer.snapshot_installed()
            self.buffer.term_applied(ready.snapshot.term)
            self.raft.snapshot_installed(ready.snapshot)
            self.raft.snapshot_available(ready.snapshot)
        if ready.entries:
            kept = disk.entries[: ready.entries[0].index - disk.snapshot.index - 1]
            disk = disk._replace(entries=(*kept, *ready.entries))
        self.disk = disk
        self.raft.persisted(ready.sequence)
        self._send(ready.messages_after_persist)

    def _apply(self, entry):
        (_, term, config), reports = self.keyspace
        if entry.term != term:
            self.buffer.term_applied(entry.term)
        if entry.kind == EntryKind.CONFIG_CHANGE:
            config = self.raft.apply_config_change(*numbers_in(entry.data))
        elif b"report" in entry.data:
            reports |= {numbers_in(entry.data)}
        if entry.data:
            self.buffer.answered(int(entry.data.split()[0]))
        self.keyspace = Keyspace(SnapshotMetadata(entry.index, entry.term, config), reports)
        self.raft.advance_applied(entry.index)
        self.facts.append(("applied", entry, self.raft.term))
