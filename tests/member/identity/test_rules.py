"""The table in `member/identity/rules.py`: a meeting for each row, and what happens without that row."""

import pytest

from miniraft.member.identity.introduction import Difference
from miniraft.member.identity.rules import RULES, Action, Fact, action_for, rule_for

CLUSTER, LINEAGE, DIRECTORY = Difference.CLUSTER, Difference.LINEAGE, Difference.DIRECTORY
ENTRIES, STALE_DIRECTORY = Difference.ENTRIES, Difference.STALE_DIRECTORY
WIPED_FIRST = "NEW JUST_BOOTSTRAPPED SOLE_VOTER HAS_LEADER LISTS_THIS_MEMBER REPLACED PEER_ESTABLISHED"
RUNNING_PEER = "LISTED LISTS_THIS_MEMBER PEER_IS_MEMBER PEER_ESTABLISHED"

# Row -> the difference, the facts, the action, and the one fact whose opposite leads to another action
MEETINGS = {
    "a leftover does not stop a sole voter that serves": (
        STALE_DIRECTORY, "FORGOT SOLE_VOTER HAS_LEADER SERVING LISTS_THIS_MEMBER", "GO_ON",
        "PEER_HAS_LEADER"),
    "a stale member that took writes alone gives way to its cluster": (
        STALE_DIRECTORY, "FORGOT SOLE_VOTER HAS_LEADER SERVING WROTE_SINCE_SERVING PEER_HAS_LEADER",
        "STOP_FORKED", "WROTE_SINCE_SERVING"),
    "a stale member catches up": (STALE_DIRECTORY, f"FORGOT HAS_LEADER {RUNNING_PEER}", "CATCH_UP", "LISTED"),
    "a stale member without a leader believes a caller": (
        STALE_DIRECTORY, "FORGOT LISTS_THIS_MEMBER", "CATCH_UP", "HAS_LEADER"),
    "a stale member that leads alone believes a caller": (
        STALE_DIRECTORY, "FORGOT SOLE_VOTER HAS_LEADER SERVING PEER_HAS_LEADER", "CATCH_UP", "SOLE_VOTER"),
    "a sole voter with other entries gives way to its cluster": (
        ENTRIES, "SOLE_VOTER HAS_LEADER LISTS_THIS_MEMBER PEER_HAS_LEADER", "STOP_FORKED", "PEER_HAS_LEADER"),
    "any other caller changes nothing": (None, "REMOVED PEER_HAS_LEADER", "GO_ON", "LISTED"),
    "a leftover does not stop a new cluster that serves": (
        DIRECTORY, f"{WIPED_FIRST} SERVING", "GO_ON", "PEER_HAS_LEADER"),
    "a leftover does not stop a new cluster that has data": (
        CLUSTER, f"{WIPED_FIRST} HAS_WRITES", "GO_ON", "HAS_WRITES"),
    "removed, says a known directory, even after --force-new-cluster": (
        LINEAGE, "LISTED REMOVED PEER_IS_KNOWN PEER_RESTORED", "STOP_REMOVED", "PEER_IS_KNOWN"),
    "removed, says a peer with a leader": (
        None, "LISTED REMOVED RESTORED PEER_HAS_LEADER", "STOP_REMOVED", "PEER_HAS_LEADER"),
    "removed, and never restored": (None, "LISTED REMOVED", "STOP_REMOVED", "RESTORED"),
    "an empty member joins restored ones that have a leader": (
        LINEAGE, f"NEW EMPTY AWAITED PEER_HAS_LEADER {RUNNING_PEER}", "ADOPT_LINEAGE", "PEER_HAS_LEADER"),
    "an empty member waits for restored ones": (
        LINEAGE, f"NEW EMPTY AWAITED {RUNNING_PEER}", "GO_ON", "EMPTY"),
    "a wiped member stops": (DIRECTORY, f"NEW REPLACED {RUNNING_PEER}", "STOP_REPLACED", "RESTORED"),
    "a member that was restored again stops once the others have a leader": (
        DIRECTORY, "NEW RESTORED REPLACED PEER_HAS_LEADER LISTED", "STOP_REPLACED", "PEER_HAS_LEADER"),
    "a new cluster does not form at the address of a member": (
        CLUSTER, f"NEW {RUNNING_PEER}", "STOP_LEFT_OUT", "PEER_ESTABLISHED"),
    "another cluster is a stranger, unless a restore has changed its ids": (
        CLUSTER, RUNNING_PEER, "GO_ON", "PEER_RESTORED"),
    "a peer of another history is gone": (ENTRIES, RUNNING_PEER, "COUNT_AS_GONE", "PEER_ESTABLISHED"),
}  # fmt: skip


def facts_of(names):
    return Fact(sum(Fact[name].value for name in names.split()))


@pytest.mark.parametrize("row", RULES)
def test_a_row_decides_its_meeting(row, monkeypatch):
    difference, names, action, deciding = MEETINGS[row]
    facts = facts_of(names)
    assert (rule_for(difference, facts), action_for(difference, facts)) == (row, Action[action])
    assert action_for(difference, facts ^ Fact[deciding]) is not Action[action]
    monkeypatch.setitem(RULES, row, RULES[row]._replace(differences=()))
    assert action_for(difference, facts) is not Action[action], "the row is not needed"


