"""The parts in which requests wait, each on its own: writes, the proposal buffer, and reads."""

import weakref

import pytest

from miniraft.member.commands import RequestKind
from miniraft.member.config import MemberConfig
from miniraft.member.effects import Replies
from miniraft.member.leadership import Connectivity
from miniraft.member.monitoring.counters import MemberMetrics
from miniraft.member.proposals import ProposalBuffer
from miniraft.member.reads import ReadRequests
from miniraft.member.writes import WriteRequests
from miniraft.raft.proposals import Refused
from miniraft.raft.read_index import ReadState
from miniraft.raft.state import RaftConfig
from tests.member.harness import FakeRaft

# Writes ------------------------------------------------------------------------------------
TIMEOUT_MS = 10


def writes(first_id=1):
    config = MemberConfig(1, RaftConfig(1, election_ticks=2), tick_ms=1, commit_time_ms=TIMEOUT_MS - 4)
    assert config.request_timeout_ms == TIMEOUT_MS
    return WriteRequests(config, first_id, Connectivity(TIMEOUT_MS), MemberMetrics(), Replies())


def add(requests, future, now_ms):
    requests.add(future, RequestKind.PUT, b"", b"", now_ms, 0)
    assert not requests._replies


def expired(requests, now_ms):
    requests.tick(FakeRaft(), now_ms)
    return [reply.future for reply in requests._replies]


def test_each_write_is_removed_once():
    requests = writes(100)
    add(requests, "a", 0)
    add(requests, "b", 5)
    assert requests.take(100) == "a"
    assert requests.take(100) is None
    assert expired(requests, 15) == ["b"]
    assert requests.take(101) is None
    assert len(requests) == 0


def test_requests_expire_after_the_whole_timeout_and_not_before():
    requests = writes()
    add(requests, "a", 3)
    assert expired(requests, 12) == []
    assert expired(requests, 13) == ["a"]


def test_a_withdrawn_write_is_forgotten_and_leaves_the_members_own_proposals_alone():
    class Client:
        pass

    requests, raft, client = writes(100), FakeRaft(), Client()
    add(requests, client, 0)
    requests.offer(raft)
    requests.withdraw(client)
    requests.add_own(RequestKind.ALARM, b"")
    requests.offer(raft)
    assert len(raft.proposed) == 2
    reference = weakref.ref(requests.take(100))
    del client
    requests.tick(raft, 1)
    assert reference() is None


def test_request_ids_wrap_around_and_skip_zero():
    requests = writes((1 << 64) - 1)
    assert [requests.next_id(), requests.next_id()] == [(1 << 64) - 1, 1]
    assert writes(0).next_id() == 1


# Buffer ------------------------------------------------------------------------------------
@pytest.fixture
def waiting():
    """The ids of the requests that clients are waiting for."""
    return {1, 2, 3, 4}


@pytest.fixture
def buffer(waiting):
    return ProposalBuffer(waiting.__contains__)


def test_accepted_proposals_are_not_offered_again(buffer):
    raft = FakeRaft()
    for number in range(3):
        buffer.add(number, b"%d" % number)
    buffer.offer(raft)
    buffer.offer(raft)
    assert raft.proposed == [[b"0", b"1", b"2"]]
    assert not buffer


def test_an_accepted_proposal_counts_towards_the_size_until_it_is_answered(buffer):
    buffer.add(1, b"one")
    buffer.add(9, b"without a client")
    buffer.offer(FakeRaft())
    assert buffer.size_bytes == 3
    assert buffer.awaits_entries
    buffer.answered(1)
    assert buffer.size_bytes == 0
    assert not buffer.awaits_entries


def test_a_discarded_proposal_frees_its_size_wherever_it_waits(buffer):
    buffer.add(1, b"accepted")
    buffer.offer(FakeRaft())
    buffer.add(2, b"queued")
    buffer.add_change(3, b"change")
    assert [*map(buffer.discard, (1, 2, 3))] == [False, True, True]
    assert buffer.size_bytes == 0


