"""The next steps in the report: likely causes and read-only checks, and a restore only after `--lost`.

Files cannot show whether a cluster has quorum now, so replacing a member is left to `doctor --lost`.
"""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

from miniraft.common.deployment import Commands, Deployment
from miniraft.common.loss import Loss, Permission
from miniraft.common.procedures import join, worded
from miniraft.member.membership.member_list import MemberInfo
from miniraft.raft.quorum import majority
from miniraft.tools.doctor.upgrades import PREREQUISITES
from miniraft.tools.rescue.judging.roster import MemberRole, label
from miniraft.tools.rescue.restoring import restore_steps
from miniraft.tools.rescue.steps import Step, etcdctl, to_be_set

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from miniraft.tools.rescue.building import Outcome

_NOTHING_LOST = Loss()


def steps(
    outcome: Outcome,
    output: Path | None,
    new_cluster: Mapping[str, Sequence[str]],
    loss: Loss = _NOTHING_LOST,
) -> list[Step]:
    """Returns what the user should do next.

    `new_cluster` has the names and peer URLs for a restore; if it is empty, the members stay the same.
    `output` is the snapshot that was written, if any, and `loss` what --lost has declared.
    """
    found = []
    if loss.refusal:
        found.append(Step(f"--lost is refused: {loss.refusal}.", action="refused"))
    if loss.caveat:
        found.append(Step(f"{loss.caveat}."))
    if loss.permission is not Permission.RECOVER:
        found += [*_causes(outcome), *_with_quorum(outcome, loss)]
    if outcome.saved is None:
        found.append(Step("Name the other members' directories too, or a backup with --backup."))
    elif loss.permission is not Permission.RECOVER:
        found.append(_how_to_declare(outcome))
    elif output is None:
        found.append(Step("To write a snapshot, and see the commands that restore it, add --output FILE."))
    else:
        found += restore_steps(outcome, outcome.saved, output, outcome.roster.voters, new_cluster)
    for step in found:
        for command in step.commands:
            loss.check(shlex.split(command))
    return found


def _how_to_declare(outcome: Outcome) -> Step:
    who = "this member" if len(outcome.roster.voters) == 1 else "a majority of the members"
    naming = "" if outcome.roster.voters else " The files name no members, so add --initial-cluster too."
    return Step(
        f"If {who} can never start again as it is, run this again with --lost=all and a new --output FILE. "
        f"That prints the commands that restore the cluster.{naming}",
        action="declare",
    )


def _causes(outcome: Outcome) -> Iterator[Step]:
    """Yields what can keep a member from serving, besides the findings about each directory."""
    roster = outcome.roster
    directories = outcome.evidence.members
    for member in roster.members:
        if not member.name:
            weight = "" if member.is_learner else " It counts for quorum."
            yield Step(
                f"These files have no name for the member {member.id:x} at {','.join(member.peer_urls)}: it "
                f"has not joined yet, or this member list is out of date.{weight} Check whether it runs."
            )
    for directory in directories:
        is_out = roster.standing(directory) in (MemberRole.REMOVED, MemberRole.BLANK)
        if is_out or directory.is_in_use or outcome.findings[directory]:
            return
    sentence = "If a member does not start, its log has the cause: 'miniraft doctor --from-log FILE'."
    if (count := len(roster.voters)) > 1:
        sentence += f" It serves only once {majority(count)} of the {count} voters run and reach each other."
    yield Step(sentence)
    if version := max((directory.version for directory in directories if directory.is_etcds), default=""):
        sentence = f"The cluster's version is {version}: no earlier etcd starts on these files."
        yield Step(f"{sentence} {PREREQUISITES.get(version, '')}".strip())
    if not all(directory.is_etcds for directory in directories):
        yield Step(
            "etcd cannot read a directory in miniraft's format, and stops with 'invalid database'. Start "
            "miniraft on it, or see docs/operating/from-etcd.md#rollback-to-etcd."
        )
    for directory in directories:
        if directory.owner:
            yield Step(f"{directory.name} belongs to {directory.owner}; its member must run as that user.")
    if places := [f"{label(member)} at {url}" for member in roster.members for url in member.peer_urls[:1]]:
        yield Step(
            f"The cluster knows {', '.join(places)}. New flags do not change that. If one member has moved, "
            "'miniraft doctor' prints the command for it. If most have, add --initial-cluster "
            "NAME=PEER-URL,... to the flags below."
        )


def _with_quorum(outcome: Outcome, loss: Loss) -> Iterator[Step]:
    """Yields the steps for a cluster that still serves. A restore would lose its later writes."""
    roster = outcome.roster
    directories = outcome.evidence.members
    given_ids = {directory.id for directory in directories}
    if len(roster.members) == 1 and given_ids == {roster.members[0].id}:
        return
    damaged_ids = {directory.id for directory in directories if outcome.findings[directory]}
    asked = [voter for voter in roster.voters if voter.id not in damaged_ids | loss.member_ids]
    asked = asked or roster.voters
    yield Step(
        "If a majority can run, start those members, and do not restore. This tells whether they serve. "
        "With TLS or authentication, first export ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY or ETCDCTL_USER:",
        (etcdctl(outcome, asked, "endpoint", "health"),),
        "health",
    )
    sentence = "This names the members that are down. Add --lost=NAME for the steps that replace one:"
    flags = []
    if loss.permission is Permission.REPLACE:
        sentence = "The others are a majority. This checks that they serve, and prints the replacement steps:"
        flags = ["--lost=" + ",".join(f"{member_id:x}" for member_id in sorted(loss.member_ids))]
    yield Step(sentence, (etcdctl(outcome, asked, *flags, program="miniraft doctor"),), "doctor")
    taken_urls = {url for member in roster.members for url in member.peer_urls}
    for member_id in sorted(given_ids & roster.removed):
        member = roster.known.get(member_id) or MemberInfo(member_id, "", (), (), is_learner=False)
        if taken_urls.isdisjoint(member.peer_urls):
            yield _addition(outcome, asked, member)


def _addition(outcome: Outcome, asked: Sequence[MemberInfo], member: MemberInfo) -> Step:
    """Returns the step that adds a removed member again, as a learner, so that it cannot cost quorum.

    Its command goes to the members in `asked`.
    """
    name = shlex.quote(member.name) if member.name else to_be_set("NAME", "the name of the member")
    urls = shlex.quote(",".join(member.peer_urls)) if member.peer_urls else to_be_set("PEER_URL", "its URL")
    return Step(
        f"To bring {member.name or 'it'} back, move its data directory away, and keep it until you have "
        "checked your keys, because it may have writes that the cluster lacks. Then "
        f"{worded(join(Commands(Deployment.BY_HAND)))} "
        "(once the member is added, 'miniraft doctor' prints the command that starts it). "
        "This command adds the member:",
        (f"{etcdctl(outcome, asked, 'member', 'add', '--learner')} --peer-urls={urls} -- {name}",),
        "add",
        member.name,
    )
