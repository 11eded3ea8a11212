"""Carries out --self-heal: looks around, lets `decisions.py` decide, and acts. The simulator runs it too."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from miniraft.errors import EtcdError
from miniraft.member.healing import decisions
from miniraft.member.healing.decisions import Change, Holding, Place, Sighting, Situation, Start, Wanted
from miniraft.member.identity.ids import added_member_id, format_id
from miniraft.pb.log_pb2 import ConfigChange
from miniraft.tasks import gather

if TYPE_CHECKING:
    from collections.abc import Awaitable, Mapping, Sequence
    from typing import Any

    from miniraft.member.healing.decisions import Step
    from miniraft.member.service import Service

MAX_LEAVE_MS = 45_000  # a pod has 60 s to stop
_BUSY_MS, _IDLE_MS = 200, 1_000  # between two looks
_BUSY_FOR_MS = 10_000  # after a start or a change
_ABSENT_MS = 30_000  # until a learner that does not answer loses its turn
_RETRY_MS = 5_000  # before a member that was turned away runs again
_SIZE_WAIT_MS = 5_000  # for the size of the StatefulSet, after a signal
_QUIET_MS, _REPEAT_MS = 10_000, 300_000  # until a wait is a warning, and between two equal warnings

_DEEDS = {
    Change.ADD: "adding {} as a learner",
    Change.PROMOTE: "promoting {} to a voter",
    Change.REMOVE: "removing {}",
    Change.HAND_OVER: "transferring leadership to {}",
}


class Surroundings(Protocol):
    """What a healer needs, also before there is a member."""

    def now_ms(self) -> int:
        """See `Host`."""

    def sleep(self, delay_ms: int) -> Awaitable[None]:
        """See `Host`."""

    def log(self, level: str, message: str, **fields: Any) -> None:
        """See `Host`."""

    def read_wanted(self) -> Awaitable[Wanted | None]:
        """Returns the members that are wanted now; None, after logging why, if that cannot be read."""

    def look_at(self, name: str, urls: Sequence[str]) -> Awaitable[Sighting | None]:
        """Returns what the member of this name says at one of these URLs; None if it does not answer soon."""


class Healer:
    """Outlives the runs of a member in one process."""

    def __init__(self, name: str, around: Surroundings, *, may_found: bool = True) -> None:
        self.is_empty = False  # what it tells others: see `Sighting`
        self.was_turned_away = False  # set by the driver: the last run ended for its directory
        self._name = name
        self._around = around
        self._may_found = may_found
        self._may_be_listed = True
        self._with_data: dict[str, tuple[str, ...]] = {}  # no cluster is founded until these are empty too
        self._silent_since_ms: dict[int, int] = {}  # by member id, while this member leads
        self._waiting = ("", 0)  # for what, and when to warn of it

    # A start ----------------------------------------------------------------------------------
    async def find_place(self, held: Holding | None) -> Place:
        """Waits until the member can go on, without a time limit. `held`: None for an empty directory."""
        if held is not None and held.applied_index and not (self.was_turned_away or held.is_unused_restore):
            return Place(Start.RESUME)
        began_ms = self._around.now_ms()
        self.is_empty = held is None
        try:
            while True:
                place = await self._decide(held)
                self._may_be_listed = held is not None and not decisions.is_disowned(held, place.cluster)
                waited_ms = self._around.now_ms() - began_ms
                if place.start is Start.WAIT:
                    self._report(place.reason, place.fix)
                # Without a leader, a member that lags may need the vote of one that was removed.
                elif place.start is not Start.RESUME or not self.was_turned_away or waited_ms >= _RETRY_MS:
                    break
                await self._around.sleep(_BUSY_MS if waited_ms < _BUSY_FOR_MS else _IDLE_MS)
        finally:
            self.is_empty = False
        self._may_be_listed, self.was_turned_away = True, False
        self._with_data.clear()
        self._report("")
        return place

    async def _decide(self, held: Holding | None) -> Place:
        wanted = await self._around.read_wanted()
        if wanted is None:
            if held is not None and held.applied_index and not held.is_unused_restore:
                return Place(Start.RESUME)
            return Place(Start.WAIT, reason="the size of the StatefulSet is not known")
        wanted = wanted._replace(leaving={**wanted.leaving, **self._with_data})
        addresses = {**wanted.members, **wanted.leaving}
        sightings = await self._survey(addresses)
        self._with_data |= {name: addresses[name] for name, seen in sightings.items() if seen.members}
        if held is None:
            return decisions.place_for_empty(self._name, wanted, sightings, may_found=self._may_found)
        return decisions.place_for_held(self._name, wanted, sightings, held)

    async def _survey(self, addresses: Mapping[str, Sequence[str]]) -> dict[str, Sighting]:
        async def look_at(name: str) -> Sighting | None:
            return await self._around.look_at(name, addresses[name])

        names = [name for name in addresses if name != self._name]
        answers = await gather(*map(look_at, names))
        for answer in answers:
            if isinstance(answer, BaseException):
                raise answer
        return {name: seen for name, seen in zip(names, answers, strict=True) if seen is not None}

    # A running member -------------------------------------------------------------------------
    async def run(self, service: Service) -> str:
        """Makes changes while the member leads. Returns a reason to stop once its cluster has disowned it."""
        around, raft = self._around, service.member.raft
        busy_until_ms = around.now_ms() + _BUSY_FOR_MS
        while True:
            committed = raft.committed
            await around.sleep(_BUSY_MS if around.now_ms() < busy_until_ms else _IDLE_MS)
            if service.leads:
                if await self._lead(service, committed):
                    busy_until_ms = around.now_ms() + _BUSY_FOR_MS
                continue
            self._silent_since_ms.clear()
            if service.ticks_without_leader < 2 * service.member.config.raft.election_ticks:
                self._report("")
            elif await self._is_disowned(service):
                return "its cluster has a leader, and has gone on without this data directory"

    async def _lead(self, service: Service, committed: int) -> bool:
        """Returns whether there was something to change. `committed`: the commit index a moment ago."""
        member, host = service.member, service.host
        wanted = await self._around.read_wanted()
        if wanted is None:
            return False

        def is_connected(member_id: int) -> bool:
            return member_id == member.member_id or host.connected_since_ms(member_id) is not None

        members = member.cluster.members()
        present = {wanted.name_of(listed) for listed in members if is_connected(listed.id)}
        sightings = await self._survey({n: urls for n, urls in wanted.members.items() if n not in present})
        if not service.leads or members != member.cluster.members():
            return True
        sightings |= dict.fromkeys(present, Sighting())  # they answer, however far behind they are
        active = {
            view.member_id
            for view in member.raft.progress()
            if is_connected(view.member_id) and view.match >= committed
        }.difference(member.raft.barriers) | {member.member_id}
        heard = {*present, *sightings}
        absent = self._absent([listed.id for listed in members if wanted.name_of(listed) not in heard])
        now = Situation(member.member_id, members, active, sightings, member.config.max_learners, absent)
        step = decisions.next_step(wanted, now)
        if step.change is Change.NONE:
            self._report(step.reason and f"{step.name}: {step.reason}")
            return False
        self._report("")
        deed = _DEEDS[step.change].format(step.name or format_id(step.member_id))
        self._around.log("info", f"self-heal: {deed}", reason=step.reason)
        try:
            await _carry_out(service, step, wanted)
        except EtcdError as error:
            self._around.log("info", f"self-heal: {deed} has failed, and is tried again", error=error.message)
            await self._around.sleep(_IDLE_MS)
        return True

    def _absent(self, silent: Sequence[int]) -> list[int]:
        """Returns those of the members that are silent now which have been so for long."""
        now_ms = self._around.now_ms()
        self._silent_since_ms = {one: self._silent_since_ms.get(one, now_ms) for one in silent}
        return [one for one, since_ms in self._silent_since_ms.items() if now_ms >= since_ms + _ABSENT_MS]

    async def _is_disowned(self, service: Service) -> bool:
        """For a member without a leader, whose own list may have none of the present members."""
        wanted = await self._around.read_wanted()
        if wanted is None or not wanted.members:
            return False
        sightings = await self._survey(wanted.members)
        member = service.member
        if member.raft.leader:
            return False
        if any(decisions.is_disowned(Holding.of(member), seen) for seen in sightings.values()):
            return True
        voters = [listed.name for listed in member.cluster.members() if not listed.is_learner]
        if surplus := sorted(filter(wanted.is_surplus, voters)):
            size = 1 + max(decisions.ordinal_of(name, wanted.statefulset) or 0 for name in surplus)
            fix = f"scale the StatefulSet to {size}, wait until its pods are ready, then scale it down"
            self._report(f"there is no leader, and {', '.join(surplus)} are still voters", fix)
        elif empty := sorted(name for name, seen in sightings.items() if seen.is_empty):
            reason = f"there is no leader to give the empty members a place: {', '.join(empty)}"
            self._report(reason, decisions.LOST_MAJORITY)
        return False

    # A stop -----------------------------------------------------------------------------------
    async def leave(self) -> None:
        """Returns when a member that was asked to stop may: at once, unless it has to be removed first."""
        around, is_surplus = self._around, False
        began_ms = around.now_ms()
        while self._may_be_listed:
            wanted = await around.read_wanted()
            if wanted is not None and not wanted.is_surplus(self._name):
                return
            if wanted is not None and not is_surplus:
                is_surplus = True
                around.log("info", "self-heal: the StatefulSet has shrunk; this member stays until removed")
            if around.now_ms() >= began_ms + (MAX_LEAVE_MS if is_surplus else _SIZE_WAIT_MS):
                fix = "if the others lack a majority now, scale up again, and keep this member's volume"
                around.log("warn", "self-heal: this member stops without having been removed", fix=fix)
                return
            await around.sleep(_IDLE_MS // 2)

    def _report(self, reason: str, fix: str = "") -> None:
        """Logs what the member waits for: when that changes, and with the remedy if it lasts."""
        now_ms, (earlier, warn_at_ms) = self._around.now_ms(), self._waiting
        if reason != earlier:
            self._waiting = (reason, now_ms + _QUIET_MS)
            if reason:
                self._around.log("info", f"self-heal waits: {reason}")
        elif reason and now_ms >= warn_at_ms:
            self._waiting = (reason, now_ms + _REPEAT_MS)
            self._around.log("warn", f"self-heal waits: {reason}", **({"fix": fix} if fix else {}))


async def _carry_out(service: Service, step: Step, wanted: Wanted) -> None:
    if step.change is Change.HAND_OVER:
        await service.transfer_leadership(step.member_id)
    elif step.change is Change.ADD:
        urls = wanted.members[step.name]
        member_id = added_member_id(urls, int(service.host.unix_seconds()))
        await service.changes.make_planned(
            ConfigChange(kind=ConfigChange.ADD_LEARNER, member_id=member_id, name=step.name, peer_urls=urls)
        )
    else:
        kind = ConfigChange.PROMOTE if step.change is Change.PROMOTE else ConfigChange.REMOVE
        await service.changes.make_planned(ConfigChange(kind=kind, member_id=step.member_id))
