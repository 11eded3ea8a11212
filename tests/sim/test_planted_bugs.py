"""The checkers find bugs planted in Raft, the log and the store within a few seeds."""

from dataclasses import replace

import pytest

from miniraft.member import committed, member
from miniraft.member.proposals import ProposalBuffer
from miniraft.member.requests import Requests
from miniraft.member.writes import WriteRequests
from miniraft.raft import election, following, proposals, raft, read_index, replication
from miniraft.raft import ready as ready_module
from miniraft.raft.message import AppendEntries, ForwardProposals, VoteResult
from miniraft.raft.quorum import majority_index
from miniraft.raft.read_index import ReadState
from miniraft.raft.state import Role
from miniraft.sim.options import Options
from miniraft.storage.keyspace.keyspace import Keyspace
from miniraft.storage.log.write_ahead_log import WriteAheadLog
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket
from tests.sim.planted import expect_violation

pytestmark = pytest.mark.slow


def test_voting_twice_in_a_term(monkeypatch):
    def refusal(raft, message):
        up_to_date = raft.log.is_up_to_date(message.last_index, message.last_term)
        return None if up_to_date else VoteResult.LOG_BEHIND

    monkeypatch.setattr(election, "_refusal_of_candidate", refusal)
    contested = Options(
        nodes=5,
        safety_ms=8_000,
        delay_us=(20_000, 120_000),
        drop_share=0.05,
        clients=2,
        pre_vote=False,
        check_quorum=False,
        crash_rate=0,
        all_crash_rate=1,
        fault_ms=(50, 300),
    )
    expect_violation("votes twice", contested)


def test_voting_for_a_log_that_is_behind(monkeypatch):
    def refusal(raft, message):
        taken = message.term == raft.term and raft.vote not in (0, message.sender)
        return VoteResult.ALREADY_VOTED if taken else None

    monkeypatch.setattr(election, "_refusal_of_candidate", refusal)
    expect_violation("votes for a log that ends at")


def test_acknowledging_before_it_is_durable(monkeypatch):
    def take_messages(raft, ready):
        ready.messages = raft.outbox.messages + raft.outbox.messages_after_persist
        raft.outbox.messages, raft.outbox.messages_after_persist = [], []

    monkeypatch.setattr(ready_module, "_take_messages", take_messages)
    expect_violation("counts as committed")


def test_member_that_does_not_hold_messages_for_the_log(monkeypatch):
    always_durable = property(lambda self: self._persist_sequence, lambda self, sequence: None)
    monkeypatch.setattr(member.Member, "_durable_sequence", always_durable, raising=False)
    expect_violation("counts as committed")


def test_losing_term_and_vote(monkeypatch):
    append = WriteAheadLog.append
    monkeypatch.setattr(
        WriteAheadLog,
        "append",
        lambda self, hard_state, entries, snapshot=None: append(self, None, entries, snapshot),
    )
    expect_violation("durability: ")


def test_log_that_is_not_synced(monkeypatch):
    def sync(self):
        self._synced_offset = self._offset

    monkeypatch.setattr(WriteAheadLog, "sync", sync)
    expect_violation(["durability: ", "refuses to start"])


def test_committing_entries_of_earlier_terms_by_counting(monkeypatch):
    def advance_commit(raft):
        match = {voter: follower.match for voter, follower in raft.replication.followers.items()}
        match[raft.member_id] = raft.durability.index
        index = majority_index([match[voter] for voter in raft.config.voters])
        if index > raft.log.committed:
            raft.log.commit_to(index)
            raft.replication.append_due = True

    monkeypatch.setattr(replication, "advance_commit", advance_commit)
    slow = Options(
        nodes=5,
        crash_rate=1.0,
        partition_rate=0.5,
        delay_us=(1_000, 50_000),
        max_append_bytes=1,
        max_inflight_appends=1,
    )
    expect_violation("by counting replicas", slow)


def test_applying_before_commit(monkeypatch):
    monkeypatch.setattr(ready_module, "_deliverable", lambda raft, change: raft.durability.index)
    expect_violation("counts as committed")


def test_applying_before_the_entry_is_durable_locally(monkeypatch):
    monkeypatch.setattr(ready_module, "_deliverable", lambda raft, change: raft.log.committed)
    expect_violation("before its own disk had it")


def test_confirming_a_read_with_a_minority(monkeypatch):
    monkeypatch.setattr(read_index, "_is_confirmed", lambda raft, number: True)
    isolated = Options(
        nodes=5,
        check_quorum=False,
        after_append_rate=1,
        partition_rate=0,
        crash_rate=0,
        all_crash_rate=0,
        lease_clients=0,
    )
    expect_violation("stale read", isolated)


def test_reading_without_read_index(monkeypatch):
    def request(raft, context):
        raft.outbox.read_states.append(ReadState(context, raft.log.applied))

    monkeypatch.setattr(read_index, "request", request)
    expect_violation("stale read")