def test_a_refused_proposal_is_in_no_snapshot_and_survives_the_next_leader_change(buffer):
    raft = FakeRaft(forward_number=11)
    buffer.add(1, b"one")
    buffer.offer(raft)
    buffer.snapshot_installed()
    buffer.refused([Refused(accepted=10, last=11)])
    buffer.resume()
    buffer.offer(raft)
    assert buffer.term_applied(2) == []
    assert buffer.queued_ids == [1]


def test_a_dropped_proposal_is_offered_again_after_resume(buffer):
    raft = FakeRaft(capacity=0)
    buffer.add(1, b"one")
    buffer.offer(raft)
    raft.capacity = 1
    buffer.offer(raft)
    assert raft.proposed == []
    buffer.resume()
    buffer.offer(raft)
    assert raft.proposed == [[b"one"]]


def test_a_large_buffer_is_offered_in_batches_and_keeps_the_dropped_ones(buffer):
    raft = FakeRaft(capacity=5)
    for number in range(11, 19):
        buffer.add(number, bytes(400 * 1024))
    buffer.offer(raft)
    assert [len(batch) for batch in raft.proposed] == [2, 2]
    assert buffer.size_bytes == 4 * 400 * 1024
    assert not buffer.discard(14)
    assert buffer.discard(15)


def test_a_single_entry_may_exceed_the_batch(buffer):
    raft = FakeRaft()
    buffer.add(1, bytes(3 * 1024 * 1024))
    buffer.add(2, b"x")
    buffer.offer(raft)
    assert [len(batch) for batch in raft.proposed] == [1, 1]


def test_membership_changes_are_offered_singly_after_other_proposals_and_do_not_block_them(buffer):
    raft = FakeRaft(capacity=2)
    buffer.add_change(1, b"first change")
    buffer.add_change(2, b"second change")
    buffer.add(3, b"put")
    buffer.offer(raft)
    assert raft.proposed == [[b"put"], [b"first change"]]
    raft.capacity = 2
    buffer.add(4, b"another put")
    buffer.offer(raft)
    assert raft.proposed[2:] == [[b"another put"]]
    assert buffer.discard(2)
    assert not buffer


def test_an_entry_of_a_later_term_requeues_earlier_proposals_in_order(buffer):
    raft = FakeRaft()
    buffer.add(1, b"one")
    buffer.add(2, b"two")
    buffer.offer(raft)
    raft.term = 2
    buffer.add(3, b"three")
    buffer.offer(raft)
    buffer.add(4, b"four")
    assert buffer.term_applied(1) == []
    assert buffer.term_applied(2) == []
    buffer.offer(raft)
    assert raft.proposed == [[b"one", b"two"], [b"three"], [b"one", b"two", b"four"]]


def test_a_proposal_that_may_be_in_a_snapshot_fails_in_the_next_term_and_is_not_offered_again(buffer):
    raft = FakeRaft()
    buffer.add(1, b"one")
    buffer.offer(raft)
    buffer.snapshot_installed()
    buffer.add(2, b"two")
    buffer.offer(raft)
    assert buffer.term_applied(1) == []
    assert buffer.term_applied(2) == [1]
    buffer.offer(raft)
    assert raft.proposed == [[b"one"], [b"two"], [b"two"]]


def test_a_proposal_that_the_leader_refuses_is_offered_again_later(buffer):
    raft = FakeRaft(forward_number=11)
    buffer.add(1, b"one")
    buffer.offer(raft)
    buffer.add(2, b"two")
    buffer.offer(raft)
    buffer.refused([Refused(accepted=11, last=12)])
    buffer.offer(raft)
    assert raft.proposed == [[b"one"], [b"two"]]
    buffer.resume()
    buffer.offer(raft)
    assert raft.proposed[2:] == [[b"two"]]


def test_a_proposal_refused_along_with_a_membership_change_is_retried_immediately(buffer):
    raft = FakeRaft(forward_number=11)
    buffer.add_change(1, b"change")
    buffer.offer(raft)
    buffer.add(2, b"put")
    buffer.offer(raft)
    buffer.refused([Refused(accepted=10, last=12)])
    buffer.offer(raft)
    assert raft.proposed[2:] == [[b"put"]]
    buffer.resume()
    buffer.offer(raft)
    assert raft.proposed[3:] == [[b"change"]]


