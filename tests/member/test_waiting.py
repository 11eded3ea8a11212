"""The parts in which requests wait: pending, buffer, reads, log cuts."""

import pytest

from miniraft.member.commands import RequestKind
from miniraft.member.compaction import LogCompactor
from miniraft.member.config import MemberConfig
from miniraft.member.effects import Replies
from miniraft.member.figures import MemberFigures
from miniraft.member.leadership import Connectivity
from miniraft.member.proposals import ProposalBuffer
from miniraft.member.reads import ReadRequests
from miniraft.member.writes import WriteRequests
from miniraft.raft.entry import Entry
from miniraft.raft.log import RaftLog
from miniraft.raft.proposals import Refused
from miniraft.raft.read_index import ReadState
from miniraft.raft.state import ConfigState, ProposalDropped, RaftConfig, SnapshotMetadata


class RaftEar:
    """Notes what it is asked; takes proposals while `room` lasts."""

    leader = 1
    term = 1

    def __init__(self, room=1000, message=0):
        self.room = room
        self.message = message  # the number of the next one in which proposals are passed on; 0: it leads
        self.taken = []
        self.asked = []

    def propose(self, payloads):
        if len(payloads) > self.room:
            raise ProposalDropped("no room")
        self.room -= len(payloads)
        self.taken.append(list(payloads))
        number = self.message
        self.message += bool(number)
        return number

    def propose_config_change(self, payload):
        return self.propose([payload])

    def read_index(self, context):
        self.asked.append(context)


# Writes ------------------------------------------------------------------------------------
TIMEOUT_MS = 10


def writes(first_id=1):
    config = MemberConfig(1, RaftConfig(1, election_ticks=2), tick_ms=1, commit_time_ms=TIMEOUT_MS - 4)
    assert config.request_timeout_ms == TIMEOUT_MS
    return WriteRequests(config, first_id, Connectivity(TIMEOUT_MS), MemberFigures(), Replies())


def add(requests, future, now_ms):
    requests.add(future, RequestKind.PUT, b"", b"", now_ms, 0)
    assert not requests._replies


def expired(requests, now_ms):
    requests.tick(RaftEar(), now_ms)
    return [reply.future for reply in requests._replies]


def test_everybody_is_taken_out_once():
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


def test_ids_go_on_behind_the_largest():
    requests = writes((1 << 64) - 1)
    assert [requests.next_id(), requests.next_id()] == [(1 << 64) - 1, 1]
    assert writes(0).next_id() == 1


# Buffer ------------------------------------------------------------------------------------
@pytest.fixture
def waiting():
    """The requests for which somebody waits."""
    return {1, 2, 3, 4}


@pytest.fixture
def buffer(waiting):
    return ProposalBuffer(waiting.__contains__)


def test_what_raft_takes_is_not_offered_again(buffer):
    raft = RaftEar()
    for number in range(3):
        buffer.add(number, b"%d" % number)
    buffer.offer(raft)
    buffer.offer(raft)
    assert raft.taken == [[b"0", b"1", b"2"]]
    assert not buffer


def test_what_is_taken_takes_room_until_it_is_answered(buffer):
    buffer.add(1, b"one")
    buffer.add(9, b"nobody waits for it")
    buffer.offer(RaftEar())
    assert buffer.size_bytes == 3
    assert buffer.awaits_entries
    buffer.answered(1)
    assert buffer.size_bytes == 0
    assert not buffer.awaits_entries


def test_what_raft_drops_stays_until_it_may_take_more(buffer):
    raft = RaftEar(room=0)
    buffer.add(1, b"one")
    buffer.offer(raft)
    raft.room = 1
    buffer.offer(raft)
    assert raft.taken == []
    buffer.resume()
    buffer.offer(raft)
    assert raft.taken == [[b"one"]]


def test_a_large_buffer_goes_in_several_batches_and_only_the_rest_stays(buffer):
    raft = RaftEar(room=5)
    for number in range(11, 19):
        buffer.add(number, bytes(400 * 1024))
    buffer.offer(raft)
    assert [len(batch) for batch in raft.taken] == [2, 2]
    assert buffer.size_bytes == 4 * 400 * 1024
    assert not buffer.discard(14)
    assert buffer.discard(15)


