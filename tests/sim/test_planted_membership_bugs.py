"""The checkers find bugs planted in membership changes within a few seeds."""

from dataclasses import replace

import pytest

from miniraft.member import committed
from miniraft.member.apply import StateMachine
from miniraft.member.membership import changes
from miniraft.member.membership.member_list import Cluster, RemovalGracePeriod
from miniraft.raft import election, leadership, proposals, replication
from miniraft.raft import ready as ready_module
from miniraft.raft.entry import EntryKind
from miniraft.raft.quorum import majority_index, tally
from miniraft.raft.raft import Raft
from miniraft.raft.state import ConfigChangeKind, ConfigState
from miniraft.sim.options import Options
from tests.sim.planted import expect_violation

pytestmark = pytest.mark.slow

BUSY = Options(
    safety_ms=8_000,
    clients=3,
    lease_clients=0,
    operators=2,
    operator_think_us=(20_000, 200_000),
    strict_share=0,
    snapshot_count=40,
    catchup_entries=10,
)
CALM = replace(
    BUSY,
    crash_rate=0,
    all_crash_rate=0,
    stop_rate=0,
    pause_rate=0,
    partition_rate=0,
    disk_full_rate=0,
    disconnect_rate=0,
    drop_share=0,
    duplicate_share=0,
)


def test_counting_majorities_over_the_membership_before_the_last_change(monkeypatch):
    apply_config_change = Raft.apply_config_change
    before = {}

    def remember(raft, kind, member_id):
        before[id(raft)] = raft.config
        return apply_config_change(raft, kind, member_id)

    def committable_index(raft):
        match = {voter: follower.match for voter, follower in raft.replication.followers.items()}
        match[raft.member_id] = raft.durability.index
        voters = before.get(id(raft), raft.config).voters
        index = majority_index([match.get(voter, 0) for voter in voters])
        return max(index if raft.log.term(index) == raft.term else 0, raft.log.committed)

    monkeypatch.setattr(Raft, "apply_config_change", remember)
    monkeypatch.setattr(replication, "committable_index", committable_index)
    expect_violation("counts as committed", BUSY)


def test_committing_past_a_change_that_is_not_applied(monkeypatch):
    def advance_commit(raft):
        raft.log.commit_to(replication.committable_index(raft))
        raft.replication.append_due = True

    monkeypatch.setattr(replication, "advance_commit", advance_commit)
    expect_violation("before it applied the membership change", BUSY)


def test_committing_an_inherited_change_by_counting_replicas(monkeypatch):
    committable_index = replication.committable_index

    def with_changes(raft):
        match = {voter: follower.match for voter, follower in raft.replication.followers.items()}
        match[raft.member_id] = raft.durability.index
        stored = majority_index([match[voter] for voter in raft.config.voters])
        return max([committable_index(raft), *raft.log.config_changes(raft.log.committed, stored)])

    monkeypatch.setattr(replication, "committable_index", with_changes)
    slow = replace(BUSY, crash_rate=1, delay_us=(1_000, 50_000), max_append_bytes=1, max_inflight_appends=1)
    expect_violation("by counting replicas", slow)


def test_counting_votes_over_the_first_membership(monkeypatch):
    first = []

    def tally_of_first(votes, voters):
        first.append(voters)
        return tally(votes, first[0])

    monkeypatch.setattr(election, "tally", tally_of_first)
    monkeypatch.setattr(election, "_has_quorum", lambda raft: True)  # it would count them again
    expect_violation("with the votes of", replace(BUSY, nodes=1))


def test_two_uncommitted_changes(monkeypatch):
    def propose(raft, payload):
        return proposals.propose(raft, EntryKind.CONFIG_CHANGE, (payload,))

    monkeypatch.setattr(proposals, "propose_config_change", propose)
    expect_violation("uncommitted membership changes", BUSY)


def test_a_change_before_anything_was_committed_in_the_term(monkeypatch):
    monkeypatch.setattr(Raft, "has_committed_in_term", lambda self: True)
    expect_violation(
        "in which it has committed nothing yet",
        replace(BUSY, transfer_rate=1, sync_us=(100, 40_000)),
    )


def test_campaigning_with_a_membership_two_changes_old(monkeypatch):
    """Followers apply nothing until they lead, and may campaign despite unapplied changes."""
    deliverable = ready_module._deliverable

    def deliver_when_leading(raft, change):
        return deliverable(raft, change) if raft.role == "leader" else raft.log.delivered

    monkeypatch.setattr(election, "may_campaign", lambda raft: raft.member_id in raft.config.voters)
    monkeypatch.setattr(ready_module, "_deliverable", deliver_when_leading)
    expect_violation("changes were committed", BUSY)