# Reads -------------------------------------------------------------------------------------
@pytest.fixture
def reads():
    contexts = iter(range(1, 1000))
    return ReadRequests(contexts.__next__, timeout_ms=100, retry_ms=20)


def test_a_read_does_not_join_a_round_that_began_before_it(reads):
    raft = FakeRaft()
    reads.add("a", 0)
    reads.ask(raft, 0)
    reads.add("b", 1)
    reads.ask(raft, 1)
    assert raft.read_contexts == [1]
    reads.answered([ReadState(1, 5)], 2)
    assert reads.take_applied(5) == ["a"]
    reads.ask(raft, 2)
    reads.answered([ReadState(2, 5)], 3)
    assert reads.take_applied(5) == ["b"]


def test_a_confirmed_read_waits_until_the_index_is_applied(reads):
    raft = FakeRaft()
    reads.add("a", 0)
    reads.ask(raft, 0)
    reads.answered([ReadState(1, 5)], 0)
    assert reads.take_applied(4) == []
    assert reads.take_applied(5) == ["a"]


def test_a_response_to_any_attempt_confirms_its_round_but_no_later_one(reads):
    raft = FakeRaft()
    reads.add("a", 0)
    reads.ask(raft, 0)
    reads.ask(raft, 19)
    reads.ask(raft, 20)
    assert raft.read_contexts == [1, 2]
    reads.answered([ReadState(1, 5)], 21)
    reads.add("b", 22)
    reads.ask(raft, 22)
    reads.answered([ReadState(2, 5)], 23)  # answers a request sent before b arrived
    assert reads.take_applied(9) == ["a"]


def test_a_failed_round_is_retried_after_a_delay(reads):
    raft = FakeRaft()
    reads.add("a", 0)
    reads.ask(raft, 0)
    reads.answered([ReadState(1, -1)], 0)
    reads.ask(raft, 1)
    assert raft.read_contexts == [1]
    reads.ask(raft, 60)
    assert raft.read_contexts == [1, 2]


def test_reads_expire_wherever_they_wait(reads):
    raft = FakeRaft()
    reads.add("confirmed", 0)
    reads.ask(raft, 0)
    reads.answered([ReadState(1, 50)], 0)
    reads.add("asked", 10)
    reads.ask(raft, 10)
    reads.add("waiting", 20)
    expired = [reads.take_expired(now_ms) for now_ms in (99, 100, 110, 119, 120)]
    assert expired == [[], ["confirmed"], ["asked"], [], ["waiting"]]
    assert reads.take_applied(50) == []


def test_a_round_is_retried_immediately_only_with_a_different_leader(reads):
    raft = FakeRaft()
    reads.add("a", 0)
    reads.ask(raft, 0)
    for leader in (0, 1):
        reads.leader_changed(leader)
        reads.ask(raft, 0)
    assert raft.read_contexts == [1]
    reads.leader_changed(2)
    reads.ask(raft, 0)
    assert raft.read_contexts == [1, 2]
    reads.answered([ReadState(2, 5)], 0)
    assert reads.take_applied(5) == ["a"]


def test_only_the_failure_of_the_latest_attempt_hastens_the_retry():
    raft = FakeRaft()
    reads = ReadRequests(iter(range(1, 10)).__next__, timeout_ms=7000, retry_ms=500)
    reads.add("a", 0)
    reads.ask(raft, 0)
    reads.answered([ReadState(1, -1)], 0)
    assert reads
    reads.ask(raft, 50)
    reads.answered([ReadState(1, -1)], 50)
    reads.ask(raft, 100)
    assert raft.read_contexts == [1, 2]


def test_neither_a_foreign_nor_a_repeated_response_confirms_a_round(reads):
    reads.add("a", 0)
    reads.ask(FakeRaft(), 0)
    reads.answered([ReadState(2, 3), ReadState(1, 5), ReadState(1, 6)], 0)
    assert reads.take_applied(4) == []
    assert reads.take_applied(5) == ["a"]
    assert reads.take_expired(100) == []
