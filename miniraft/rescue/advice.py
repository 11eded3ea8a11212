"""What to do next: first the cause and its remedy, and a restore only as the last resort."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

from miniraft.member.membership.member_list import MemberInfo
from miniraft.raft.quorum import majority
from miniraft.rescue.judging.roster import Standing
from miniraft.rescue.restoring import restore_steps
from miniraft.rescue.steps import Step, etcdctl, to_be_set

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from miniraft.rescue.building import Outcome


def steps(outcome: Outcome, output: Path | None, new_cluster: Mapping[str, Sequence[str]]) -> list[Step]:
    """Returns what to do next. `new_cluster`: names and peer URLs, if they are not to stay."""
    case = _Case(outcome)
    found = [*case.causes(), *(() if new_cluster else case.repairs())]
    if outcome.saved is None:
        return [*found, Step("Name the other members' directories too, or a backup with --backup.")]
    if output is None:
        return [*found, Step("To write a snapshot, and see the commands that restore it, add --output FILE.")]
    if case.may_serve or len(outcome.roster.members) > 1:
        found.append(Step("Only if the majority is lost for good, restore all members from the snapshot:"))
    return found + restore_steps(outcome, outcome.saved, output, case.started, new_cluster)


class _Case:
    """Which members are out, as far as the given directories show it."""

    def __init__(self, outcome: Outcome) -> None:
        self._outcome, roster = outcome, outcome.roster
        self._roster, directories = roster, outcome.evidence.members
        self._unstarted = roster.never_started(directories)
        self.started = [one for one in roster.voters if one not in self._unstarted]
        self._faulty = [
            one for one in directories if (outcome.findings[one] or one.is_blank) and not one.is_in_use
        ]
        broken_ids, given_ids = {one.id for one in self._faulty}, {one.id for one in directories}
        # Without a log, a directory does not name its member. That may be one without a vote.
        self._nameless_count = sum(not one.id for one in self._faulty)
        others = [one for one in roster.members if one.id not in given_ids]
        if len(others) == self._nameless_count:
            broken_ids, self._nameless_count = broken_ids | {one.id for one in others}, 0
        spare_count = sum(one not in self.started for one in others)
        self._broken = [one for one in roster.members if one.id in broken_ids and one not in self._unstarted]
        self._able = [one for one in self.started if one not in self._broken]
        self._needed = majority(len(roster.voters))
        able_count = len(self._able) - max(0, self._nameless_count - spare_count)
        self.may_serve = able_count >= self._needed
        self._is_shown = sum(one.id in given_ids for one in self._able) >= self._needed
        # A member may not know of its own removal, and then its files look like any other's.
        lone = [one for one in roster.members if given_ids == {one.id} and not self._faulty]
        can_go = len([one for one in self._able if one not in lone]) >= self._needed
        self._suspects = lone if can_go and not directories[0].is_in_use else []

    def _ask_others(self, *words: str) -> str:
        asked = [one for one in self._able if one not in self._suspects]
        return etcdctl(self._outcome, asked, *words)

    def causes(self) -> Iterator[Step]:
        """Yields what keeps a member from serving, besides the findings about each directory."""
        roster, directories = self._roster, self._outcome.evidence.members
        for member in self._unstarted:
            weight = "" if member.is_learner else ", and it counts for the majority"
            yield Step(
                f"The member {member.name or f'{member.id:x}'} at {','.join(member.peer_urls)} was added, "
                f"but has never started{weight}. If you can, start it at that address, with "
                "--initial-cluster-state=existing and all members in --initial-cluster."
            )
        has_cause = any(one.is_in_use or roster.standing(one) is Standing.REMOVED for one in directories)
        if self._faulty or has_cause or len(self.started) < self._needed <= len(roster.voters):
            return
        sentence = (
            "If a member does not start, the cause is not in these files: its own log names it. If that just "
            "ends, the member was killed while it loaded: raise its memory limit, and the time that its "
            "probes or systemd allow for a start."
        )
        if len(roster.voters) > 1:
            sentence += (
                f" It serves only once {self._needed} of the {len(roster.voters)} voters run and reach "
                "each other."
            )
        yield Step(sentence)
        if version := max((one.version for one in directories if one.is_etcds), default=""):
            yield Step(f"The cluster's version is {version}: no earlier etcd starts on these files.")
        for directory in directories:
            if directory.owner:
                yield Step(
                    f"{directory.name} belongs to {directory.owner}; its member must run as that user."
                )
        if roster.members:
            listed = ", ".join(
                f"{one.name or f'{one.id:x}'} at {one.peer_urls[0]}" for one in _placed(roster.members)
            )
            yield Step(
                f"The cluster knows {listed}. New flags do not change that. If one member has moved, "
                f"{self._doctor()} prints the command for it; if most have, run this again with "
                "--initial-cluster NAME=PEER-URL,..."
            )

    def _doctor(self) -> str:
        return f"'{etcdctl(self._outcome, self._able, program='miniraft doctor')}'"

    def repairs(self) -> Iterator[Step]:
        """Yields nothing if no majority can be alive. A restore would lose what it has accepted since."""
        if not self.may_serve:
            if not self._roster.members and self._outcome.saved is None:
                yield Step(
                    "If other members still run, this names the one that is missing, and how to replace it:",
                    (etcdctl(self._outcome, (), program="miniraft doctor"),),
                )
            return
        condition = "If a majority still runs,"
        if self._is_shown:
            condition = "A majority of the members has sound files. Start those, and"
        yield Step(
            f"{condition} do not restore. With your usual certificates and login, this tells whether "
            "they serve:",
            (self._ask_others("endpoint", "health"),),
            "health",
        )
        for member in self._unstarted:
            yield self._removal(member, f"If {member.name or f'{member.id:x}'} will never start, remove it:")
        # etcd adds no member while a voter is out, so all removals come first.
        for member in (*self._broken, *self._suspects):
            start = "If it is removed or still does not start: to" if member in self._suspects else "To"
            yield self._removal(member, f"{start} replace {member.name}, stop it, and remove it:")
        yield from map(self._addition, (*self._broken, *self._suspects, *self._gone()))
        if self._nameless_count:
            yield Step(
                "A directory without a log does not say whose it is. This names the member that is missing, "
                "and how to replace it:",
                (etcdctl(self._outcome, self._able, program="miniraft doctor"),),
                "doctor",
            )

    def _gone(self) -> Iterator[MemberInfo]:
        """Yields the removed members among the given ones, unless another has taken their place."""
        roster = self._roster
        taken = {url for one in roster.members for url in one.peer_urls}
        for member_id in sorted({one.id for one in self._outcome.evidence.members} & roster.removed):
            member = roster.known.get(member_id) or MemberInfo(member_id, "", (), (), is_learner=False)
            if taken.isdisjoint(member.peer_urls):
                yield member

    def _removal(self, member: MemberInfo, sentence: str) -> Step:
        command = self._ask_others("member", "remove", f"{member.id:x}")
        return Step(sentence, (command,), "remove", member.name)

    def _addition(self, member: MemberInfo) -> Step:
        name = shlex.quote(member.name) if member.name else to_be_set("NAME", "the name of the member")
        urls = (
            shlex.quote(",".join(member.peer_urls)) if member.peer_urls else to_be_set("PEER_URL", "its URL")
        )
        learner = ("--learner",) if member.is_learner else ()
        return Step(
            f"To bring {member.name or 'it'} back, move the folder member out of its data directory, and do "
            "the same with its --wal-dir if it has one. Run this, and start it with the --initial-cluster "
            "that this prints, and --initial-cluster-state=existing:",
            (f"{self._ask_others('member', 'add', *learner)} {name} --peer-urls={urls}",),
            "add",
            member.name,
        )


def _placed(members: Sequence[MemberInfo]) -> list[MemberInfo]:
    return [one for one in members if one.peer_urls]
