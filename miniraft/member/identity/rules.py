"""What a member does about a peer, given how their introductions differ: one table. No I/O.

The first row applies whose differences include the one found, whose `when` facts all hold, and whose `unless`
facts all do not. If none applies, the member continues: it talks to a peer that does not differ, and refuses
any other. A leftover is a caller without a leader, which may remain from an earlier cluster.

For an operator, the usual cases are these. A member is started:

- On an empty directory, although it has run before. It exits, and has to be replaced.
- On a stale copy of its directory. It catches up, and does not vote until then.
- After it was restored a second time, while the others kept running. It exits once the others have a leader,
  and has to be replaced.
- On its old directory, after the others were restored. It exits once the others have a leader, and has to be
  restored from the same snapshot.
- After it was restored, while the others were not, or from another snapshot. It waits, and serves no clients,
  until all members are restored from one file.
- With flags for a new cluster, at an address in a running cluster's member list. It exits, and the operator
  has to choose one of the two clusters.
"""

from __future__ import annotations

from enum import Enum, Flag, auto
from typing import Final, NamedTuple

from miniraft.member.identity.introduction import Difference


class Fact(Flag):
    """The conditions that the rules test: about this member, the peer, and what the peer has recorded."""

    NONE = 0
    # This member
    NEW = auto()  # its directory is not established: the cluster has not accepted it yet
    # Its data directory comes from a restore or a forced new cluster, and so has a lineage.
    RESTORED = auto()
    EMPTY = auto()  # its log has no entry beyond the first
    # It has bootstrapped alone, minutes ago, so it may be the wiped first member of another cluster.
    JUST_BOOTSTRAPPED = auto()
    SOLE_VOTER = auto()
    HAS_LEADER = auto()
    SERVING = auto()  # this process has served clients
    # This process has applied writes since it began to serve clients.
    WROTE_SINCE_SERVING = auto()
    HAS_WRITES = auto()  # its keyspace was ever written to
    # The peer
    LISTED = auto()  # it has answered at an address in the member list; a caller may be anyone
    PEER_IS_MEMBER = auto()  # its id is in the member list
    # The member list has the id of the peer's data directory too.
    PEER_IS_KNOWN = auto()
    PEER_ESTABLISHED = auto()
    PEER_RESTORED = auto()
    PEER_HAS_LEADER = auto()
    # What the peer says about this member
    LISTS_THIS_MEMBER = auto()  # it lists this member, or another one at its address
    # The peer lists this member as one that has never run.
    AWAITED = auto()
    # The peer lists this member with another data directory.
    REPLACED = auto()
    # The peer knows that this member once had entries that it now lacks.
    FORGOT = auto()
    REMOVED = auto()


class Action(Enum):
    """What a member does about a peer."""

    GO_ON = auto()
    # Recover the forgotten entries before voting again: see `raft/recovery.py`.
    CATCH_UP = auto()
    ADOPT_LINEAGE = auto()
    # Count the peer as gone. Stop once the remaining voters are no majority, if those gone have a leader.
    COUNT_AS_GONE = auto()
    STOP_REMOVED = auto()
    STOP_REPLACED = auto()
    STOP_LEFT_OUT = auto()
    STOP_FORKED = auto()


class Rule(NamedTuple):
    """A row of the table."""

    differences: tuple[Difference | None, ...]
    action: Action
    when: Fact = Fact.NONE
    unless: Fact = Fact.NONE


_CLUSTER: Final = (Difference.CLUSTER,)
_LINEAGE: Final = (Difference.LINEAGE,)
_DIRECTORY: Final = (Difference.DIRECTORY,)
_ENTRIES: Final = (Difference.ENTRIES,)
_SAME_HISTORY: Final = (None, Difference.STALE_DIRECTORY)
_OTHER_ORIGIN: Final = _CLUSTER + _LINEAGE
_OTHER_HISTORY: Final = _OTHER_ORIGIN + _DIRECTORY + _ENTRIES