def test_appending_without_checking_the_previous_entry(monkeypatch):
    def accept(raft, message):
        log, previous = raft.log, message.previous_index
        if message.entries and log.committed < previous <= log.last_index:
            log.truncate(previous)
            raft.durability.truncate(previous)
            if message.entries[0].term >= log.last_term:
                log.append(message.entries)
        following.acknowledge(raft, log.last_index)

    monkeypatch.setattr(following, "_reject_mismatch", accept)
    divided = Options(
        safety_ms=8_000,
        delay_us=(20_000, 120_000),
        think_us=(500, 4_000),
        pre_vote=False,
        check_quorum=False,
        isolated_leader_rate=1,
        partition_rate=0,
        lease_clients=0,
    )
    expect_violation("log matching", divided)


def test_a_follower_that_commits_beyond_the_last_new_entry(monkeypatch):
    def append_entries(raft, message):
        following.handle_append_entries(raft, message)
        is_accepted = raft.log.term(message.previous_index) == message.previous_term
        if is_accepted and raft.following.installing is None and message.commit > raft.committed:
            raft.log.commit_to(min(message.commit, raft.last_index))

    monkeypatch.setitem(raft.HANDLERS[Role.FOLLOWER], AppendEntries, append_entries)
    small_batches = Options(
        safety_ms=5_000,
        max_append_bytes=128,
        max_inflight_appends=256,
        drop_share=0.05,
        disk_hang_rate=2,
        fault_ms=(10, 300),
    )
    expect_violation("following: ", small_batches)


CHANGING_LEADERS = Options(  # messages from followers arrive late, often after a change of leader
    think_us=(500, 4_000),
    lease_clients=0,
    late_share=0.2,
    drop_share=0.05,
    duplicate_share=0.05,
    crash_rate=0,
    all_crash_rate=0,
    stop_rate=0,
    pause_rate=0,
    partition_rate=0,
    isolated_leader_rate=0,
    disk_full_rate=0,
    disk_hang_rate=0,
    disk_failure_rate=0,
    disconnect_rate=0,
    transfer_rate=5,
)


def test_accepting_proposals_of_an_earlier_term(monkeypatch):
    valid = raft._VALID_IN_A_LATER_TERM | {ForwardProposals}
    monkeypatch.setattr(raft, "_VALID_IN_A_LATER_TERM", valid)
    expect_violation("is in the log twice", replace(CHANGING_LEADERS, echo_share=1, late_share=0))


def test_accepting_a_message_with_proposals_twice(monkeypatch):
    monkeypatch.setattr(proposals.Received, "seen", property(lambda self: 0, lambda self, number: None))
    expect_violation("is in the log twice", CHANGING_LEADERS)


def test_proposing_again_before_an_entry_of_the_term_is_applied(monkeypatch):
    leader_changed = Requests.leader_changed

    def propose_again(self, leader):
        self.writes.term_applied(self._raft.term)
        leader_changed(self, leader)

    monkeypatch.setattr(Requests, "leader_changed", propose_again)
    expect_violation("is in the log twice", CHANGING_LEADERS)


def test_proposing_again_what_a_snapshot_may_hold(monkeypatch):
    monkeypatch.setattr(ProposalBuffer, "snapshot_installed", lambda self: None)
    behind = replace(
        CHANGING_LEADERS, snapshot_count=5, catchup_entries=1, partition_rate=1, isolated_leader_rate=0.5
    )
    expect_violation("is in the log twice", behind)


def test_not_proposing_again_what_was_lost_with_a_leader(monkeypatch):
    monkeypatch.setattr(ProposalBuffer, "term_applied", lambda self, term: [])
    expect_violation("fails because the leader crashed")


def test_answering_twice(monkeypatch):
    monkeypatch.setattr(
        WriteRequests, "take", lambda self, request_id: self._waiting.get(request_id, (None,))[0]
    )
    expect_violation("answers twice")


def test_never_answering(monkeypatch):
    monkeypatch.setattr(WriteRequests, "take", lambda self, request_id: None)
    monkeypatch.setattr(WriteRequests, "tick", lambda self, raft, now_ms: self._buffer.resume())
    expect_violation("liveness")


def test_never_campaigning_again(monkeypatch):
    tick = election.tick

    def lazy_tick(raft):
        if raft.term < 2:
            tick(raft)

    monkeypatch.setattr(election, "tick", lazy_tick)
    expect_violation("liveness")


def test_store_that_loses_a_change_in_its_commit(monkeypatch):
    write_commit = MemoryStore.write_commit

    def forgetful(self, commit):
        keys = [key for key in commit.changes if key[0] == Bucket.KEY]
        if len(keys) > 3:
            del commit.changes[keys[1]]
        write_commit(self, commit)

    monkeypatch.setattr(MemoryStore, "write_commit", forgetful)
    expect_violation(["the keyspaces of", "is at revision"])


def test_applied_index_that_is_not_in_the_commit(monkeypatch):
    store_index, store_position = committed.store_index, committed.store_position
    monkeypatch.setattr(committed, "store_index", lambda store, index: store_index(store, index - 1))
    monkeypatch.setattr(
        committed, "store_position", lambda store, index, term: store_position(store, max(index - 1, 1), term)
    )
    expect_violation("is at revision")


def test_keyspace_that_differs_between_members(monkeypatch):
    put = Keyspace.put
    counted = []

    def put_wrongly(self, request, is_awaited):
        counted.append(request)
        if len(counted) % 50 == 0:
            request.value = b"wrong"
        return put(self, request, is_awaited)

    monkeypatch.setattr(Keyspace, "put", put_wrongly)
    expect_violation(["the keyspaces of", "but the model has"])