def test_a_single_entry_may_exceed_the_batch(buffer):
    raft = RaftEar()
    buffer.add(1, bytes(3 * 1024 * 1024))
    buffer.add(2, b"x")
    buffer.offer(raft)
    assert [len(batch) for batch in raft.taken] == [1, 1]


def test_membership_changes_go_one_by_one_behind_the_rest_and_hold_up_nothing_else(buffer):
    raft = RaftEar(room=2)
    buffer.add_change(1, b"first change")
    buffer.add_change(2, b"second change")
    buffer.add(3, b"put")
    buffer.offer(raft)
    assert raft.taken == [[b"put"], [b"first change"]]
    raft.room = 2
    buffer.add(4, b"another put")
    buffer.offer(raft)
    assert raft.taken[2:] == [[b"another put"]]
    assert buffer.discard(2)
    assert not buffer


def test_an_entry_of_a_later_term_brings_back_what_was_taken_before_in_its_order(buffer):
    raft = RaftEar()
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
    assert raft.taken == [[b"one", b"two"], [b"three"], [b"one", b"two", b"four"]]


def test_what_may_be_in_a_snapshot_ends_with_the_next_term_and_is_not_offered_again(buffer):
    raft = RaftEar()
    buffer.add(1, b"one")
    buffer.offer(raft)
    buffer.snapshot_installed()
    buffer.add(2, b"two")
    buffer.offer(raft)
    assert buffer.term_applied(1) == []
    assert buffer.term_applied(2) == [1]
    buffer.offer(raft)
    assert raft.taken == [[b"one"], [b"two"], [b"two"]]


def test_what_the_leader_refuses_is_offered_again_later(buffer):
    raft = RaftEar(message=11)
    buffer.add(1, b"one")
    buffer.offer(raft)
    buffer.add(2, b"two")
    buffer.offer(raft)
    buffer.refused([Refused(accepted=11, last=12)])
    buffer.offer(raft)
    assert raft.taken == [[b"one"], [b"two"]]
    buffer.resume()
    buffer.offer(raft)
    assert raft.taken[2:] == [[b"two"]]


def test_what_was_refused_along_with_a_membership_change_need_not_wait(buffer):
    raft = RaftEar(message=11)
    buffer.add_change(1, b"change")
    buffer.offer(raft)
    buffer.add(2, b"put")
    buffer.offer(raft)
    buffer.refused([Refused(accepted=10, last=12)])
    buffer.offer(raft)
    assert raft.taken[2:] == [[b"put"]]
    buffer.resume()
    buffer.offer(raft)
    assert raft.taken[3:] == [[b"change"]]


# Reads -------------------------------------------------------------------------------------
@pytest.fixture
def reads():
    contexts = iter(range(1, 1000))
    return ReadRequests(contexts.__next__, timeout_ms=100, retry_ms=20)


def test_a_read_does_not_join_a_round_that_began_before_it(reads):
    raft = RaftEar()
    reads.add("a", 0)
    reads.ask(raft, 0)
    reads.add("b", 1)
    reads.ask(raft, 1)
    assert raft.asked == [1]
    reads.answered([ReadState(1, 5)], 2)
    assert reads.take_applied(5) == ["a"]
    reads.ask(raft, 2)
    reads.answered([ReadState(2, 5)], 3)
    assert reads.take_applied(5) == ["b"]


def test_a_confirmed_read_waits_until_the_index_is_applied(reads):
    raft = RaftEar()
    reads.add("a", 0)
    reads.ask(raft, 0)
    reads.answered([ReadState(1, 5)], 0)
    assert reads.take_applied(4) == []
    assert reads.take_applied(5) == ["a"]


def test_any_answer_to_a_repeated_question_will_do_and_none_from_before(reads):
    raft = RaftEar()
    reads.add("a", 0)
    reads.ask(raft, 0)
    reads.ask(raft, 19)
    reads.ask(raft, 20)
    assert raft.asked == [1, 2]
    reads.answered([ReadState(1, 5)], 21)
    reads.add("b", 22)
    reads.ask(raft, 22)
    reads.answered([ReadState(2, 5)], 23)  # late, and asked before b came
    assert reads.take_applied(9) == ["a"]


