"""What the healer makes of late answers, and of flags that are out of date."""

from random import Random
from types import SimpleNamespace

import pytest

from miniraft.common.tasks import InlineFuture, InlineTask
from miniraft.member.healing.decisions import DesiredMembers, Sighting, Start
from miniraft.member.healing.healer import LISTEN_MS, Healer
from miniraft.member.identity.ids import healed_member_id
from miniraft.member.membership.member_list import MemberInfo
from miniraft.pb.log_pb2 import ConfigChange

EMPTY = Sighting(is_empty=True)


def urls(name):
    return (f"http://{name}:2380",)


def member(number, **changes):
    return MemberInfo(number, f"n{number}", urls(f"n{number}"), (), False, 1 << 63)._replace(**changes)


def resolved(value=None):
    future = InlineFuture()
    future.resolve(value)
    return future


def start(work):
    """Returns a list that gets the result."""
    results = []

    def done(result, error):
        assert error is None
        results.append(result)

    InlineTask(work, done)
    return results


class Around:
    """The surroundings of n1, whose flags list `names`. `answers`: by URL; a future is a late answer."""

    def __init__(self, *names):
        self.desired = DesiredMembers({name: urls(name) for name in names})
        self.answers, self.lines, self.time_ms = {}, [], 0
        self.levels = []
        self.healer = Healer("n1", self)
        self._sleeping = InlineFuture()

    def now_ms(self):
        return self.time_ms

    def sleep(self, _delay_ms):
        self._sleeping = InlineFuture()
        return self._sleeping

    def advance(self, delay_ms):
        self.time_ms += delay_ms
        self._sleeping.resolve(None)

    def log(self, level, message, **_fields):
        self.levels.append(level)
        self.lines.append(message)

    def read_desired(self):
        return resolved(self.desired)

    def look_at(self, _name, at):
        answer = self.answers.get(at)
        return answer if isinstance(answer, InlineFuture) else resolved(answer)


class Leader:
    """The service of n1, to which all members but `down` are connected."""

    leads = True

    def __init__(self, members, down=()):
        self.members, self.made = members, []
        self.member = SimpleNamespace(
            member_id=1,
            cluster=SimpleNamespace(members=lambda: tuple(self.members)),
            raft=SimpleNamespace(
                progress=lambda: [SimpleNamespace(member_id=member.id, match=9) for member in self.members],
                barriers=(),
            ),
            config=SimpleNamespace(max_learners=1),
        )
        self.host = SimpleNamespace(
            connected_since_ms=lambda member_id: None if member_id in down else 0, random=Random(1)
        )
        self.changes = SimpleNamespace(make_planned=lambda change: resolved(self.made.append(change)))

    def look_around(self, around):
        start(around.healer._lead(self, committed=9))


@pytest.mark.parametrize(
    ("meanwhile", "removed"),
    [(member(3), [3]), (member(3, peer_urls=urls("elsewhere")), []), (member(4, name="n3"), [])],
)
def test_a_leader_drops_answers_from_before_a_change_of_its_member_list(meanwhile, removed):
    around, leader = Around("n1", "n2", "n3"), Leader([member(1), member(2), member(3)], down={3, 4})
    late = around.answers[urls("n3")] = InlineFuture()
    leader.look_around(around)
    leader.members[2] = meanwhile
    late.resolve(EMPTY)
    assert leader.made == [
        ConfigChange(kind=ConfigChange.REMOVE, member_id=member_id) for member_id in removed
    ]


@pytest.mark.parametrize(("flags", "host"), [(["n1"], "n3"), (["n1", "n2", "n3"], "moved")])
def test_a_leader_replaces_a_voter_that_its_flags_lack_or_have_at_an_old_address(flags, host):
    around = Around(*flags)
    leader = Leader([member(1), member(2), member(3, peer_urls=urls(host))], down={3})
    around.answers[urls(host)] = EMPTY
    leader.look_around(around)
    del leader.members[2]
    leader.look_around(around)
    removal, addition = leader.made
    assert (removal.kind, removal.member_id) == (ConfigChange.REMOVE, 3)
    assert (addition.kind, addition.name, *addition.peer_urls) == (
        ConfigChange.ADD_LEARNER,
        "n3",
        *urls(host),
    )


@pytest.mark.parametrize(("learner_id", "is_promoted"), [(healed_member_id(urls("n2"), 0), True), (2, False)])
def test_a_later_leader_promotes_a_healing_learner_but_not_an_operators(learner_id, is_promoted):
    leader = Leader([member(1), member(2, id=learner_id, is_learner=True)])
    leader.look_around(Around("n1"))
    assert bool(leader.made) == is_promoted


def test_a_member_alone_in_its_flags_bootstraps_a_cluster_only_after_listening():
    around = Around("n1")
    places = start(around.healer.find_place(None))
    around.advance(LISTEN_MS - 1)
    assert not places
    around.advance(1)
    assert [place.start for place in places] == [Start.BOOTSTRAP]


def test_a_member_that_was_called_waits_for_the_callers_cluster_and_joins_it():
    around = Around("n1")
    places = start(around.healer.find_place(None))
    around.healer.note_caller("n2", urls("n2"))
    around.advance(10 * LISTEN_MS)
    assert around.lines[-1].endswith("there is no answer from n2")
    around.answers[urls("n2")] = Sighting(members=(member(1), member(2), member(3)))
    around.advance(1)
    learner = member(4, name="n1", peer_urls=urls("n1"), is_learner=True, incarnation=0)
    around.answers = {urls("n3"): Sighting(has_leader=True, members=(learner, member(2), member(3)))}
    around.advance(1)
    assert [(place.start, place.member) for place in places] == [(Start.JOIN, learner)]


def test_a_member_that_has_set_data_aside_bootstraps_no_cluster():
    around = Around("n1")
    places = start(around.healer.find_place(None, has_former_data=True))
    around.advance(10 * LISTEN_MS)
    assert not places


def test_a_wait_shows_in_the_log_only_if_it_lasts():
    around = Around("n1", "n2", "n3")
    start(around.healer.find_place(None))
    around.advance(9_000)
    assert around.levels == ["debug"]
    around.advance(1_000)
    around.answers[urls("n2")] = EMPTY
    around.advance(1_000)
    assert around.levels == ["debug", "warn", "info"]
