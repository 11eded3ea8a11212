"""Three rules of the simulator's checkers that hardly any seed reaches, each from both of its sides."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from miniraft.member.maintenance.findings import DataDiffers
from miniraft.member.start.bootstrap import new_cluster
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.pb.rpc_pb2 import PutRequest, PutResponse, ResponseHeader
from miniraft.raft.entry import Entry, EntryKind
from miniraft.sim.checkers.answers import AnswerChecker
from miniraft.sim.checkers.membership import MembershipChecker, MembershipModel
from miniraft.sim.checkers.model import Outcome
from miniraft.sim.checkers.verdicts import VerdictChecker
from miniraft.sim.world import Violation


def expecting(is_violation, words):
    return pytest.raises(Violation, match=words) if is_violation else nullcontext()


@pytest.mark.parametrize(("wrong_since_index", "is_violation"), [(5, False), (20, True)])
def test_a_verdict_is_excused_only_by_voters_that_were_alone_with_the_wrong_data(
    wrong_since_index, is_violation
):
    """The first member is the only voter until entry 10."""
    first = new_cluster({"n1": ["http://n1:2380"]}, "n1", "token")
    membership, world = MembershipModel(first), SimpleNamespace(have_been_wrong=set())
    addition = ConfigChange(kind=ConfigChange.ADD_VOTER, member_id=2, peer_urls=["http://n2:2380"])
    membership.follow(Entry(2, 10, EntryKind.CONFIG_CHANGE, addition.SerializeToString()))
    checker = VerdictChecker(world, membership)
    checker.begin_fault(wrong_since_index)
    world.have_been_wrong.add(first.member_id)

    intact = SimpleNamespace(name="n2", persistence=SimpleNamespace(has_wrong_data=False))
    with expecting(is_violation, "n2 gives up an intact keyspace"):
        checker.defeated(intact, DataDiffers("db", "it differs", frozenset({first.member_id})))


@pytest.mark.parametrize(("recorded_directory", "is_violation"), [("lost", False), ("new", True)])
def test_an_empty_learner_may_be_promoted_only_while_the_leader_knows_its_lost_directory(
    recorded_directory, is_violation
):
    learner = SimpleNamespace(name="n2", member_id=2, is_behind=False, had_other_directory=True)
    learner.persistence = SimpleNamespace(identity=SimpleNamespace(id="new", is_catching_up=False))
    leader = SimpleNamespace(name="n1", member_id=1, leads=True, is_strict=False, process=object())
    listed = {2: SimpleNamespace(directory_id=recorded_directory)}
    leader.member = SimpleNamespace(cluster=SimpleNamespace(member=listed.get))
    logs = SimpleNamespace(servers={2: learner}, durable_end={1: 100, 2: 0}.get)

    with expecting(is_violation, "n1 considers n2 ready to vote"):
        MembershipChecker(None, logs).change_accepted(
            leader, ConfigChange(kind=ConfigChange.PROMOTE, member_id=2)
        )


@pytest.mark.parametrize(("revisions", "is_violation"), [((9, 8), False), ((8, 8), True)])
def test_equal_requests_share_out_their_entries_in_any_order(revisions, is_violation):
    """Entries 78 and 89 have the revisions 8 and 9. An answer with 9 fits both, and one with 8 the first."""
    outcomes = [Outcome(78, 8, None, ""), Outcome(89, 9, None, "")]
    model = SimpleNamespace(outcomes=lambda *_: outcomes, state=lambda _: SimpleNamespace(revision=9))
    checker = AnswerChecker(None, model, None, SimpleNamespace(oldest_rules=lambda *_: 0))
    server = SimpleNamespace(name="n1", incarnation=1, applied_index=70)
    invocations = [checker.invoked(PutRequest(key=b"key"), server) for _ in revisions]

    with expecting(is_violation, "matches none"):
        for invocation, revision in zip(invocations, revisions, strict=True):
            checker._check_write(invocation, PutResponse(header=ResponseHeader(revision=revision)), "", 89)