def test_a_failed_round_is_asked_again_after_a_moment(reads):
    raft = RaftEar()
    reads.add("a", 0)
    reads.ask(raft, 0)
    reads.answered([ReadState(1, -1)], 0)
    reads.ask(raft, 1)
    assert raft.asked == [1]
    reads.ask(raft, 60)
    assert raft.asked == [1, 2]


def test_reads_expire_wherever_they_wait(reads):
    raft = RaftEar()
    reads.add("confirmed", 0)
    reads.ask(raft, 0)
    reads.answered([ReadState(1, 50)], 0)
    reads.add("asked", 10)
    reads.ask(raft, 10)
    reads.add("waiting", 20)
    expired = [reads.take_expired(now_ms) for now_ms in (99, 100, 110, 119, 120)]
    assert expired == [[], ["confirmed"], ["asked"], [], ["waiting"]]
    assert reads.take_applied(50) == []


def test_only_another_leader_is_asked_at_once(reads):
    raft = RaftEar()
    reads.add("a", 0)
    reads.ask(raft, 0)
    for leader in (0, 1):
        reads.leader_changed(leader)
        reads.ask(raft, 0)
    assert raft.asked == [1]
    reads.leader_changed(2)
    reads.ask(raft, 0)
    assert raft.asked == [1, 2]
    reads.answered([ReadState(2, 5)], 0)
    assert reads.take_applied(5) == ["a"]


# Log cuts ----------------------------------------------------------------------------------
OLD, NEW = ConfigState((1,)), ConfigState((1, 2))


def log_to(last, data=b"", after=1):
    """A log whose entries go from `after` to `last`, each with this data."""
    log = RaftLog(after, 1)
    log.append([Entry(7, index, 0, data) for index in range(after + 1, last + 1)])
    return log


def cutter_of(snapshot_count, catchup_entries, applied, catchup_bytes=1_000_000):
    config = MemberConfig(
        1,
        RaftConfig(1),
        snapshot_count=snapshot_count,
        catchup_entries=catchup_entries,
        catchup_bytes=catchup_bytes,
    )
    return LogCompactor(config, log_start=1, applied=applied)


def test_cuts_come_every_snapshot_count_and_know_their_term_and_members():
    cutter, log = cutter_of(100, 10, SnapshotMetadata(1, 1, OLD)), log_to(210)
    cutter.applied(50, 2, OLD)
    cutter.applied(95, 2, NEW)
    cutter.applied(105, 3, NEW)
    assert cutter.committed(100, log) is None
    cut = cutter.committed(104, log)
    assert cut.first == SnapshotMetadata(94, 2, OLD)
    assert cut.available == SnapshotMetadata(104, 2, NEW)
    assert cutter.committed(203, log) is None
    assert cutter.committed(210, log).first == SnapshotMetadata(200, 3, NEW)


def test_large_entries_are_cut_earlier_and_fewer_are_kept():
    """1,800 puts of 1.4 MB took 2.5 GB: the number of entries bounds nothing."""
    cutter = cutter_of(10_000, 5_000, SnapshotMetadata(1, 1, OLD), catchup_bytes=100_000)
    log = log_to(100, data=bytes(10_000))
    assert cutter.committed(10, log) is None
    assert cutter.committed(11, log).first.index == 2
    assert cutter.committed(20, log) is None
    assert cutter.committed(90, log).first.index == 81


def test_an_entry_larger_than_all_that_may_be_kept_is_not_kept():
    cutter = cutter_of(100, 50, SnapshotMetadata(1, 1, OLD), catchup_bytes=100)
    assert cutter.committed(2, log_to(2, data=bytes(1000))).first.index == 2


def test_no_cut_where_the_membership_is_not_known_any_more():
    cutter = cutter_of(100, 50, SnapshotMetadata(120, 2, NEW))
    assert cutter.committed(165, log_to(200)) is None
    assert cutter.committed(170, log_to(200)).first.index == 120


def test_a_snapshot_begins_anew():
    cutter = cutter_of(100, 0, SnapshotMetadata(1, 1, OLD))
    cutter.restarted(SnapshotMetadata(500, 7, NEW))
    log = log_to(600, after=500)
    assert cutter.committed(599, log) is None
    assert cutter.committed(600, log).first == SnapshotMetadata(600, 7, NEW)
