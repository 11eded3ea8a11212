"""A follower has only a few calls about leases in progress; further questions share one."""

from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.errors import LeaderReplaced
from miniraft.member.leases.questions import MAX_CALLS, SharedQuestions
from miniraft.storage.steps import STEP_KEYS


class Follower:
    """Has asked about the leases 0 to `count`, each by itself."""

    def __init__(self, count, max_calls=0):
        self.calls, self.outcomes = [], {}
        shared = SharedQuestions(self._call, max_calls)
        self.tasks = [
            InlineTask(shared.ask([lease_id]), self._recorder(lease_id)) for lease_id in range(count)
        ]

    async def _call(self, lease_ids):
        self.calls.append((lease_ids, InlineFuture()))
        return await self.calls[-1][1]

    def _recorder(self, lease_id):
        return lambda answers, error: self.outcomes.update({lease_id: error or answers})


def test_waiting_questions_share_the_next_call_unless_their_client_is_gone():
    follower = Follower(MAX_CALLS + 3)
    assert len(follower.calls) == MAX_CALLS
    follower.tasks[MAX_CALLS + 1].cancel()
    follower.calls[0][1].resolve(["first"])
    lease_ids, answer = follower.calls[MAX_CALLS]
    assert lease_ids == [MAX_CALLS, MAX_CALLS + 2]
    answer.resolve(["second", "third"])
    assert [follower.outcomes[lease_id] for lease_id in (0, *lease_ids)] == [["first"], ["second"], ["third"]]


def test_a_failed_call_fails_its_questions_and_frees_its_place():
    follower, error = Follower(MAX_CALLS + 2), LeaderReplaced()
    follower.calls[0][1].fail(error)
    follower.calls[MAX_CALLS][1].fail(error)
    assert follower.outcomes == dict.fromkeys((0, MAX_CALLS, MAX_CALLS + 1), error)


def test_each_answer_makes_space_for_one_call_of_a_limited_size():
    follower = Follower(3 + STEP_KEYS + 1, max_calls=3)
    follower.calls[0][1].resolve(["first"])
    assert [len(lease_ids) for lease_ids, _ in follower.calls] == [1, 1, 1, STEP_KEYS]
