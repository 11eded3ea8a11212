"""The decisions of --self-heal, one rule a test. The simulator tests them together."""

import pytest

from miniraft.common.deployment import Deployment
from miniraft.common.procedures import words_in
from miniraft.member.healing.decisions import (
    Change,
    DesiredMembers,
    Holding,
    Sighting,
    Situation,
    Start,
    has_never_grown,
    is_disowned,
    next_step,
    place_for_empty,
    place_for_held,
    pods,
)
from miniraft.member.identity.ids import DirectoryIdentity, healed_member_id
from miniraft.member.membership.member_list import MemberInfo
from miniraft.member.start.bootstrap import RESTORED_INDEX
from tests.member.driven import DrivenCluster

EMPTY, LOADING = Sighting(is_empty=True), Sighting()
CLUSTER = 77


def desired(replicas, running=0):
    return pods("db", ("db-1", ("https://db-1.db:2380",)), replicas, running)


def member(ordinal, *, is_learner=False, has_run=True):
    """Its id is the ordinal plus 10."""
    urls = (f"https://db-{ordinal}.db:2380",)
    return MemberInfo(10 + ordinal, f"db-{ordinal}", urls, (), is_learner, has_run * (1 << 63 | ordinal))


def voters(count):
    return tuple(map(member, range(count)))


def cluster(members, *, has_leader=True, applied_index=50):
    return Sighting(False, CLUSTER, 0, has_leader, applied_index, tuple(members))


def step(goal, members, *, leader=0, down=(), empty=(), absent=()):
    active = {member.id for member in members} - {10 + ordinal for ordinal in (*down, *empty)}
    now = Situation(10 + leader, members, active, {f"db-{ordinal}": EMPTY for ordinal in empty})
    found = next_step(goal, now._replace(absent=[10 + ordinal for ordinal in absent]))
    return found.change, found.name


def test_only_the_pods_own_name_is_replaced_in_its_url():
    assert pods("db", ("db-1", ("https://db-1.db-1.svc:1",)), 1).members == {
        "db-0": ("https://db-0.db-1.svc:1",)
    }


@pytest.mark.parametrize(
    ("name", "goal", "sightings", "start"),
    [
        ("db-0", desired(3), {"db-1": EMPTY, "db-2": EMPTY}, Start.BOOTSTRAP),
        ("db-1", desired(3), {"db-0": EMPTY, "db-2": EMPTY}, Start.WAIT),
        ("db-0", desired(3), {"db-1": EMPTY}, Start.WAIT),
        ("db-0", desired(3), {"db-1": EMPTY, "db-2": LOADING}, Start.WAIT),
        ("db-0", desired(1), {}, Start.BOOTSTRAP),
        ("db-0", desired(1, running=3), {}, Start.WAIT),
        ("db-0", desired(0), {}, Start.WAIT),
    ],
)
def test_the_first_member_bootstraps_when_all_are_empty(name, goal, sightings, start):
    assert place_for_empty(name, goal, sightings, may_bootstrap=True).start is start
    assert place_for_empty(name, goal, sightings, may_bootstrap=False).start is Start.WAIT


@pytest.mark.parametrize(
    ("own", "has_leader", "start"),
    [
        (member(2), True, Start.WAIT),
        (member(2, is_learner=True), True, Start.WAIT),
        (member(2, is_learner=True, has_run=False), True, Start.JOIN),
        (member(2, is_learner=True, has_run=False), False, Start.WAIT),
        (member(2, has_run=False), False, Start.JOIN),
    ],
)
def test_an_empty_member_takes_only_a_place_that_was_never_used(own, has_leader, start):
    sightings = {"db-0": cluster([*voters(2), own], has_leader=has_leader)}
    assert place_for_empty("db-2", desired(3), sightings, may_bootstrap=True).start is start


@pytest.mark.parametrize("has_leader", [False, True])
def test_an_empty_bootstrap_member_does_not_pass_for_itself_by_the_first_member_list(has_leader):
    """A learner has that list from its snapshot, until the next entries come."""
    first = cluster([member(0, has_run=False)], has_leader=has_leader, applied_index=1)
    assert place_for_empty("db-0", desired(3), {"db-1": first}, may_bootstrap=True).start is Start.WAIT


