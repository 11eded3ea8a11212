"""Who may talk to whom, and who stops, from introductions. `test_rules.py` has each row."""

import re
from random import Random

import pytest

from miniraft.common.procedures import RESTORE_RECIPE
from miniraft.member.identity import stop_messages
from miniraft.member.identity.ids import DirectoryIdentity, new_identity
from miniraft.member.identity.introduction import Difference, Introduction, Record, compare, records_of
from miniraft.member.identity.new_address import find_move
from miniraft.member.identity.recognition import (
    ABSENT_PEER_WAIT_MS,
    ALONE_WAIT_MS,
    Recognition,
    objection,
)
from miniraft.member.membership.member_list import Cluster, MemberInfo
from miniraft.pb.log_pb2 import ConfigChange, PublishMember
from miniraft.storage.memory_store import MemoryStore

CLUSTER = 0xC1
IDS = {number: new_identity(Random(number)).id for number in (1, 2, 3)}
OTHER_ID = new_identity(Random(9)).id


def listed(number, directory_id=None, held_index=0):
    """A member with this directory; 0: it has never run."""
    directory_id = IDS[number] if directory_id is None else directory_id
    clients = ("http://client:1",) if directory_id else ()
    return MemberInfo(
        number, f"n{number}", (f"http://n{number}:2380",), clients, False, directory_id, held_index
    )


RUNNING = tuple(map(listed, IDS))
FRESH = tuple(listed(number, 0) for number in IDS)


class One:
    """A member, as far as the rule is concerned."""

    def __init__(self, number, members=RUNNING, *, cluster_id=CLUSTER, end=10, has_leader=True, **directory):
        self.number, self.store, self.stored = number, MemoryStore(), []
        self.cluster = Cluster(self.store)
        self.cluster.assume(members)
        identity = DirectoryIdentity(IDS[number])._replace(**directory)
        self.rule = Recognition(
            (cluster_id, number), f"n{number}", identity, self.cluster, lambda: (end, has_leader)
        )
        self.rule.store_identity = lambda changed: not self.stored.append(changed)

    def meet(self, other, *, is_listed=True):
        """Returns the difference, and whether this member stops."""
        self.verdict = self.rule.meet(other.rule.introduce(self.number), is_listed=is_listed)
        return self.verdict and (self.verdict.difference, self.verdict.must_stop)


def new(number, members=FRESH, **changes):
    return One(
        number, members, **{"id": OTHER_ID, "is_established": False, "end": 1, "has_leader": False} | changes
    )


def test_members_of_one_history_talk():
    assert One(1).meet(One(2)) is None
    assert new(1).meet(new(2, id=IDS[2])) is None
    late = One(2, (listed(1, 0), *RUNNING[1:]))
    assert (new(1).meet(late), late.meet(new(1))) == (None, None)


@pytest.mark.parametrize("lineage", [0, 7])
def test_a_wiped_or_twice_restored_member_stops_and_its_peer_does_not(lineage):
    wiped, peer = new(1, lineage=lineage), One(2, lineage=lineage)
    assert peer.meet(wiped) == (Difference.DIRECTORY, False)
    assert wiped.meet(peer, is_listed=False) == (Difference.DIRECTORY, False), "a caller may be anyone"
    assert wiped.meet(peer) == (Difference.DIRECTORY, True)
    assert (
        "`etcdctl-py member remove 1`. Add it as a learner: "
        "`etcdctl-py member add n1 --learner --peer-urls=http://n1:2380`" in wiped.verdict.text
    )
    assert "force a new cluster" not in wiped.verdict.text


def test_without_a_leader_a_wiped_member_stops_and_a_restored_one_waits_for_the_rest_of_the_restore():
    wiped, restored = new(1), new(1, lineage=7)
    assert wiped.meet(One(2, has_leader=False)) == (Difference.DIRECTORY, True)
    assert "recovery.md#recover-from-quorum-loss" in wiped.verdict.text
    assert restored.meet(One(2, lineage=7, has_leader=False)) == (Difference.DIRECTORY, False)
    removal = One(2, RUNNING[1:], lineage=7, has_leader=False).rule.introduce(1)
    assert restored.rule.meet(removal._replace(is_receiver_removed=True), is_listed=True) is None


