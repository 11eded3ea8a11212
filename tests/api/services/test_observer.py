"""Observer.Observe on simulated members: only the tests advance time."""

import pytest

from miniraft.api.services.observer import MAX_VIEWERS
from miniraft.errors import Code
from miniraft.member.effects import Effects
from miniraft.member.monitoring import report
from miniraft.member.monitoring.recent_events import MAX_EVENTS, History
from miniraft.pb import observer_pb2 as pb
from miniraft.pb import rpc_pb2 as rpc
from miniraft.raft.message import TimeoutNow, VoteResult
from miniraft.raft.observation import Observation
from tests.api.observed_cluster import ObservedCluster, Viewer


@pytest.fixture
def cluster():
    return ObservedCluster()


def test_a_late_viewer_sees_the_state_and_the_last_election(cluster):
    viewer, leader = Viewer(cluster.leader), cluster.leader
    state = viewer.state
    assert (state.name, state.role, state.leader) == (leader.name, pb.LEADER, leader.member_id)
    assert state.voted_for == state.member_id == leader.member_id
    assert not state.HasField("election_timer")
    assert state.commit_index == state.applied_index == state.last_index == state.log[-1].index
    assert sorted(member.name for member in state.members) == ["n1", "n2", "n3"]
    for member in state.members:
        assert member.match_index == state.last_index
        assert member.HasField("silence_ms") == (member.id != leader.member_id)
        assert member.silence_ms <= 150
    assert viewer.events("election_started")[-1].reason == "timeout"
    assert viewer.events("vote_received")[-1].granted_count >= 2
    assert len(viewer.events("leader_elected")) == 1
    times = [event.uptime_us for event in viewer.responses[0].events]
    assert times == sorted(times)
    assert 1_000_000 <= times[-1] < state.uptime_us


def test_a_state_is_not_sent_before_its_events(cluster):
    follower = cluster.followers[0]
    term = follower.member.raft.term
    order = TimeoutNow(sender=cluster.leader.member_id, receiver=follower.member_id, term=term)
    follower.process.handle(lambda: follower.process.receive(order))
    assert follower.member.raft.term == term + 1
    viewer = Viewer(follower)  # before the member drains
    cluster.run(1)
    first = viewer.responses[0]
    assert first.state.term == first.events[-1].term == term + 1


def test_a_stopping_leader_sends_its_vote_and_step_down_without_waiting(cluster):
    viewer, api = Viewer(cluster.leader), cluster.leader.process.api
    viewer.responses.clear()
    handed_over = api.service.hand_over()
    while not handed_over.is_done:
        cluster.run(0.001)
    assert not viewer.responses, "the next poll would come too late"
    api.stop()
    assert viewer.error.code == Code.UNAVAILABLE
    assert [event.role for event in viewer.events("stepped_down")] == [pb.LEADER]
    assert [vote.candidate for vote in viewer.events("vote_cast")] == [viewer.state.leader]


def test_a_viewer_sees_why_a_new_leader_was_elected(cluster):
    viewers = [Viewer(server) for server in cluster.followers]
    for viewer in viewers:
        viewer.responses.clear()
    cluster.leader.crash(power_loss=False, reason="killed")
    cluster.run(3)
    winner, voter = sorted(viewers, key=lambda viewer: viewer.state.role != pb.LEADER)
    assert winner.events("election_started")[0].reason == "disconnected"
    assert pb.VoteCast(candidate=winner.state.member_id, granted=True) in voter.events("vote_cast")
    assert voter.events("leader_changed")[-1].leader == winner.state.member_id
    assert winner.state.log[-1].operation == "new leader"
    assert winner.state.log[-1].term == winner.state.term


