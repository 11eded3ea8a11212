"""Faults that strike at the moments when consensus is most fragile, which random times seldom hit.

Just after
- a member votes, it crashes, and is back before the election is over;
- a leader is elected, it crashes or is isolated, maybe before it has committed anything;
- a leader is elected, it receives late duplicates of messages from earlier terms;
- a leader appends entries, it is isolated or paused with them, and the others soon elect a successor;
- a follower forwards proposals, it hears nothing more, while they are committed and the leader changes;
- a member applies a membership change, it crashes, or it or another member is isolated;
- a member is rolled back to a stale data directory, others are isolated, so that a majority would need it.

And just before an operator requests a membership change, members that it depends on are isolated.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from miniraft.pb.rpc_pb2 import MemberRemoveRequest, MemberUpdateRequest
from miniraft.raft.message import ForwardProposals, VoteResult
from miniraft.raft.observation import LeaderElected, VoteCast
from miniraft.sim.world import Observer

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from miniraft.member.effects import Effects
    from miniraft.member.member import Member
    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.faults.operators import ChangeRequest
    from miniraft.sim.faults.random_faults import Faults
    from miniraft.sim.world import World

_BRIEF_MS = (0, 30)
_ISOLATION_MS = (600, 1_500)
_UNTIL_COPY_VOTES_MS = (2_000, 2_500)
_DURING_CHANGE_MS = (700, 1_000)


class AimedFaults(Observer):
    """Observes the servers, and injects faults right after events such as a vote or an election.

    A rare event gets a fault with some probability. For a frequent one, a fault is armed at random times, and
    fires at the next such event.
    """

    def __init__(self, world: World, random: Random, faults: Faults) -> None:
        self._world = world
        self._options = world.options
        self._random = random
        self._faults = faults
        self._awaits_append = self._awaits_forwarding = False
        self._quiet_until_us = 0  # so that the cluster makes progress between two faults

    def start(self) -> None:
        """Starts to observe the servers, and to arm faults at random times."""
        self._world.observers.append(self)
        self._faults.repeat(self._options.after_append_rate, partial(setattr, self, "_awaits_append", True))
        self._faults.repeat(
            self._options.after_forwarding_rate, partial(setattr, self, "_awaits_forwarding", True)
        )

    def drained(self, server: SimServer, member: Member, effects: Effects) -> None:
        """Schedules faults, by chance, after the votes, elections, appends and changes in this batch."""
        options, chance = self._options, self._random.random
        for seen in effects.observations:
            if isinstance(seen, VoteCast) and seen.result == VoteResult.GRANTED and not seen.pre_vote:
                if chance() < options.after_vote_share:
                    self._soon(partial(self._faults.crash, server, _BRIEF_MS))
            elif isinstance(seen, LeaderElected):
                if chance() < options.after_election_share:
                    self._soon(partial(self._random.choice((self._faults.crash, self._depose)), server))
                if chance() < options.echo_share and not self._faults.is_healed:
                    self._world.network.echo(server.member_id)
        if self._world.scheduler.now_us >= self._quiet_until_us:
            self._ambush(server, effects)
        has_changed = effects.membership_changed and member.cluster.members()
        if has_changed and chance() < options.after_change_share:
            self._soon(partial(self._disturb_change, server))

    def rolled_back(self, server: SimServer) -> None:
        """May isolate half of the other members, so that a quorum would need the rolled-back one."""
        if self._faults.is_healed or self._random.random() >= self._options.after_rollback_share:
            return
        others = [other.member_id for other in self._world.servers if other is not server]
        self._faults.isolate(self._random.sample(others, len(others) // 2), _UNTIL_COPY_VOTES_MS)

    def _ambush(self, server: SimServer, effects: Effects) -> None:
        if self._awaits_append and server.leads and effects.persist is not None and effects.persist.entries:
            self._awaits_append = False
            fault = self._depose
        elif self._awaits_forwarding and any(
            isinstance(message, ForwardProposals) for message in effects.messages
        ):
            self._awaits_forwarding = False
            fault = self._deafen
        else:
            return
        self._quiet_until_us = self._world.scheduler.now_us + _ISOLATION_MS[1] * 1000
        self._soon(partial(fault, server))

    def _soon(self, fault: Callable[[], None]) -> None:
        """Injects a fault before, between or just after the batch's sync and the delivery of its messages."""

        def inject() -> None:
            if not self._faults.is_healed:
                fault()

        latest_us = self._options.sync_us[1] + self._options.delay_us[1]
        self._world.scheduler.after(int(latest_us * self._random.random() ** 2), inject)

    def _depose(self, server: SimServer) -> None:
        """Isolates or pauses a leader, and closes its connections to the followers.

        The followers notice at once, and elect another leader before this one misses them.
        """
        others = [other.member_id for other in self._world.servers if other is not server]
        self._random.shuffle(others)
        minority = {server.member_id}
        if len(others) >= 4 and self._random.random() < 0.7:  # it still gets replies, but too few
            minority.add(others.pop())
        for other in others:
            self._world.network.close(server.member_id, to=other)
        if self._random.random() < 0.3:
            self._faults.pause(server, _ISOLATION_MS)
        else:
            self._faults.isolate(minority, _ISOLATION_MS)

    def _deafen(self, server: SimServer) -> None:
        self._faults.isolate({server.member_id}, _ISOLATION_MS, out_of=False)
        self._faults.transfer()

    def _disturb_change(self, server: SimServer) -> None:
        choice = self._random.random()
        if choice < 0.3:
            self._faults.crash(server, _BRIEF_MS)
        else:
            victim = server if choice < 0.7 else self._random.choice(self._world.servers)
            self._faults.isolate({victim.member_id}, _ISOLATION_MS)

    def before_change(self, asked: SimServer, request: ChangeRequest) -> bool:
        """May isolate the member that a change is about, and a bystander. Returns whether it did.

        `asked` is the server that is about to receive the membership request.
        """
        now_us, subject = self._world.scheduler.now_us, getattr(request, "ID", 0)
        if (
            self._faults.is_healed
            or now_us < self._quiet_until_us
            or isinstance(request, MemberUpdateRequest)
        ):
            return False
        about = self._world.all_servers.get(subject, asked)
        if not about.is_serving or about.applied_index < asked.applied_index:
            return False  # a learner would never get in sync
        if self._random.random() >= self._options.before_change_share:
            return False
        others = [server.member_id for server in self._world.servers if server is not asked]
        bystanders = [other for other in others if other != subject]
        victims = {subject} if subject in others else set()
        if isinstance(request, MemberRemoveRequest) and bystanders and self._random.random() < 0.3:
            victims = {self._random.choice(bystanders)}
        elif not isinstance(request, MemberRemoveRequest) and len(bystanders) > 1:
            victims.add(self._random.choice(bystanders))
        if victims:
            self._quiet_until_us = now_us + _DURING_CHANGE_MS[1] * 1000
            self._faults.isolate(victims, _DURING_CHANGE_MS)
        return bool(victims)