@pytest.mark.parametrize("incarnation", [0, 99])
def test_a_member_that_ran_an_earlier_release_may_be_upgraded_but_not_wiped(incarnation):
    peer = One(2, (listed(1)._replace(incarnation=incarnation), *RUNNING[1:]))
    assert new(1).meet(peer) == (Difference.DIRECTORY, True)
    assert One(1).meet(peer) is None
    assert compare(peer.rule.introduce(1), Introduction(CLUSTER, 1, "n1")) is None


def test_a_stale_directory_is_refused_until_it_has_recorded_that_it_is_one():
    peer = One(2, (listed(1, held_index=20), *RUNNING[1:]), end=30)
    copy, current, full = One(1, end=19), One(1, end=20), One(1, end=19)
    assert peer.meet(copy) == (Difference.STALE_DIRECTORY, False)
    assert (copy.meet(peer), peer.meet(copy)) == (None, None)
    assert [stored.is_catching_up for stored in copy.stored] == [True]
    assert (current.meet(peer), current.stored) == (None, [])
    full.rule.store_identity = lambda _: False
    assert full.meet(peer) == peer.meet(full) == (Difference.STALE_DIRECTORY, False)


def test_a_member_left_out_of_a_restore_stops_once_the_restored_majority_has_a_leader():
    restored_list = (listed(1, 0), listed(2, OTHER_ID + 2), listed(3, OTHER_ID + 3))

    def restored(number, **changes):
        return One(number, restored_list, id=OTHER_ID + number, lineage=7, **changes)

    old = One(1, has_leader=False)
    assert restored(2).meet(old) == (Difference.LINEAGE, False)
    assert old.meet(restored(2, has_leader=False)) == (Difference.LINEAGE, False)
    assert old.meet(restored(3, has_leader=False)) == (Difference.LINEAGE, False)
    assert old.meet(restored(3), is_listed=False) == (Difference.LINEAGE, False)
    assert old.meet(restored(3)) == (Difference.LINEAGE, True)
    assert "etcdutl-py snapshot restore" in old.verdict.text
    assert One(1).meet(restored(3)) == (Difference.LINEAGE, False), "one is no majority"


def test_a_restore_with_another_token_stops_the_forgotten_member_too():
    others = tuple(MemberInfo(10 + number, "", (), (), False) for number in IDS)

    def told(lineage, expected_id, own_lineage=0):
        old = One(1, has_leader=False, lineage=own_lineage)
        for number in (2, 3):
            peer = One(number, others, cluster_id=5, lineage=lineage).rule.introduce(1)
            peer = peer._replace(member_id=10 + number, expected_id=expected_id)
            verdict = old.rule.meet(peer, is_listed=True, listed_id=number)
        return verdict

    assert told(7, 11).must_stop
    assert told(7, 11, own_lineage=7).must_stop, "it was restored from the same snapshot before"
    assert "move this data directory away and restore" in told(7, 11).text
    assert not told(7, 0).must_stop, "that cluster has no place for it"
    assert not told(0, 11).must_stop, "it was not restored"


def test_the_first_member_to_be_restored_waits_for_the_others():
    first = new(1, lineage=7)
    assert first.meet(One(2)) == first.meet(One(3)) == (Difference.LINEAGE, False)


def test_an_empty_member_takes_the_lineage_of_restored_ones_that_have_a_leader():
    members = (listed(1, 0), *RUNNING[1:])
    empty = new(1)
    assert empty.meet(One(2, members, lineage=7, has_leader=False)) == (Difference.LINEAGE, False)
    assert empty.meet(One(2, members, lineage=7)) is None
    assert [(stored.lineage, stored.is_catching_up) for stored in empty.stored] == [(7, False), (7, True)]
    assert new(1).meet(One(2, lineage=7)) == (Difference.LINEAGE, True), "it has run there"