def test_the_timer_runs_out_when_the_member_stands(cluster):
    cluster.leader.pause()
    cluster.followers[1].pause()
    cluster.run(0.3)
    viewer = Viewer(cluster.followers[0])
    first = viewer.state
    assert 1000 <= first.election_timer.length_ms < 2000
    viewer.responses.clear()
    cluster.run(3)
    stood = next(event for response in viewer.responses for event in response.events)
    assert stood.election_started.reason == "timeout"
    assert (stood.uptime_us - first.uptime_us) / 1000 == pytest.approx(
        first.election_timer.remaining_ms, abs=3
    )
    assert (viewer.state.role, viewer.state.leader, viewer.error) == (pb.PRE_CANDIDATE, 0, None)


def test_an_uncommitted_entry_is_shown(cluster):
    for follower in cluster.followers:
        follower.pause()
    viewer = Viewer(cluster.leader)
    assert cluster.put(b"lost") is None
    last = viewer.state.log[-1]
    assert (last.operation, last.key, last.index) == ("put", b"lost", viewer.state.commit_index + 1)


def _put(key):
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=b"secret"))


@pytest.mark.parametrize(
    ("path", "request_", "operation", "key"),
    [
        ("KV/Put", rpc.PutRequest(key=b"k" * 300, value=b"secret" * 999), "put", b"k" * 128),
        ("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"a"), "delete", b"a"),
        ("KV/DeleteRange", rpc.DeleteRangeRequest(key=b"a", range_end=b"b"), "delete", b"a"),
        ("KV/Txn", rpc.TxnRequest(compare=[rpc.Compare(key=b"if")], failure=[_put(b"else")]), "txn", b"else"),
        ("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=60), "lease grant", b""),
        ("Auth/UserAdd", rpc.AuthUserAddRequest(name="secret", password="secret"), "user add", b""),
    ],
    ids=["put", "delete", "delete range", "txn", "lease", "user"],
)
def test_entries_show_operation_and_key_but_no_value(cluster, path, request_, operation, key):
    assert isinstance(cluster.ask(path, request_), bytes)
    state = Viewer(cluster.followers[0]).state
    assert (state.log[-1].operation, state.log[-1].key) == (operation, key)
    assert state.log[-1].is_range == bool(getattr(request_, "range_end", b""))
    assert b"secret" not in state.SerializeToString()


def test_a_membership_change_is_an_event_and_an_entry(cluster):
    viewer = Viewer(cluster.followers[0])
    request = rpc.MemberAddRequest(peerURLs=["http://n4:2380"], isLearner=True)
    cluster.run(5)
    added = rpc.MemberAddResponse.FromString(cluster.ask("Cluster/MemberAdd", request)).member.ID
    last = viewer.state.log[-1]
    assert last.operation == "member add"
    expected = pb.MembershipChanged(change="added as learner", member=added, index=last.index)
    assert viewer.events("membership_changed") == [expected]
    assert [member.id for member in viewer.state.members if member.is_learner] == [added]


def test_every_observation_has_a_message(cluster):
    values = {"role": "leader", "reason": "why", "result": VoteResult.GRANTED_WHILE_RECOVERING}
    service = cluster.leader.process.api.service
    history = History(lambda: 0)
    for kind in Observation.__args__:
        what = kind(*(values.get(name, 1) for name in kind._fields))
        if kind.__name__ in ("RecoveryStarted", "RecoveryFinished", "MajorityForgot"):  # only in the log
            history.record(Effects(observations=[what]), 1)
            assert history.count == 0
            continue
        event = report._event(service, type("Recorded", (), {"at_ms": 10**6, "term": 1, "what": what}))
        message = getattr(event, event.WhichOneof("what"))
        assert message.DESCRIPTOR.name == kind.__name__
        assert len(message.ListFields()) == len(message.DESCRIPTOR.fields)


# Bounds ---------------------------------------------------------------------------------------
def test_responses_come_between_4_and_20_times_a_second(cluster):
    viewer = Viewer(cluster.leader)
    cluster.run(10)
    assert 40 <= len(viewer.responses) <= 52
    viewer.responses.clear()
    for number in range(200):
        cluster.put(b"%d" % number, seconds=0.01)
    assert 35 <= len(viewer.responses) <= 41
    assert max(len(response.state.log) for response in viewer.responses) <= report.MAX_ENTRIES


def test_a_slow_viewer_is_sent_nothing_and_learns_what_it_missed(cluster):
    cluster.leader.pause()
    cluster.followers[1].pause()
    slow, fast = Viewer(cluster.followers[0]), Viewer(cluster.followers[0])
    slow.reads = False
    cluster.run(300)
    assert len(slow.responses) == 3
    slow.call.read()
    cluster.run(0.06)
    assert len(slow.responses[-1].events) == MAX_EVENTS
    assert slow.responses[-1].missed_events > 0

    def count(viewer):
        return sum(len(response.events) + response.missed_events for response in viewer.responses)

    assert count(slow) == count(fast)


def test_viewers_are_limited_and_a_stalled_one_gives_way(cluster):
    viewers = [Viewer(cluster.leader) for _ in range(MAX_VIEWERS)]
    assert Viewer(cluster.leader).error.code == Code.RESOURCE_EXHAUSTED
    viewers[3].reads = False
    cluster.run(1)
    assert Viewer(cluster.leader).error is None
    assert [bool(viewer.error) for viewer in viewers] == [viewer is viewers[3] for viewer in viewers]
    viewers[0].call.cancel()
    assert Viewer(cluster.leader).error is None


def test_nothing_is_built_or_recorded_for_writes_without_a_viewer(cluster, monkeypatch):
    Viewer(cluster.leader).call.cancel()
    monkeypatch.setattr(report.Report, "_summarise", lambda _: pytest.fail("worked for nobody"))
    history = cluster.leader.process.api.service.history
    monkeypatch.setattr(history, "record", lambda *_: pytest.fail("recorded a write"))
    for number in range(50):
        assert isinstance(cluster.put(b"%d" % number), bytes)


def test_a_member_that_stops_ends_the_stream(cluster):
    viewer = Viewer(cluster.leader)
    cluster.leader.stop()
    assert viewer.error.code == Code.UNAVAILABLE


def test_a_restart_changes_the_start_id(cluster):
    before = Viewer(cluster.leader).state.start_id
    cluster.leader.stop()
    cluster.leader.start()
    state = Viewer(cluster.leader).state
    assert (state.uptime_us, state.start_id != before) == (0, True)


# Permissions ----------------------------------------------------------------------------------
def test_only_root_observes_and_cuts_once_authentication_is_enabled(cluster):
    earlier = Viewer(cluster.leader)
    tokens = {}
    for name in ("root", "guest"):
        cluster.ask("Auth/UserAdd", rpc.AuthUserAddRequest(name=name, password="word"))
    cluster.ask("Auth/RoleAdd", rpc.AuthRoleAddRequest(name="root"))
    cluster.ask("Auth/UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root"))
    cluster.ask("Auth/AuthEnable", rpc.AuthEnableRequest())
    assert earlier.error.code == Code.INVALID_ARGUMENT  # etcd's code for a missing user name
    for name in ("root", "guest"):
        answer = cluster.ask("Auth/Authenticate", rpc.AuthenticateRequest(name=name, password="word"))
        tokens[name] = {b"token": rpc.AuthenticateResponse.FromString(answer).token.encode()}
    guest, root = Viewer(cluster.leader, tokens["guest"]), Viewer(cluster.leader, tokens["root"])
    cluster.run(1)
    assert (guest.responses, guest.error.code) == ([], Code.PERMISSION_DENIED)
    assert (root.state.role, root.error) == (pb.LEADER, None)
    refusal = cluster.ask("/miniraft.observer.Observer/Cut", pb.CutRequest(), metadata=tokens["guest"])
    assert refusal.code == Code.PERMISSION_DENIED
