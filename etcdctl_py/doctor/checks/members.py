"""Checks of who is in the cluster, who answers, and who keeps up."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcdctl_py.doctor.checks.common import AFTER_REPLACING, check, listed, replacement
from etcdctl_py.doctor.report import Command, Finding, Unchecked
from etcdctl_py.selection import counted

if TYPE_CHECKING:
    from etcdctl_py.doctor.checks.common import Results
    from etcdctl_py.doctor.facts import Answering, Facts, Failure
    from miniraft.client import messages as pb


def _failures(facts: Facts, member: pb.Member) -> list[Failure]:
    return [one for one in facts.failures if one.member_id == member.ID]


def _is_hidden(facts: Facts, member: pb.Member) -> bool:
    """Whether a member works for the others, and only we do not get through to it."""
    if any(one.is_silent for one in _failures(facts, member)):
        return False  # a process that hangs keeps its connections
    return bool(member.name) and facts.find(member.ID) is None and facts.is_connected(member.ID)


def _is_working(facts: Facts, member: pb.Member) -> bool:
    found = facts.find(member.ID)
    return bool(found.status.leader) if found else _is_hidden(facts, member)


def _causes(failures: list[Failure]) -> tuple[str, ...]:
    return tuple(f"{one.url}: {one.cause.summary}" for one in failures)


def _is_leaderless(failure: Failure) -> bool:
    return failure.metrics.value("etcd_server_has_leader") == 0


@check
def different_clusters(facts: Facts) -> Results:
    """The given endpoints have more than one cluster id."""
    if len(facts.clusters) > 1:
        first, urls = next(iter(facts.clusters.items()))
        yield Finding(
            "different-clusters",
            True,
            f"The endpoints belong to {len(facts.clusters)} clusters, so clients see different data.",
            tuple(f"cluster {one:x}: {', '.join(own)}" for one, own in facts.clusters.items()),
            f"Give every client the endpoints of one cluster. The rest of this report is about {first:x}.",
            (Command(("doctor",), tuple(urls)),),
        )


@check
def no_leader(facts: Facts) -> Results:
    """Members run, and none follows a leader."""
    without = [one.name for one in facts.answering] + [
        one.url for one in facts.failures if _is_leaderless(one)
    ]
    if facts.leader_id or not without:
        return
    evidence = [f"no leader is known to {listed(without)}"]
    missing = [facts.name_of(member.ID) for member in facts.voters if not facts.find(member.ID)]
    if facts.voters:
        count = len(facts.voters)
        evidence.append(f"{count - len(missing)} of {count} voters answer; a leader needs {count // 2 + 1}")
    advice = "Repair the network between the members' peer URLs; their logs say what fails."
    if 2 * len(missing) >= len(facts.voters):
        advice = (
            f"Start {listed(missing or ['the other members'])}. Only if a majority is lost for good:"
            " restore a backup, or restart one member with --force-new-cluster, which can lose writes."
        )
    yield Finding(
        "no-leader", True, "The cluster has no leader, so it takes no writes.", tuple(evidence), advice
    )


@check
def unreachable_members(facts: Facts) -> Results:
    """A member that has run gives no answer."""
    for member in facts.members:
        if not member.name or facts.find(member.ID):
            continue
        failures = _failures(facts, member)
        advice = failures[0].cause.advice if failures else "Check its --advertise-client-urls."
        if _is_hidden(facts, member):
            why = "; ".join(("its peers reach it, but this machine does not", *_causes(failures)))
            yield Unchecked(f"Member {member.name}", f"{why}. {advice}".removesuffix("."))
            continue
        # A member that refuses our certificate, or runs without a leader, has not lost its data.
        is_running = any(one.cause.is_permanent or one.metrics for one in failures)
        commands = () if is_running else replacement(facts, member.ID)
        if commands:
            # Whatever the cause seems to be: the name of a stopped container or pod has no address.
            if not (failures and failures[0].cause.advises_start):
                advice = f"Start the member if it is down. {advice}"
            advice += f" Only if its data is lost for good, replace it; {AFTER_REPLACING}."
        sentence = f"Member {member.name} does not answer."
        evidence = _causes(failures)
        if not any(one.metrics for one in facts.answering):
            evidence += ("without metrics, it is not known whether its peers reach it",)
        yield Finding("unreachable", True, sentence, evidence, advice, commands)


@check
def unreachable_endpoints(facts: Facts) -> Results:
    """A given endpoint fails, and is no address of a member that is missing."""
    for one in facts.failures:
        if not one.member_id and (facts.leader_id or not _is_leaderless(one)):
            sentence = f"The endpoint {one.url} does not answer."
            advice = one.cause.advice
            if facts.members:
                advice += " If no member is there any more, leave it out."
            if one.is_silent and not facts.answering:
                advice += (
                    " A member that has started without a majority answers nobody: start the others too."
                )
            commands = facts.command("doctor")
            yield Finding("bad-endpoint", True, sentence, (one.cause.summary,), advice, commands)
    if not facts.answering:
        yield Unchecked("All that needs a member's status", "no endpoint gave one")


@check
def never_started(facts: Facts) -> Results:
    """A member was added, and has not joined."""
    for member in facts.members:
        if not member.name:
            weight = "it is a learner" if member.isLearner else "it already counts for the majority"
            yield Finding(
                "never-started",
                True,
                f"Member {member.ID:x} was added, but has never started.",
                (f"its peer URL is {', '.join(member.peerURLs)}", weight),
                "Start it with --initial-cluster-state=existing, or remove it.",
                facts.command("member", "remove", f"{member.ID:x}"),
            )


@check
def no_spare(facts: Facts) -> Results:
    """So many voters are out that the next failure stops the cluster."""
    out = [facts.name_of(member.ID) for member in facts.voters if not _is_working(facts, member)]
    count, needed = len(facts.voters), len(facts.voters) // 2 + 1
    if facts.leader_id and out and count - len(out) == needed:
        yield Finding(
            "no-spare",
            True,
            "No member is spare: if one more fails, the cluster stops.",
            (f"{count - len(out)} of {count} voting members work, and a leader needs {needed}",),
            f"Bring back or replace {listed(out)} before you restart any other member.",
        )


@check
def lagging(facts: Facts) -> Results:
    """A member answers, but has not caught up in the time of the examination."""
    for one in facts.answering:
        if not (facts.leader_id and one.answered_twice and facts.is_behind(one)):
            continue
        before, now = one.first.status.raftAppliedIndex, one.status.raftAppliedIndex
        state = "lags behind the others" if one.status.leader else "is cut off from the leader"
        yield Finding(
            "lagging",
            True,
            f"Member {one.name} {state}, so its clients wait or read old data.",
            (
                f"it has applied entry {now}, {now - before} more than when the examination began",
                f"by then the cluster had committed entry {facts.first_commit_index}",
            ),
            "If it has just started, let it catch up. Otherwise check its log, its disk, and the network"
            " between the peer URLs.",
        )


@check
def learners(facts: Facts) -> Results:
    """A learner has caught up. With an odd number of voters it may be meant as a copy without a vote."""
    for one in facts.answering:
        if one.status.isLearner and not facts.is_behind(one):
            is_even = len(facts.voters) % 2 == 0
            yield Finding(
                "learner",
                bool(facts.voters) and is_even,
                f"Member {one.name} is still a learner: it has no vote, and serves almost no requests.",
                (f"it has caught up, to entry {one.status.raftAppliedIndex}",),
                "Promote it." if is_even else "Promote it, and then add one more member for an odd number.",
                facts.command("member", "promote", f"{one.id:x}"),
            )


@check
def even_count(facts: Facts) -> Results:
    """An even number of voters, unless a member is on its way in or out."""
    count = len(facts.voters)
    if not count or count % 2 or count < len(facts.members) or not all(one.name for one in facts.members):
        return
    followers = [member for member in facts.voters if facts.leader_id != member.ID]
    last = min(reversed(followers), key=lambda member: _is_working(facts, member))
    survives = counted(count // 2 - 1, "failure")
    yield Finding(
        "even-count",
        count // 2 == 1,
        f"The cluster has {count} voting members, and survives no more failures than with {count - 1}.",
        (f"a leader needs {count // 2 + 1} of them, so it survives {survives}",),
        f"Add a member with 'member add --learner', to survive one more. Or remove {last.name} for good.",
        facts.command("member", "remove", f"{last.ID:x}", without=last.ID),
    )


def _version(member: Answering) -> str:
    release = member.metrics.label("miniraft_version", "version")
    return f"miniraft {release}" if release else member.status.version


@check
def mixed_versions(facts: Facts) -> Results:
    """The members run different versions. Only a metric tells the releases of miniraft apart."""
    members = facts.answering
    if len({one.status.version for one in members}) <= 1:
        members = [one for one in members if one.metrics]
    versions = sorted({_version(one) for one in members})
    if len(versions) > 1:
        yield Finding(
            "mixed-versions",
            len({version.rpartition(".")[0] for version in versions}) > 1,
            "The members run different versions, which is meant only for the time of an upgrade.",
            tuple(f"{one.name}: {_version(one)}" for one in members),
            "Finish the upgrade: restart the older members with the newest version, one at a time.",
        )