def test_a_stale_directory_that_took_no_writes_is_stopped_only_by_its_removal():
    rules = [
        rule
        for rule in RULES.values()
        if STALE_DIRECTORY in rule.differences and Fact.WROTE_SINCE_SERVING not in rule.when
    ]
    assert {rule.action for rule in rules} == {Action.GO_ON, Action.CATCH_UP, Action.STOP_REMOVED}


SAME = (None, STALE_DIRECTORY)
OTHER = (CLUSTER, LINEAGE, DIRECTORY)
ALONE = "SOLE_VOTER HAS_LEADER SERVING"
JOINING = f"AWAITED PEER_HAS_LEADER {RUNNING_PEER}"

# The differences, the facts and the action, for situations at the border between two rows
SITUATIONS = {
    "a voter that serves believes a peer without a leader": (
        SAME, f"FORGOT SERVING HAS_LEADER {RUNNING_PEER}", "CATCH_UP"),
    "a member without a leader believes anyone": (SAME, "FORGOT SERVING", "CATCH_UP"),
    "a sole voter believes anyone until it serves": (SAME, "FORGOT SOLE_VOTER HAS_LEADER", "CATCH_UP"),
    "a sole voter that serves ignores a leftover": (SAME, f"FORGOT {ALONE}", "GO_ON"),
    "a sole voter that serves can be removed": (SAME, f"{ALONE} REMOVED LISTED", "STOP_REMOVED"),
    "a sole voter that is current goes on": (SAME, f"{ALONE} WROTE_SINCE_SERVING PEER_HAS_LEADER", "GO_ON"),
    "a copy that has continued alone exits": (
        SAME, f"FORGOT {ALONE} WROTE_SINCE_SERVING PEER_HAS_LEADER", "STOP_FORKED"),
    "a stale sole voter does not exit for its own learner": (
        SAME, f"FORGOT {ALONE} WROTE_SINCE_SERVING PEER_HAS_LEADER {RUNNING_PEER}", "CATCH_UP"),
    "a caller does not stop one of several voters": (
        (*SAME, ENTRIES), "FORGOT HAS_LEADER SERVING WROTE_SINCE_SERVING LISTS_THIS_MEMBER PEER_HAS_LEADER",
        "GO_ON"),
    "a learner with other entries does not stop the sole voter": (
        (ENTRIES,), f"{ALONE} PEER_HAS_LEADER {RUNNING_PEER}", "COUNT_AS_GONE"),
    "nor does a cluster that does not list it": ((ENTRIES,), f"{ALONE} PEER_HAS_LEADER", "GO_ON"),
    "a caller does not stop a new member of a larger cluster": (
        SAME + OTHER, "NEW REMOVED REPLACED LISTS_THIS_MEMBER PEER_ESTABLISHED PEER_HAS_LEADER", "GO_ON"),
    "a first member that serves ignores a leftover": (OTHER, f"{WIPED_FIRST} SERVING", "GO_ON"),
    "a first member with data ignores a leftover": (OTHER, f"{WIPED_FIRST} HAS_WRITES", "GO_ON"),
    "a first member with data exits for its old cluster": (
        (LINEAGE, DIRECTORY), f"{WIPED_FIRST} SERVING HAS_WRITES PEER_HAS_LEADER", "STOP_REPLACED"),
    "a wiped member with data exits for a listed peer": (
        (DIRECTORY,), f"NEW REPLACED SERVING HAS_WRITES {RUNNING_PEER}", "STOP_REPLACED"),
    "a known peer reports a removal": (SAME, "LISTED REMOVED RESTORED PEER_IS_KNOWN", "STOP_REMOVED"),
    "so does a peer with a leader": (SAME, "LISTED REMOVED RESTORED PEER_HAS_LEADER", "STOP_REMOVED"),
    "an established member keeps its lineage": ((LINEAGE,), f"EMPTY {JOINING}", "COUNT_AS_GONE"),
    "a member from another snapshot keeps its lineage": (
        (LINEAGE,), f"NEW EMPTY RESTORED {JOINING}", "COUNT_AS_GONE"),
    "a member with entries takes no lineage": ((LINEAGE,), f"NEW {JOINING}", "STOP_LEFT_OUT"),
    "a caller passes on no lineage": (
        (LINEAGE,), "NEW EMPTY AWAITED JUST_BOOTSTRAPPED PEER_HAS_LEADER", "GO_ON"),
    "one peer does not stop an established member": (
        (DIRECTORY,), f"REPLACED PEER_HAS_LEADER {RUNNING_PEER}", "COUNT_AS_GONE"),
    "a wiped peer does not stop a new member": ((DIRECTORY,), "NEW LISTED PEER_HAS_LEADER", "GO_ON"),
    "a caller does not count as gone": (
        (ENTRIES,), "JUST_BOOTSTRAPPED LISTS_THIS_MEMBER PEER_ESTABLISHED", "GO_ON"),
}  # fmt: skip


@pytest.mark.parametrize("situation", SITUATIONS)
def test_no_row_reaches_too_far(situation):
    differences, names, action = SITUATIONS[situation]
    assert {action_for(difference, facts_of(names)) for difference in differences} == {Action[action]}