RULES: Final[dict[str, Rule]] = {
    # A stale data directory. A caller is believed if no listed peer may be left to tell.
    "a leftover does not stop a sole voter that serves": Rule(
        _SAME_HISTORY, Action.GO_ON, Fact.FORGOT | Fact.SOLE_VOTER | Fact.SERVING, unless=Fact.PEER_HAS_LEADER
    ),
    "a stale member that took writes alone gives way to its cluster": Rule(
        _SAME_HISTORY,
        Action.STOP_FORKED,
        Fact.FORGOT | Fact.SOLE_VOTER | Fact.WROTE_SINCE_SERVING,
        unless=Fact.PEER_IS_MEMBER,
    ),
    "a stale member catches up": Rule(_SAME_HISTORY, Action.CATCH_UP, Fact.FORGOT | Fact.LISTED),
    "a stale member without a leader believes a caller": Rule(
        _SAME_HISTORY, Action.CATCH_UP, Fact.FORGOT, unless=Fact.HAS_LEADER
    ),
    "a stale member that leads alone believes a caller": Rule(
        _SAME_HISTORY, Action.CATCH_UP, Fact.FORGOT | Fact.SOLE_VOTER
    ),
    "a sole voter with other entries gives way to its cluster": Rule(
        _ENTRIES,
        Action.STOP_FORKED,
        Fact.SOLE_VOTER | Fact.LISTS_THIS_MEMBER | Fact.PEER_HAS_LEADER,
        unless=Fact.PEER_IS_MEMBER,
    ),
    # Callers
    "any other caller changes nothing": Rule(
        _SAME_HISTORY + _OTHER_HISTORY, Action.GO_ON, unless=Fact.LISTED | Fact.JUST_BOOTSTRAPPED
    ),
    "a leftover does not stop a new cluster that serves": Rule(
        _OTHER_HISTORY, Action.GO_ON, Fact.SERVING, unless=Fact.LISTED | Fact.PEER_HAS_LEADER
    ),
    "a leftover does not stop a new cluster that has data": Rule(
        _OTHER_HISTORY, Action.GO_ON, Fact.HAS_WRITES, unless=Fact.LISTED | Fact.PEER_HAS_LEADER
    ),
    # Removal. A restore brings back removed ids, and two restores of one snapshot have the same lineage.
    "removed, says a known directory, even after --force-new-cluster": Rule(
        _SAME_HISTORY + _LINEAGE, Action.STOP_REMOVED, Fact.REMOVED | Fact.PEER_IS_KNOWN
    ),
    "removed, says a peer with a leader": Rule(
        _SAME_HISTORY, Action.STOP_REMOVED, Fact.REMOVED | Fact.PEER_HAS_LEADER
    ),
    "removed, and never restored": Rule(
        _SAME_HISTORY, Action.STOP_REMOVED, Fact.REMOVED, unless=Fact.RESTORED
    ),
    # A new directory
    "an empty member joins restored ones that have a leader": Rule(
        _LINEAGE,
        Action.ADOPT_LINEAGE,
        Fact.NEW | Fact.EMPTY | Fact.AWAITED | Fact.LISTED | Fact.PEER_HAS_LEADER,
        unless=Fact.RESTORED,
    ),
    "an empty member waits for restored ones": Rule(
        _LINEAGE, Action.GO_ON, Fact.NEW | Fact.EMPTY | Fact.AWAITED, unless=Fact.RESTORED
    ),
    "a wiped member stops": Rule(
        _LINEAGE + _DIRECTORY, Action.STOP_REPLACED, Fact.NEW | Fact.REPLACED, unless=Fact.RESTORED
    ),
    "a member that was restored again stops once the others have a leader": Rule(
        _DIRECTORY, Action.STOP_REPLACED, Fact.NEW | Fact.REPLACED | Fact.PEER_HAS_LEADER
    ),
    "a new cluster does not form at the address of a member": Rule(
        _OTHER_ORIGIN,
        Action.STOP_LEFT_OUT,
        Fact.NEW | Fact.LISTS_THIS_MEMBER | Fact.PEER_ESTABLISHED,
        unless=Fact.RESTORED,
    ),
    # Peers that have left this member's history. A new one may still give way.
    "another cluster is a stranger, unless a restore has changed its ids": Rule(
        _CLUSTER, Action.GO_ON, unless=Fact.PEER_RESTORED
    ),
    "a peer of another history is gone": Rule(
        _OTHER_HISTORY, Action.COUNT_AS_GONE, Fact.LISTED | Fact.LISTS_THIS_MEMBER | Fact.PEER_ESTABLISHED
    ),
}


def rule_for(difference: Difference | None, facts: Fact) -> str | None:
    """Returns the name of the first rule that applies, or None. `difference` is None if there is none."""
    for name, rule in RULES.items():
        if difference in rule.differences and facts & (rule.when | rule.unless) == rule.when:
            return name
    return None


def action_for(difference: Difference | None, facts: Fact) -> Action:
    """Returns the action of the first row that applies, or GO_ON if none does."""
    name = rule_for(difference, facts)
    return Action.GO_ON if name is None else RULES[name].action