def test_strangers_stop_no_established_member():
    member = One(1)
    for number in (2, 3):
        assert member.meet(One(number, cluster_id=5)) == (Difference.CLUSTER, False)
    for number in (2, 3):
        assert member.meet(One(number, (listed(number),), lineage=7)) == (Difference.LINEAGE, False)
    assert new(1).meet(One(2, (listed(2),), cluster_id=5)) == (Difference.CLUSTER, False)


def test_two_clusters_formed_with_the_same_flags_do_not_mix():
    """Neither knows the other, but they disagree about the third."""
    one = One(1, (listed(1), listed(2, 0), listed(3)))
    two = One(2, (listed(1, 0), listed(2), listed(3, OTHER_ID)))
    assert one.meet(two) == two.meet(one) == (Difference.DIRECTORY, False)


def test_only_a_peer_of_the_same_history_can_report_a_removal():
    def told(member, **changes):
        peer = One(2, RUNNING[1:], **changes).rule.introduce(1)._replace(is_receiver_removed=True)
        return member.rule.meet(peer, is_listed=True).must_stop

    assert told(One(1))
    assert told(One(1), lineage=7), "after --force-new-cluster"
    assert not told(One(1), cluster_id=5)
    assert not told(One(1, (listed(1), listed(2, OTHER_ID), listed(3)), lineage=7)), "n2 was not restored"


@pytest.mark.parametrize(
    ("changes", "has_removed", "is_restore"),
    [
        ({"has_leader": False}, True, False),  # it was forced
        ({"id": OTHER_ID}, True, False),  # it has joined a forced cluster
        ({"id": OTHER_ID}, False, True),
        ({"id": OTHER_ID, "has_leader": False}, True, True),  # it is left over from before a second restore
    ],
)
def test_only_a_restore_is_advised_to_be_finished(changes, has_removed, is_restore):
    peer = One(2, RUNNING[1:], lineage=7, **changes).rule.introduce(1)
    peer = peer._replace(is_receiver_removed=has_removed)
    old = One(1, has_leader=False).rule.introduce(2)
    assert compare(peer, old).text.count("To finish a restore") == is_restore
    assert compare(old, peer).text.count("The log of n1 says how it joins again") != is_restore


def test_flags_are_blamed_only_before_a_data_directory_is_made():
    running = One(2, (listed(1, 0), *RUNNING[1:]))
    first_start = Introduction(5, 1, "n1", new_identity(Random(9)), 1)
    assert "--initial-cluster-token" in objection(first_start, ["URL"], running.rule.introduce(1))
    restarted = new(1, (listed(1, OTHER_ID),), cluster_id=5)
    assert restarted.meet(running) == (Difference.CLUSTER, True)
    assert "move this data directory away" in restarted.verdict.text
    assert "--initial-cluster-token" not in restarted.verdict.text


@pytest.mark.parametrize("has_leader", [True, False])
def test_a_removed_member_is_told_if_there_is_no_leader_to_add_it(has_leader):
    peer = One(2, RUNNING[1:], has_leader=has_leader).rule.introduce(1)._replace(is_receiver_removed=True)
    assert ("the cluster has no leader" in One(1).rule.meet(peer, is_listed=True).text) != has_leader


@pytest.mark.parametrize("cluster_id", [CLUSTER, 5])
def test_a_member_alone_believes_callers_until_it_is_established(cluster_id):
    def alone():
        return new(1, (listed(1, OTHER_ID),), cluster_id=cluster_id, has_leader=True, end=5)

    early, late = alone(), alone()
    for member, now_ms in ((early, ALONE_WAIT_MS - 1), (late, ALONE_WAIT_MS)):
        assert member.rule.tick(0) == member.rule.tick(now_ms) == ""
    assert early.meet(One(2), is_listed=False)[1]
    assert not late.meet(One(2), is_listed=False)[1]
    assert (len(early.stored), len(late.stored)) == (0, 1)


