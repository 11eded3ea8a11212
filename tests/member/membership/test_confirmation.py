"""A change of the voters is answered only after a majority of the new voters has applied it."""

from types import SimpleNamespace

from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.errors import TimedOut
from miniraft.member.host import PeerUnreachableError
from miniraft.member.membership.confirmation import confirm_change
from miniraft.pb.peer_pb2 import SpaceAnswer
from miniraft.raft.state import ConfigState
from tests.support.memory_service import VirtualHost

CHANGE_INDEX = 10


class Peers(VirtualHost):
    """Member 1 has applied the change. The peers that `applied` lacks are unreachable."""

    def __init__(self, config, applied):
        super().__init__()
        self.applied, self.outcomes = applied, []
        raft = SimpleNamespace(applied=CHANGE_INDEX, config=config)
        member = SimpleNamespace(member_id=1, raft=raft, requests=SimpleNamespace(timeout_ms=7000))
        InlineTask(confirm_change(member, self), lambda _result, error: self.outcomes.append(error))

    def call_peer(self, member_id, method, question, timeout_ms):
        answer = InlineFuture()
        if member_id in self.applied:
            answer.resolve(SpaceAnswer(applied_index=self.applied[member_id]).SerializeToString())
        else:
            answer.fail(PeerUnreachableError())
        return answer


def test_half_of_the_voters_are_not_enough():
    peers = Peers(ConfigState((1, 2, 3, 4)), {2: CHANGE_INDEX, 3: CHANGE_INDEX - 1})
    peers.pass_time(1000)
    assert peers.outcomes == []
    peers.applied[3] = CHANGE_INDEX
    peers.pass_time(100)
    assert peers.outcomes == [None]


def test_a_learner_does_not_count_itself_and_the_wait_times_out():
    peers = Peers(ConfigState((2, 3, 4), (1,)), {2: CHANGE_INDEX})
    peers.pass_time(7000)
    assert [*map(type, peers.outcomes)] == [TimedOut]