def test_a_refused_change_that_takes_effect(monkeypatch):
    monkeypatch.setattr(Cluster, "_is_last_voter", lambda self, member: False)
    monkeypatch.setattr(Cluster, "_check_peer_urls", lambda self, change: None)
    expect_violation("membership: ", BUSY)


def test_a_removed_leader_that_keeps_leading(monkeypatch):
    def update(raft):
        raft.replication.followers = {
            member_id: raft.replication.followers.get(member_id) or replication.new_progress(raft, member_id)
            for member_id in raft.config.members
            if member_id != raft.member_id
        }
        raft.reads.recipients = []
        raft.replication.append_due = True

    monkeypatch.setattr(leadership, "membership_changed", update)
    expect_violation("but it is no longer a voter", BUSY)


def test_a_removed_member_that_keeps_running(monkeypatch):
    monkeypatch.setattr(RemovalGracePeriod, "is_over", lambda self, term: False)
    expect_violation("does not stop", replace(BUSY, accept_removed_peers=True))


def test_a_learner_that_counts_as_a_voter(monkeypatch):
    changed = ConfigState.changed

    def eager(config, kind, member_id):
        if kind == ConfigChangeKind.ADD_LEARNER:
            kind = ConfigChangeKind.ADD_VOTER
        return changed(config, kind, member_id)

    monkeypatch.setattr(ConfigState, "changed", eager)
    expect_violation("membership: Raft at", BUSY)


def test_promoting_a_learner_that_lags(monkeypatch):
    monkeypatch.setattr(changes, "check_learner_ready", lambda raft, member_id: None)
    expect_violation("ready to vote", BUSY)


STRICT = replace(
    CALM, strict_share=1, safety_ms=15_000, crash_rate=0.3, partition_rate=0.3, fault_ms=(3_000, 8_000)
)


def test_adding_a_member_at_the_cost_of_the_quorum(monkeypatch):
    monkeypatch.setattr(changes, "check_addition", lambda members, is_learner, links: None)
    expect_violation("accepts the change ADD_VOTER", STRICT)


def test_removing_a_member_at_the_cost_of_the_quorum(monkeypatch):
    monkeypatch.setattr(changes, "check_removal", lambda members, member_id, links: None)
    expect_violation("accepts the change REMOVE", STRICT)


def test_promoting_a_member_at_the_cost_of_the_quorum(monkeypatch):
    monkeypatch.setattr(changes, "check_promotion", lambda members, member_id, links: None)
    cut_off = replace(
        CALM,
        nodes=1,
        safety_ms=5_000,
        clients=0,
        operators=1,
        learner_share=1,
        strict_share=1,
        before_change_share=1,
    )
    expect_violation("accepts the change PROMOTE", cut_off)


def test_a_member_list_that_forgets_urls(monkeypatch):
    write = Cluster._write

    def forget(self, store, info):
        known = self._members.get(info.id)
        write(self, store, info if known is None else info._replace(peer_urls=known.peer_urls))

    monkeypatch.setattr(Cluster, "_write", forget)
    expect_violation("membership: at entry", BUSY)


def test_a_restart_with_the_first_membership(monkeypatch):
    monkeypatch.setattr(committed, "store_config", lambda store, config: None)
    expect_violation(["membership: Raft at", "elections: ", "counts as committed"], BUSY)


def test_applying_a_change_before_its_commitment_is_durable(monkeypatch):
    monkeypatch.setattr(ready_module, "_waiting_change", lambda raft: 0)
    expect_violation("knows only", BUSY)


def test_removed_members_that_disrupt_the_leader(monkeypatch):
    campaign = election.campaign

    def forced_campaign(raft, transfer=False):
        campaign(raft, transfer=True)

    monkeypatch.setattr(election, "campaign", forced_campaign)
    expect_violation(
        "stability: ", replace(BUSY, accept_removed_peers=True, check_quorum=False, before_change_share=0.5)
    )


def test_acknowledging_a_change_that_was_not_made(monkeypatch):
    apply_config_change = StateMachine.apply_config_change

    def ignore_error(self, entry, change):
        applied = apply_config_change(self, entry, change)
        return replace(applied, error=None, result=self.cluster.members())

    monkeypatch.setattr(StateMachine, "apply_config_change", ignore_error)
    expect_violation("acknowledges the change", BUSY)
