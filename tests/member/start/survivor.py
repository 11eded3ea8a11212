"""The log and the keyspace of a member that has survived its cluster, and its forced start."""

from random import Random

from miniraft.api.operations import COMMANDS
from miniraft.member.commands import RequestKind
from miniraft.member.config import MemberConfig
from miniraft.member.membership.member_list import MemberInfo, config_of, write_member
from miniraft.member.position import store_config, store_position
from miniraft.member.proposals import encode_proposal
from miniraft.member.start.restore import restore_member
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.raft.entry import Entry, EntryKind
from miniraft.raft.state import ConfigState, HardState, RaftConfig, SnapshotMetadata
from miniraft.storage.log.records import WalMetadata
from miniraft.storage.log.recovery import RecoveredLog
from miniraft.storage.memory_store import MemoryStore
from tests.member.harness import put

TERM = 4
START, APPLIED, COMMITTED = 10, 12, 14


def info(member_id, **changes):
    member = MemberInfo(member_id, f"n{member_id}", (f"http://n{member_id}:2380",), ("http://c:1",), False)
    return member._replace(**changes)


THREE = (info(1), info(2), info(3))


def store_of(members, applied=APPLIED, term=TERM):
    store = MemoryStore()
    for member in members:
        write_member(store, member)
    store_config(store, config_of(members))
    store_position(store, applied, term)
    return store


def put_entry(index, term=TERM):
    data = encode_proposal(index, RequestKind.PUT, put(b"k%d" % index))
    return Entry(term, index, EntryKind.NORMAL, data)


def change(index, kind, member_id, **fields):
    data = ConfigChange(kind=kind, member_id=member_id, **fields).SerializeToString()
    return Entry(TERM, index, EntryKind.CONFIG_CHANGE, data)


def log_of(*entries, commit=COMMITTED, members=THREE, term=TERM):
    """Returns the log of member 1 up to entry 16: the given entries, and puts at all other indexes."""
    given = {entry.index: entry for entry in entries}
    listed = [given.get(index) or put_entry(index) for index in range(START + 1, max([16, *given]) + 1)]
    snapshot = SnapshotMetadata(START, TERM, config_of(members))
    return RecoveredLog(WalMetadata(9, 1), HardState(term, 3, commit), snapshot, listed)


def start_with_plan(recovered, plan, store):
    """Starts a member with the plan in its log; checks that it replays the log and is elected."""
    last = plan.hard_state.commit + len(plan.changes)
    entries = [entry for entry in recovered.entries if entry.index <= plan.hard_state.commit]
    log = RecoveredLog(
        recovered.metadata,
        plan.hard_state._replace(commit=last),
        recovered.snapshot,
        [*entries, *plan.changes],
    )
    member = restore_member(
        MemberConfig(cluster_id=9, raft=RaftConfig(1), commands=COMMANDS), log, store, Random(1), 1 << 40, 0
    )
    drain(member)
    assert member.applied_snapshot.index == last
    assert member.applied_snapshot.config == ConfigState((1,))
    member.raft.campaign()
    drain(member)
    assert member.raft.role == "leader"
    return member


def drain(member):
    """Returns the member's replies. Log records are durable immediately, and messages are dropped."""
    replies = []
    while True:
        effects = member.drain()
        assert not effects.stop_reason
        replies += effects.replies
        if effects.persist is None:
            return replies
        member.persisted(effects.persist.sequence)