@pytest.mark.parametrize(("member_id", "is_by_hand"), [(12, True), (healed_member_id(["url"], 0), False)])
def test_a_wiped_learner_is_told_to_be_removed_only_if_it_was_added_by_hand(member_id, is_by_hand):
    learner = member(2, is_learner=True)._replace(id=member_id)
    place = place_for_empty("db-2", desired(3), {"db-0": cluster([*voters(2), learner])}, may_bootstrap=True)
    steps = f"member remove {member_id:x}`. Add it as a learner: `etcdctl-py member add db-2 "
    assert (steps in place.fix) == is_by_hand


def test_a_directory_is_disowned_only_by_a_leader_that_knows_better():
    held = Holding(CLUSTER, 12, DirectoryIdentity(1 << 63 | 2), applied_index=40, is_listed=True)
    assert is_disowned(held, cluster(voters(2)))
    assert not is_disowned(held, cluster(voters(3)))
    assert not is_disowned(held, cluster(voters(2), has_leader=False))
    assert not is_disowned(held, cluster(voters(2), applied_index=39))
    for other in ({"cluster_id": 78}, {"lineage": 5}):
        assert not is_disowned(held, cluster(voters(2))._replace(**other))
        assert is_disowned(held._replace(is_removed=True), cluster(voters(2))._replace(**other))
    assert place_for_held("db-2", desired(3), {"db-0": cluster(voters(2))}, held).start is Start.SET_ASIDE
    assert place_for_held("db-2", desired(2), {"db-0": cluster(voters(2))}, held).start is Start.WAIT


def test_a_restored_member_warns_before_it_asks_for_the_others_volumes():
    directory = DirectoryIdentity(1 << 63, lineage=5, is_established=False)
    held = Holding(CLUSTER, 10, directory, RESTORED_INDEX, RESTORED_INDEX, is_alone=True)
    fix = place_for_held("db-0", desired(3), {"db-1": LOADING}, held).fix
    assert "gives up all writes since it was made" in fix.partition("empty those volumes")[0]
    assert fix.endswith("empty those volumes")


@pytest.mark.parametrize("applied_index", [0, 30], ids=["no snapshot yet", "one from before its addition"])
@pytest.mark.parametrize(
    ("known", "start"),
    [({}, Start.RESUME), ({"is_reported_removed": True}, Start.SET_ASIDE)],
    ids=["not listed", "refused as removed"],
)
def test_a_joining_member_needs_proof_of_its_removal(applied_index, known, start):
    held = Holding(CLUSTER, 12, DirectoryIdentity(1 << 63 | 2, is_established=False), applied_index, **known)
    assert place_for_held("db-2", desired(3), {"db-0": cluster(voters(2))}, held).start is start


@pytest.mark.parametrize(("removed_id", "start"), [(12, Start.SET_ASIDE), (13, Start.RESUME)])
def test_a_peer_that_names_a_joining_member_as_removed_is_proof(removed_id, start):
    held = Holding(CLUSTER, 12, DirectoryIdentity(1 << 63 | 2, is_established=False), applied_index=6)
    seen = cluster(voters(2))._replace(removed_ids=frozenset([removed_id]))
    assert place_for_held("db-2", desired(3), {"db-0": seen}, held).start is start


def test_a_joining_member_resumes_with_the_newest_member_list():
    held = Holding(CLUSTER, 12, DirectoryIdentity(1 << 63 | 2, is_established=False))
    lagging, newest = cluster(voters(2), applied_index=40), cluster(voters(3), applied_index=41)
    for first, second in ((lagging, newest), (newest, lagging)):
        place = place_for_held("db-2", desired(3), {"db-0": first, "db-1": second}, held)
        assert (place.start, place.cluster) == (Start.RESUME, newest)


REFUSED = Holding(
    CLUSTER, 12, DirectoryIdentity(1 << 63 | 2), applied_index=40, is_listed=True, is_reported_removed=True
)


@pytest.mark.parametrize("has_leader", [True, False])
@pytest.mark.parametrize(
    "old", [{}, {"db-1": cluster(voters(3), has_leader=False)}], ids=["alone", "with another"]
)
def test_a_member_that_a_forced_cluster_has_left_behind_waits_and_says_what_to_do(has_leader, old):
    forced = cluster(voters(1), has_leader=has_leader)._replace(lineage=5)
    place = place_for_held("db-2", desired(3), {"db-0": forced, **old}, REFUSED)
    assert place.start is Start.WAIT
    assert "db-0 belongs to a cluster that was forced" in place.reason
    assert "delete pvc/data-db-2 pod/db-2" in words_in(Deployment.STATEFULSET, "db-2").render(place.fix)


