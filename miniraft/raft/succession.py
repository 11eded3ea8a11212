"""Who campaigns when the leader's process has ended. Our addition; `election.py` acts on these rules.

All followers see the leader's connections close at the same moment, and would split the vote. So:

1. They take turns in the order of their ids: the first at once, each further one two ticks later.
2. A member that grants a pre-vote gives up its turn. If it is asking for pre-votes itself, it does so only
   for a rival that outranks it, by a longer log or else by a lower id.
3. A request that arrives before the voter has seen the connections close waits for that, for up to one turn.

Example: A led A to E, and is killed.

    B is healthy                B asks at once. C, D and E give up their turns, and elect B.
    B is dead, or behind all    Nobody grants B a pre-vote. After two ticks C asks, and wins.
    B is slow                   B and C ask each other at the same time. B outranks C, so only B goes on.
    B sends but cannot receive  C, D and E give up their turns in vain, and wait for their random timeouts.

A member gives way only once, so B's next requests hold up nobody. These rules only delay campaigns and
messages, which Raft allows at any time. Who may get a vote is unchanged.

The leader may also be alive, and only one link reset. So a member at first merely *doubts* its leader. It
votes as if it had none, but still names it to clients and forwards their requests. It asks for pre-votes even
if they are turned off, because a higher term would depose the leader. This is safe: a pre-vote changes
neither term nor vote. The doubt ends with the leader's next message. The member forgets the leader instead
when it gives way, when its term ends, or after an election timeout of silence.

Taking closed connections as the sign of a leader's death has a price. If a live leader's connections to a
majority of the voters are reset at once, for example by a restarted tunnel, it can be replaced; etcd only
reconnects. And a gRPC proxy between the members keeps its connections open, so behind one a failover takes
the full timeout.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft.state import NO_MEMBER, Role

if TYPE_CHECKING:
    from miniraft.raft.message import RequestVote
    from miniraft.raft.raft import Raft

TURN_TICKS = 2  # at least one whole heartbeat interval, because the first tick may come at once


def doubts_leader(raft: Raft) -> bool:
    """Returns whether this member still names a leader whose connections have closed."""
    return raft.timer.leader_gone and raft.leader != NO_MEMBER


def has_lost_leader(raft: Raft) -> bool:
    """Returns whether a doubted leader has been silent for too long to be only reconnecting."""
    return doubts_leader(raft) and raft.ticks - raft.timer.leader_heard_at >= raft.settings.election_ticks


def ticks_until_turn(raft: Raft) -> int:
    """Returns how long this follower waits before it campaigns to replace its disconnected leader."""
    voters = raft.config.voters
    if raft.recovery is not None:  # it would need the leader's vote too
        return TURN_TICKS * len(voters)
    turn = sum(voter < raft.member_id and voter != raft.leader for voter in voters)
    return TURN_TICKS * turn


def gives_way(raft: Raft, granted: RequestVote) -> bool:
    """Returns whether this member gives up its turn for the rival whose pre-vote it has just granted."""
    if not raft.timer.leader_gone:
        return False
    if raft.role == Role.PRE_CANDIDATE:
        own_rank = (raft.log.last_term, raft.log.last_index, -raft.member_id)
        return (granted.last_term, granted.last_index, -granted.sender) > own_rank
    return raft.role == Role.FOLLOWER