def test_a_wiped_first_member_that_has_moved_stops_although_its_flags_give_other_ids():
    moved = new(1, (listed(1, OTHER_ID),), cluster_id=0xC2, has_leader=True, end=5)
    caller = One(2, RUNNING[1:]).rule.introduce(3)
    assert not moved.rule.meet(caller, is_listed=False).must_stop
    verdict = moved.rule.meet(caller._replace(expected_id=3), is_listed=False)
    assert verdict.must_stop
    assert "`etcdctl-py member remove 3`" in verdict.text


def test_a_directory_is_established_once_it_is_recorded_and_the_peers_had_their_say():
    def established_at(now_ms, members, heard, starting=()):
        member = new(1, members, id=IDS[1])
        for number in heard:
            member.meet(One(number))
        for number in starting:
            member.rule.note_starting(number, is_starting=True)
        member.rule.tick(0)
        member.rule.tick(now_ms)
        return member.rule.directory.is_established

    assert established_at(0, RUNNING, [2, 3])
    assert not established_at(ALONE_WAIT_MS, FRESH, [2, 3])
    assert not established_at(ABSENT_PEER_WAIT_MS - 1, RUNNING, [2])
    assert established_at(ABSENT_PEER_WAIT_MS, RUNNING, [2])
    assert not established_at(ABSENT_PEER_WAIT_MS, RUNNING, [2], starting=[3])


def test_a_full_disk_delays_a_new_lineage_but_not_the_establishment():
    empty, recorded = new(1), new(1, RUNNING, id=IDS[1])
    empty.rule.store_identity = recorded.rule.store_identity = lambda _: False
    assert empty.meet(One(2, (listed(1, 0), *RUNNING[1:]), lineage=7)) == (Difference.LINEAGE, False)
    assert recorded.rule.tick(0) == recorded.rule.tick(ABSENT_PEER_WAIT_MS) == ""
    assert recorded.rule.directory.is_established


def test_the_first_directory_that_is_published_counts_and_another_stops():
    member = new(1)
    for directory_id, held_index in ((IDS[1], 5), (OTHER_ID, 9), (IDS[1], 3)):
        published = PublishMember(member_id=1, name="n1", incarnation=directory_id, held_index=held_index)
        member.cluster.publish(member.store, published)
    assert records_of(Cluster(member.store).members()) == ((1, True, IDS[1], 5),)
    assert "with another data directory" in member.rule.tick(0)
    assert member.rule.is_rejected


def test_only_a_member_that_has_moved_uses_the_addresses_in_its_flags():
    flags = {"n1": ("http://a:1",), "n2": ("http://b:1",), "n3": ("http://n3:2380",), "n9": ("http://c:1",)}
    assert find_move(RUNNING, 1, ["http://n1:2380"], flags) is None
    assert find_move(RUNNING, 1, ["http://a:1"], flags) == (
        {2: ("http://b:1",)},
        ["etcdctl member update 1 --peer-urls=http://a:1", "etcdctl member update 2 --peer-urls=http://b:1"],
    )


def test_a_first_member_counts_as_new_for_five_minutes_unless_it_was_restored():
    first, restored = (new(1, (listed(1, OTHER_ID),), lineage=lineage).rule for lineage in (0, 7))
    for now_ms in (1000, 300_999):
        first.tick(now_ms)
    assert first.may_be_expected
    assert not restored.may_be_expected
    first.tick(301_000)
    assert not first.may_be_expected


def test_a_directory_is_established_early_only_if_it_is_recorded_and_every_listed_peer_agrees():
    def stored_by(members, last_peer, *, is_listed=True):
        member = new(1, members, id=IDS[1], end=10)
        member.meet(One(2))
        member.meet(last_peer, is_listed=is_listed)
        for _ in range(2):
            member.rule.establish_if_all_heard()
        return [directory.is_established for directory in member.stored]

    assert stored_by(RUNNING, One(3)) == [True]
    assert stored_by(FRESH, One(3)) == []
    assert stored_by(RUNNING, One(3), is_listed=False) == []
    assert stored_by(RUNNING, One(3, (listed(1, OTHER_ID), *RUNNING[1:]))) == []