@pytest.mark.parametrize(
    ("sightings", "start"),
    [
        ({}, Start.WAIT),
        ({"db-0": cluster(voters(2), has_leader=False)}, Start.WAIT),
        (
            {"db-0": cluster(voters(2), has_leader=False), "db-1": cluster(voters(3), has_leader=False)},
            Start.RESUME,
        ),
    ],
    ids=["no peer answers", "all know of the removal", "one lags"],
)
def test_a_removed_member_runs_again_only_for_a_peer_that_may_need_its_vote(sightings, start):
    assert place_for_held("db-2", desired(3), sightings, REFUSED).start is start


def test_a_member_that_waits_for_a_forced_cluster_that_is_gone_says_how_to_keep_its_data():
    place = place_for_held("db-2", desired(3), {"db-0": EMPTY, "db-1": LOADING}, REFUSED)
    assert place.start is Start.WAIT
    assert "restart this member and the other former ones" in place.fix


def test_a_second_directory_that_peers_refuse_waits_for_their_leader():
    held = Holding(CLUSTER, 12, DirectoryIdentity(1 << 63 | 9, is_established=False))
    sightings = {"db-0": cluster(voters(3), has_leader=False)}
    assert place_for_held("db-2", desired(3), sightings, held).start is Start.WAIT


def test_a_member_that_joins_a_forced_cluster_takes_no_list_from_the_old_one():
    held = Holding(CLUSTER, 11, DirectoryIdentity(1 << 63 | 1, lineage=5, is_established=False))
    forced = cluster(voters(2), applied_index=18)._replace(lineage=5)
    old = cluster(voters(3), applied_index=53, has_leader=False)
    for first, second in ((forced, old), (old, forced)):
        place = place_for_held("db-1", desired(3), {"db-0": first, "db-2": second}, held)
        assert (place.start, place.cluster) == (Start.RESUME, forced)


@pytest.mark.parametrize(
    ("lineage", "removed_id", "start"),
    [(5, 13, Start.RESUME), (5, 12, Start.SET_ASIDE), (0, 13, Start.SET_ASIDE)],
    ids=["the other may be older", "the other has removed it", "its own cluster was never forced"],
)
def test_a_joining_member_gives_way_only_to_a_later_cluster(lineage, removed_id, start):
    held = Holding(CLUSTER, 12, DirectoryIdentity(1 << 63 | 2, lineage, is_established=False))
    other = cluster(voters(1))._replace(lineage=6, removed_ids=frozenset([removed_id]))
    assert place_for_held("db-2", desired(3), {"db-0": other}, held).start is start


@pytest.mark.parametrize(("has_leader", "start"), [(True, Start.RESUME), (False, Start.SET_ASIDE)])
@pytest.mark.parametrize(
    "held",
    [
        Holding(CLUSTER, 12, DirectoryIdentity(1 << 63 | 2, is_established=False)),
        Holding(CLUSTER, 12, DirectoryIdentity(1 << 63 | 2), 40, is_listed=True, is_optional=True),
    ],
    ids=["joining", "optional"],
)
def test_no_member_gives_way_to_another_cluster_while_its_own_has_a_leader(held, has_leader, start):
    other = cluster(voters(1))._replace(lineage=6)
    sightings = {"db-0": other, "db-1": cluster(voters(3), has_leader=has_leader)}
    assert place_for_held("db-2", desired(3), sightings, held).start is start


@pytest.mark.parametrize(
    ("other", "start"),
    [
        (EMPTY, Start.RESUME),
        (LOADING, Start.WAIT),
        (cluster(voters(3), has_leader=False), Start.WAIT),
        (cluster(voters(3)), Start.SET_ASIDE),
    ],
)
def test_a_restored_member_alone_bootstraps_like_an_empty_one(other, start):
    held = Holding(1, 1, DirectoryIdentity(9, 5, False), RESTORED_INDEX, RESTORED_INDEX, is_alone=True)
    assert place_for_held("db-0", desired(3), {"db-1": EMPTY, "db-2": other}, held).start is start


def test_a_member_is_replaced_if_it_is_empty_and_the_others_have_a_majority():
    assert step(desired(3), voters(3), empty=[2]) == (Change.REMOVE, "db-2")
    assert step(desired(3), voters(3), down=[2])[0] is Change.NONE
    assert step(desired(3), voters(3), down=[1], empty=[2])[0] is Change.NONE
    assert step(desired(3), voters(2), empty=[2]) == (Change.ADD, "db-2")


def test_a_learner_is_promoted_once_it_is_recorded_and_keeps_up():
    assert step(desired(2), [member(0), member(1, is_learner=True)]) == (Change.PROMOTE, "db-1")
    assert step(desired(2), [member(0), member(1, is_learner=True)], down=[1])[0] is Change.NONE
    assert step(desired(2), [member(0), member(1, is_learner=True, has_run=False)])[0] is Change.NONE
    assert step(desired(2), [member(0, has_run=False)], empty=[1])[0] is Change.NONE


def test_only_a_learner_that_has_long_been_silent_is_removed_for_another():
    members = [member(0), member(1, is_learner=True)]
    assert step(desired(3), members, down=[1], empty=[2])[0] is Change.NONE
    assert step(desired(3), members, down=[1], empty=[2], absent=[1]) == (Change.REMOVE, "db-1")


def test_surplus_members_go_one_by_one_and_never_as_leader():
    assert step(desired(3), voters(5), down=[4]) == (Change.REMOVE, "db-4")
    assert step(desired(1), voters(3), leader=2) == (Change.HAND_OVER, "db-0")
    assert step(desired(1), voters(3), leader=2, down=[0])[0] is Change.NONE
    assert step(desired(3), voters(5), leader=2, down=[0, 1])[0] is Change.NONE
    assert step(desired(0), voters(3))[0] is Change.NONE


def test_a_pod_is_moved_only_once_it_answers_at_its_own_address():
    members = [member(0), member(1)._replace(peer_urls=("http://db-1.old:2380",)), member(2)]
    assert [desired(3).is_listed_elsewhere(member) for member in members] == [False, True, False]
    now = Situation(members[0].id, members, [member.id for member in members], {})
    assert next_step(desired(3), now).change is Change.NONE
    assert next_step(desired(3), now._replace(moved=["db-1"]))[:3] == (Change.MOVE, "db-1", members[1].id)


def test_members_added_by_hand_are_left_alone():
    assert (
        step(DesiredMembers(desired(3).members), [*voters(4), member(4, is_learner=True)])[0] is Change.NONE
    )
    assert step(desired(3), [*voters(3), member(3)._replace(name="backup")])[0] is Change.NONE


def test_optional_members_join_only_after_all_others_vote():
    goal = DesiredMembers(desired(5).members, optional=("db-3", "db-4"))
    assert step(goal, voters(2), empty=[3, 4]) == (Change.NONE, "db-3")
    assert step(goal, voters(3), empty=[3, 4]) == (Change.ADD, "db-3")


def test_an_optional_member_that_is_down_is_removed_only_once_it_is_retired():
    goal = DesiredMembers(desired(3).members, optional=("db-3", "db-4"))
    assert step(goal, voters(5), down=[3, 4]) == (Change.NONE, "")
    assert step(goal._replace(retired=["db-4"]), voters(5), down=[3, 4]) == (Change.REMOVE, "db-4")


@pytest.mark.parametrize(
    ("lineage", "has_served", "has_shrunk", "is_expected"),
    [
        (0, False, False, True),
        (0, True, False, False),
        (7, True, False, True),  # the keys may be those of the backup
        (0, False, True, True),  # its first learner has failed
        (7, True, True, False),  # it was forced
    ],
)
def test_only_a_bootstrapped_or_restored_sole_voter_waits_for_others(
    lineage, has_served, has_shrunk, is_expected
):
    cluster = DrivenCluster(1)
    (node,) = cluster.nodes
    recognition = node.member.recognition
    recognition.directory = recognition.directory._replace(lineage=lineage)
    if has_served:
        node.put("put")
    if has_shrunk:
        node.change_members("add", kind="ADD_LEARNER", member_id=77, peer_urls=["http://l:2380"])
        cluster.tick()
        node.change_members("remove", kind="REMOVE", member_id=77)
    cluster.tick()
    assert has_never_grown(node.member) == is_expected