def test_a_peer_that_is_no_longer_starting_is_not_waited_for():
    member = new(1, RUNNING, id=IDS[1])
    for is_starting in (True, False):
        member.rule.note_starting(3, is_starting=is_starting)
    for now_ms in (0, 2000, 3000):
        member.rule.tick(now_ms)
    assert [directory.is_established for directory in member.stored] == [True]


def test_a_peer_whose_restore_was_undone_counts_again():
    member = One(1)
    member.meet(One(2, lineage=7))
    assert member.meet(One(2)) is None
    assert member.meet(One(3, lineage=7)) == (Difference.LINEAGE, False)
    assert member.meet(One(2, lineage=7)) == (Difference.LINEAGE, True)
    assert (member.rule.is_rejected, member.rule.is_removed) == (True, False)


def test_a_member_with_entries_does_not_take_another_lineage():
    restored = One(2, (listed(1, 0), *RUNNING[1:]), lineage=7)
    assert new(1, end=2).meet(restored) == (Difference.LINEAGE, True)


@pytest.mark.parametrize("lineage", [0, 7])
def test_a_peer_tells_a_removed_member_of_its_removal(lineage):
    member, peer = One(1), One(2, lineage=lineage)
    peer.cluster.apply(peer.store, ConfigChange(kind="REMOVE", member_id=1))
    assert member.meet(peer) == (Difference.REMOVED, True)
    assert member.rule.is_removed


def test_a_running_peer_objects_to_the_first_start_of_a_wiped_member_only():
    own = new(1).rule.introduce(2)
    urls = ["http://n1:2380"]
    assert "etcdctl-py member remove 1" in objection(own, urls, One(2).rule.introduce(1))
    assert objection(own, urls, One(2, (listed(1, 0), *RUNNING[1:])).rule.introduce(1)) == ""


def test_learners_that_have_left_do_not_outnumber_a_voter():
    voter = One(1, (listed(1), listed(2)._replace(is_learner=True)))
    assert voter.meet(One(2, lineage=7)) == (Difference.LINEAGE, False)


def test_members_that_have_swapped_their_urls_never_share_one_in_the_member_list():
    flags = {"n1": ["http://n2:2380"], "n2": ["http://n1:2380"], "n3": ["http://n3:2380"]}
    assert find_move(RUNNING, 1, flags["n1"], flags).commands == [
        "etcdctl member update 2 --peer-urls=unix://moving-2:0",
        "etcdctl member update 1 --peer-urls=http://n2:2380",
        "etcdctl member update 2 --peer-urls=http://n1:2380",
    ]


def messages_after_a_restore():
    old = One(1, has_leader=False).rule.introduce(2)
    restored = One(2, (listed(1, 0), *RUNNING[1:]), lineage=7, id=OTHER_ID).rule.introduce(1)
    restored = restored._replace(records=(Record(1),))
    return {
        "restored as a cluster of its own": compare(old, restored._replace(cluster_id=5)).text,
        "only one is restored": compare(old, restored).text,
        "left out": stop_messages.left_out(old, restored, ["URL"]),
        "outnumbered": stop_messages.outnumbered(old, restored, ["URL"]),
    }


@pytest.mark.parametrize("situation", messages_after_a_restore())
def test_advice_to_restore_names_the_flags_that_make_one_cluster_and_what_is_lost(situation):
    text = messages_after_a_restore()[situation]
    before, _, steps = text.partition("restore the same snapshot file")
    assert "own --name and peer URL, all members in --initial-cluster" in steps
    assert RESTORE_RECIPE in steps
    assert re.search("gives up all writes|writes that only", before)


def test_advice_to_start_a_cluster_anew_says_what_is_lost():
    text = stop_messages.replaced(One(1).rule.introduce(2), One(2).rule.introduce(1), ["URL"])
    assert "anew, which gives up its data" in text
    assert RESTORE_RECIPE in text
