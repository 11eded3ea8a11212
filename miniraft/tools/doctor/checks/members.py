"""Checks of who is in the cluster, who answers, and who keeps up."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.cli.keys.selection import counted
from miniraft.cli.quorum import count_words
from miniraft.common.absence import Presence, unresponsive
from miniraft.common.advice import Advice, Shell
from miniraft.common.deployment import Deployment, compose_up
from miniraft.common.loss import Loss, Observed, Permission, Probed, declare
from miniraft.common.procedures import MISMATCH_RECIPE, REPLACE_RECIPE
from miniraft.common.urls import Reach, reach_of
from miniraft.tools.doctor.checks import remedies
from miniraft.tools.doctor.checks.common import (
    CAS_NEED_RESTART,
    can_stop_members,
    check,
    healing_partition,
    listed,
    quorum_recipe,
    url_update,
)
from miniraft.tools.doctor.facts import MemberState, has_never_joined
from miniraft.tools.doctor.report import Command, Finding, Unchecked
from miniraft.tools.doctor.upgrades import PREREQUISITES

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.client import messages as pb
    from miniraft.tools.doctor.checks.common import Results
    from miniraft.tools.doctor.facts import Answering, Facts, Failure

_START = (
    "Start the member again, on its data directory: for instance with 'systemctl restart etcd', 'docker"
    " start CONTAINER' or 'miniraft cluster restart MEMBER'. It catches up by itself. If it exits, its log"
    " says why: 'miniraft doctor --from-log FILE'."
)
_OF_ANOTHER_CLUSTER = (
    "It was probably started on an empty or a wrong data directory, and has formed a cluster of its own. Stop"
    " it, and keep that directory: 'miniraft rescue DATA-DIR' counts its keys. If they are the ones that you"
    f" need, see {MISMATCH_RECIPE}. Otherwise start it on the right directory."
)


def _failures(facts: Facts, member: pb.Member) -> list[Failure]:
    return [failure for failure in facts.failures if failure.member_id == member.ID]


def _is_hidden(facts: Facts, member: pb.Member) -> bool:
    """Whether a member is connected to a working cluster, but cannot be reached from this machine."""
    return facts.state_of(member) is MemberState.HIDDEN and facts.is_connected(member.ID)


def _is_working(facts: Facts, member: pb.Member) -> bool:
    found = facts.find(member.ID)
    return bool(found.status.leader) if found else _is_hidden(facts, member)


def _has_majority(facts: Facts) -> bool:
    """Whether a majority of voters works.

    A leader's id is no proof: a survivor still names one for a while.
    """
    return 2 * sum(_is_working(facts, member) for member in facts.voters) > len(facts.voters)


def _sign_of_life(facts: Facts, member: pb.Member) -> str:
    if found := facts.find(member.ID):
        return f"it answers at {found.url}"
    if facts.is_connected(member.ID):
        return "its peers are connected to it"
    for failure in _failures(facts, member):
        if failure.other_cluster_id:
            return ""
        if failure.cause.is_permanent or failure.metrics:  # it refuses our certificate, or has no leader
            return f"a server answers at {failure.url}"
    return facts.peer_answers.get(member.ID, "")


def _probed(facts: Facts, member: pb.Member) -> Probed:
    for failure in _failures(facts, member):
        if failure.other_cluster_id:  # what listens at its URLs is known to be another member
            return Probed()
        if failure.is_silent:
            return Probed(Presence.UNRESPONSIVE, unresponsive(failure.url))
    return facts.probed.get(member.ID, Probed())


def _names(facts: Facts, members: Iterable[pb.Member], *states: MemberState) -> list[str]:
    """Returns the names of those `members` that are in one of the `states`."""
    return sorted(facts.name_of(member.ID) for member in members if facts.state_of(member) in states)


def who_waits(facts: Facts) -> str:
    """Returns a sentence such as "n2 runs, but waits.", or "" if no member does."""
    names = _names(facts, facts.members, MemberState.WAITING)
    if not names:
        return ""
    return f"{listed(names)} {'run, but wait' if len(names) > 1 else 'runs, but waits'}."


def declared_loss(facts: Facts) -> Loss:
    """Checks the members named in --lost against what was observed, and returns the resulting `Loss`.

    It holds a refusal if, for example, a named member answers.
    """
    if facts.lost and not facts.members:
        return Loss(refusal="no member gave the member list. Use 'miniraft rescue' on the data directories")
    observed = [
        Observed(
            member.ID,
            facts.name_of(member.ID),
            not member.isLearner,
            _sign_of_life(facts, member),
            _is_working(facts, member),
            _probed(facts, member),
            facts.has_started(member),
        )
        for member in facts.members
    ]
    return declare(facts.lost, observed)


def _may_remove(facts: Facts, member: pb.Member) -> bool:
    return facts.loss.permission is Permission.REPLACE and member.ID in facts.loss.member_ids


def _causes(failures: list[Failure]) -> tuple[str, ...]:
    return tuple(f"{failure.url}: {failure.cause.summary}" for failure in failures)


def _is_leaderless(failure: Failure) -> bool:
    return failure.metrics.value("etcd_server_has_leader") == 0


def _may_be_removed(facts: Facts, failure: Failure) -> bool:
    """Whether a failing endpoint may be a removed member's: nothing runs there, and all members answer."""
    is_complete = bool(facts.members) and all(facts.find(member.ID) for member in facts.members)
    return is_complete and failure.cause.advises_start and not failure.metrics


def _down_voters(facts: Facts) -> list[str]:
    """Returns the names of the voters that are not known to run."""
    return _names(facts, facts.voters, MemberState.DOWN, MemberState.SILENT)


def lost_quorum(facts: Facts) -> str:
    """Returns how many members are reachable and needed, if that is why there is no leader, or else ""."""
    voters = len(facts.voters)
    up = voters - len(_down_voters(facts))
    return count_words(up, voters) if voters and not facts.leader_id and up <= voters // 2 else ""


def _forwarded_failures(facts: Facts) -> list[Failure]:
    """Returns the failing endpoints that are probably the forwarded ports of members that are down.

    From Docker's host, n3 is 127.0.0.1:23793, while the member list has n3:2379. That is one problem.
    """
    advertised = {url for member in facts.members for url in member.clientURLs}
    is_forwarded = any(member.url not in advertised for member in facts.answering)
    down = [
        member
        for member in facts.members
        if facts.has_started(member) and not facts.find(member.ID) and not _is_hidden(facts, member)
    ]
    unmatched = [
        failure for failure in facts.failures if not (failure.member_id or failure.cause.is_permanent)
    ]
    return unmatched if is_forwarded and len(unmatched) <= len(down) else []


@check
def split(facts: Facts) -> Results:
    """Reports a split brain: several clusters with one id.

    It prints no command that chooses between them, because each may have writes of its own.
    """
    if len(facts.sides) < 2:
        return
    evidence = []
    for number, side in enumerate(facts.sides, 1):
        names = listed(member.name or f"{member.ID:x}" for member in side[0].members)
        revision = max(standpoint.status.header.revision for standpoint in side)
        urls = ", ".join(standpoint.url for standpoint in side)
        evidence.append(f"side {number} answers at {urls}; it is at revision {revision}, and lists {names}")
    ending = (
        "stop the other side's members and keep them from restarting. Take --force-new-cluster out of every"
        " member's flags, and run doctor again."
    )
    if facts.is_self_healing:
        ending = f"replace all members of the other side at once: see {REPLACE_RECIPE}."
    yield Finding(
        "split",
        True,
        f"The cluster has split: there are {len(facts.sides)} leaders, and each takes writes that the others"
        " never get.",
        tuple(evidence),
        "A member was forced to form a new cluster, or members were started or restored separately. They"
        " will not join again by themselves. Stop the clients, and save each side with these commands. Choose"
        f" the side to keep; 'miniraft open' shows what a file has. Then {ending}",
        tuple(
            Command(("snapshot", "save", f"side-{number}.db"), (side[0].url,))
            for number, side in enumerate(facts.sides, 1)
        ),
    )
    yield Unchecked("Everything else", "it depends on which side you keep")


@check
def different_clusters(facts: Facts) -> Results:
    """Reports that the given endpoints belong to more than one cluster."""
    if len(facts.clusters) > 1:
        first, urls = next(iter(facts.clusters.items()))
        yield Finding(
            "different-clusters",
            True,
            f"The endpoints belong to {len(facts.clusters)} clusters, so clients see different data.",
            tuple(f"cluster {cluster_id:x}: {', '.join(own)}" for cluster_id, own in facts.clusters.items()),
            f"Give every client the endpoints of one cluster. The rest of this report is about {first:x}.",
            (Command(("doctor",), tuple(urls)),),
        )


@check
def no_leader(facts: Facts) -> Results:
    """Reports that members run, but none of them knows a leader."""
    without = [member.name for member in facts.answering] + [
        failure.url for failure in facts.failures if _is_leaderless(failure)
    ]
    if facts.leader_id or not without:
        return
    evidence = [f"no leader is known to {listed(without)}"]
    missing, waiting = _down_voters(facts), _names(facts, facts.voters, MemberState.WAITING)
    if facts.voters:
        count = len(facts.voters)
        reached = f"{count - len(missing)} of {count} voters are reachable from here"
        evidence.append(f"{reached}; a leader needs {count // 2 + 1}")
    advice = (
        "Check the network and the certificates between the members' peer URLs; their logs say what fails."
    ) + healing_partition(facts)
    if facts.loss.permission is Permission.RECOVER:
        advice = remedies.forcing(facts)
    elif 2 * len(missing + waiting) >= len(facts.voters):
        advice = _regaining_quorum(facts, missing, waiting)
    yield Finding(
        "no-leader", True, "The cluster has no leader, so it takes no writes.", tuple(evidence), advice
    )


def _regaining_quorum(facts: Facts, missing: list[str], waiting: list[str]) -> str:
    """Returns the advice for a cluster that lacks a majority without the `missing` and `waiting` voters."""
    if waiting:
        first = f"Bring back {listed(missing)}, and read" if missing else "Read"
        advice = (
            f"{first} the {'logs' if len(waiting) > 1 else 'log'} of {listed(waiting)}, as described above."
        )
        if 2 * len(missing) < len(facts.voters):
            advice += " A majority runs, so check the network between them too." + healing_partition(facts)
        return advice + (
            " A member that waits may have no data, or the latest writes. Only if a majority has permanently"
            f" lost its data, follow {quorum_recipe(facts)}."
        )
    names = listed(missing or ["the other members"])
    has_open_port = any(failure.is_silent for failure in facts.failures)
    may_run = facts.is_in_containers or has_open_port
    advice = f"Bring back {names}, as described above." if may_run and missing else f"Start {names}."
    advice += " Only if their data is permanently lost, or they can never join, "
    # An open port may be that of a waiting survivor, whose peer URL this machine cannot reach.
    # A pod that has lost its volume runs, so --lost would be refused.
    if has_open_port or not (missing and can_stop_members(facts)):
        return f"{advice}follow {quorum_recipe(facts)}."
    advice += "make sure that they are stopped"
    if services := [name for name in missing if remedies.is_service(facts, name)]:
        advice += Advice(": ", Shell(f"docker compose stop {' '.join(services)}"))
    declaration = facts.quoted("doctor", f"--lost={','.join(missing)}")
    return advice + ". This then shows how to go on without them: " + declaration + "."


def _bringing_back(facts: Facts, member: pb.Member, on_cause: str) -> str:
    """Returns the advice for a member that a working cluster misses. `on_cause` is that of its failure."""
    failures = _failures(facts, member)
    if any(failure.other_cluster_id for failure in failures):
        return f"{_OF_ANOTHER_CLUSTER} If its own data is gone, this command shows how to replace it:"
    # Whatever the cause seems to be: the name of a stopped container or pod has no address.
    is_silent = facts.state_of(member) is MemberState.SILENT
    advice = remedies.starting_container(facts, member.name, is_silent=is_silent)
    if not advice:
        advice = _START if failures and failures[0].cause.advises_start else f"{_START} {on_cause}"
        # miniraft serves nobody until the list has its address.
        advice += " If its peer URL has changed, run " + url_update(facts, member.ID) + "."
    first = "stop it. Then " if is_silent else ""  # --lost is refused while its port is open
    return advice + f" Only if its data is permanently lost, {first}this command shows how to replace it:"


@check
def unreachable_members(facts: Facts) -> Results:
    """Reports each member that has started before, but does not answer now."""
    for member in facts.members:
        if not facts.has_started(member) or facts.find(member.ID):
            continue
        failures = _failures(facts, member)
        advice = failures[0].cause.advice if failures else "Give its client URL in --endpoints."
        if _is_hidden(facts, member):
            why = "; ".join(("its peers reach it, but this machine does not", *_causes(failures)))
            yield Unchecked(f"Member {facts.name_of(member.ID)}", f"{why}. {advice}".removesuffix("."))
            continue
        sentence, evidence = f"Member {member.name} does not answer.", _causes(failures)
        if has_never_joined(member):
            evidence += (
                "it has no client URL, so it has not joined since the cluster was restored or created",
            )
        if forwarded := _forwarded_failures(facts):
            evidence += (f"nothing answers at {listed(failure.url for failure in forwarded)} either",)
        if not any(member.metrics for member in facts.answering):
            evidence += ("without metrics, it is not known whether its peers reach it",)
        if _may_remove(facts, member):
            advice, commands = remedies.replacement(facts, member)
            yield Finding("unreachable", True, sentence, evidence, advice, commands)
        elif member.ID in facts.loss.member_ids:
            yield Finding("unreachable", True, sentence, evidence, "You have declared it lost.")
        elif facts.state_of(member) is MemberState.WAITING:
            sentence = f"Member {member.name} runs, but serves no clients."
            evidence += (facts.peer_answers[member.ID],)
            advice = "Its log says what it waits for" + remedies.reading_log(facts, member.name)
            yield Finding("unreachable", True, sentence, evidence, advice)
        elif not facts.working_urls() or _sign_of_life(facts, member):
            is_silent = facts.state_of(member) is MemberState.SILENT
            if is_silent or not _sign_of_life(facts, member):
                advice = remedies.starting_container(facts, member.name, is_silent=is_silent) or advice
            yield Finding("unreachable", True, sentence, evidence, advice or _OF_ANOTHER_CLUSTER)
        else:
            advice = _bringing_back(facts, member, advice)
            commands = facts.command("doctor", f"--lost={member.name}")
            yield Finding("unreachable", True, sentence, evidence, advice, commands)


@check
def unreachable_endpoints(facts: Facts) -> Results:
    """Reports each given endpoint that fails and is not the address of a missing member."""
    forwarded = _forwarded_failures(facts)
    for failure in facts.failures:
        if failure in forwarded:
            continue
        if not failure.member_id and (facts.leader_id or not _is_leaderless(failure)):
            sentence = f"The endpoint {failure.url} does not answer."
            advice = failure.cause.advice
            evidence: tuple[str, ...] = (failure.cause.summary,)
            if "unknown ca" in failure.cause.summary and not facts.is_miniraft:
                advice += f" {CAS_NEED_RESTART}"
            host = failure.url.removeprefix("https://").removesuffix(":2379")
            if remedies.is_service(facts, host) and not failure.cause.is_permanent:
                advice = remedies.starting_container(facts, host, is_silent=failure.is_silent)
            elif _may_be_removed(facts, failure):
                evidence += ("all members of the list answer elsewhere, so one at this address is not in it",)
                advice = "Correct the endpoint, or leave it out. " + remedies.adding_again(facts)
            elif facts.members:
                advice += " If no member is there any more, leave it out."
            if failure.is_silent and not facts.answering:
                advice += (
                    " A member that has started without a majority answers nobody: start the others too. If"
                    f" their data is permanently lost, see {quorum_recipe(facts)}."
                )
            if not (facts.answering or failure.cause.is_permanent or facts.is_in_containers):
                advice += (
                    " If a member does not start, 'miniraft doctor --from-log FILE' reads its log, and"
                    " 'miniraft rescue DATA-DIR' its files."
                )
            commands = facts.command("doctor")
            yield Finding("bad-endpoint", True, sentence, evidence, advice, commands)
    if not facts.answering:
        yield Unchecked("All that needs a member's status", "no endpoint gave one")


def _ports(urls: Iterable[str]) -> set[str]:
    return {url.rpartition(":")[2] for url in urls}


def _has_client_port(facts: Facts, new: pb.Member) -> bool:
    started = [member for member in facts.members if member.name]
    of_clients = _ports(url for member in started for url in member.clientURLs)
    of_peers = _ports(url for member in started for url in member.peerURLs)
    return bool(_ports(new.peerURLs) & (of_clients - of_peers))


def _is_local(url: str) -> bool:
    return reach_of(url) is not Reach.NETWORK


@check
def first_peer_url(facts: Facts) -> Results:
    """Reports that the only started member has a peer URL that a newly added member cannot reach."""
    started = [member for member in facts.members if facts.has_started(member)]
    new_urls = [url for member in facts.members if member not in started for url in member.peerURLs]
    if len(started) != 1 or not new_urls:
        return
    (first,) = started
    if all(map(_is_local, first.peerURLs)) and not any(map(_is_local, new_urls)):
        why = "from another machine, that address does not lead to it"
    elif all(url in facts.closed_peer_urls for url in first.peerURLs):
        why = "a connection from this machine to that address is refused"
    else:
        return
    advice = (
        "Check its --listen-peer-urls. New flags do not change the list, nor does a forced new cluster: run "
        + url_update(facts, first.ID)
        + ". Give the new member that URL in --initial-cluster too."
    )
    if not _has_majority(facts):
        advice = (
            "Make it listen there with --listen-peer-urls. If it cannot, first go on without the new member,"
            " as described below: the list cannot be changed without a leader."
        )
    yield Finding(
        "peer-url",
        True,
        f"A new member cannot connect to {first.name}, so it cannot join.",
        (f"the member list has {first.name} at {', '.join(first.peerURLs)}", why),
        advice,
    )


def _first_start(facts: Facts, member: pb.Member) -> str:
    """Returns how to start a member that has been added."""
    if service := remedies.service_at(facts, member):
        return Advice(f"Start {service}, and it joins by itself: ", Shell(compose_up([service])), ".")
    if facts.deployment is Deployment.COMPOSE:
        return "No service of the Compose file has that peer URL: theirs are like https://n4:2380."
    if facts.deployment is Deployment.STATEFULSET:
        return "If that URL is a pod's, it joins once 'replicas' includes that pod, or its log says why not."
    advice = (
        "If it runs, give its client URL in --endpoints. Otherwise start it at that peer URL, with"
        " --initial-cluster-state=existing and all members in --initial-cluster, on a new --data-dir."
    )
    if not facts.is_self_healing:
        advice += (
            " A member that was removed and added again cannot start on its old directory, which has its"
            " former ID: it exits."
        )
    if _has_majority(facts):
        advice += " If the URL is not its --initial-advertise-peer-urls, first run "
        advice += url_update(facts, member.ID) + "."
    return advice


@check
def never_started(facts: Facts) -> Results:
    """Reports each member that was added, but has no name yet and shows no sign of running."""
    for member in facts.members:
        if facts.has_started(member):
            continue
        weight = "it is a learner" if member.isLearner else "it already counts for the majority"
        evidence = [f"its peer URL is {', '.join(member.peerURLs)}", weight]
        if _has_client_port(facts, member):
            evidence.append("that URL has the port on which the other members serve clients, not peers")
        advice = _first_start(facts, member)
        commands = facts.command("doctor", f"--lost={member.ID:x}")
        if _may_remove(facts, member):
            joins = (
                "move its old data directory and any --wal-dir away, and start it with"
                " --initial-cluster-state=existing and all members in --initial-cluster"
            )
            advice = f"You have declared it lost. If it is still to join, {joins}. Otherwise remove it:"
            if facts.is_in_containers:
                advice = "As you have declared the loss, remove it:"
            commands = facts.command("member", "remove", f"{member.ID:x}")
        elif member.ID in facts.loss.member_ids:
            advice = "You have declared it lost."
            commands = ()
        elif commands and facts.is_in_containers:
            advice += " Only if it will never run, this shows how to remove it:"
        elif commands:
            advice += " If it has an old directory that you give up, or will never run, this shows the steps:"
        else:
            advice += (
                " Removing it needs a leader, and so does correcting its URL: first regain one, as below."
            )
        sentence = f"Member {member.ID:x} was added, but does not seem to have joined."
        yield Finding("never-started", True, sentence, tuple(evidence), advice, commands)


@check
def no_spare(facts: Facts) -> Results:
    """Reports that so many voters are down that one more failure would cost quorum."""
    out = [facts.name_of(member.ID) for member in facts.voters if not _is_working(facts, member)]
    count, needed = len(facts.voters), len(facts.voters) // 2 + 1
    if facts.leader_id and out and count - len(out) == needed:
        yield Finding(
            "no-spare",
            False,  # each member that is out has a finding of its own
            "No member is spare: if one more fails, the cluster stops.",
            (f"{count - len(out)} of {count} voting members work, and a leader needs {needed}",),
            f"Do not restart any other member until you have dealt with {listed(out)}.",
        )


@check
def lagging(facts: Facts) -> Results:
    """Reports each member that answers, but has not caught up during the examination, or was removed."""
    for lagging in facts.answering:
        if not (facts.leader_id and lagging.answered_twice and facts.is_behind(lagging)):
            continue
        if facts.members and all(lagging.id != member.ID for member in facts.members):
            advice = (
                "Stop it and keep it from restarting, and do the same with any other former member."
                " Together they could elect a second leader. Leave it out of the endpoints."
            )
            if facts.is_self_healing:
                advice = (
                    f"Replace it and any other former member: see {REPLACE_RECIPE}. Together they could"
                    " elect a second leader. Its data may have writes that the cluster lacks."
                )
            yield Finding(
                "former-member",
                True,
                f"The member at {lagging.url} is no longer in the cluster, but still runs on old data.",
                (f"the member list lacks its id, {lagging.id:x}",),
                advice,
            )
            continue
        before, now = lagging.first.status.raftAppliedIndex, lagging.status.raftAppliedIndex
        state = "lags behind the others" if lagging.status.leader else "is cut off from the leader"
        evidence = [] if lagging.status.leader else ["it knows no leader"]
        if now < facts.first_commit_index:
            evidence += [
                f"it has applied entry {now}, {now - before} more than when the examination began",
                f"by then the cluster had committed entry {facts.first_commit_index}",
            ]
        else:
            evidence.append(f"other members follow the leader {facts.name_of(facts.leader_id)}")
        yield Finding(
            "lagging",
            True,
            f"Member {lagging.name} {state}, so its clients wait or read old data.",
            tuple(evidence),
            "If it has just started, let it catch up. Otherwise check its log, its disk, and the network"
            " between the peer URLs." + healing_partition(facts),
        )


@check
def learners(facts: Facts) -> Results:
    """Reports each learner that has caught up and can be promoted.

    With an odd number of voters that needs no action: it may be meant as a replica without a vote.
    """
    for member in facts.answering:
        if member.status.isLearner and not facts.is_behind(member):
            is_even = len(facts.voters) % 2 == 0
            yield Finding(
                "learner",
                bool(facts.voters) and is_even,
                f"Member {member.name} is still a learner: it has no vote, and serves almost no requests.",
                (f"it has caught up, to entry {member.status.raftAppliedIndex}",),
                "Promote it." if is_even else "Promote it, and then add one more member for an odd number.",
                facts.command("member", "promote", f"{member.id:x}"),
            )


@check
def even_count(facts: Facts) -> Results:
    """Reports an even number of voters, unless a learner or an unstarted member shows an ongoing change."""
    count = len(facts.voters)
    if (
        not count
        or count % 2
        or count < len(facts.members)
        or not all(member.name for member in facts.members)
    ):
        return
    survives = counted(count // 2 - 1, "failure")
    advice = remedies.adding_for_odd_count(facts)
    if not _has_majority(facts):
        advice = "First bring back a majority. Then run doctor again."
    yield Finding(
        "even-count",
        count // 2 == 1,
        f"The cluster has {count} voting members, and survives no more failures than with {count - 1}.",
        (f"a leader needs {count // 2 + 1} of them, so it survives {survives}",),
        advice,
    )


def _version(member: Answering) -> str:
    release = member.metrics.label("miniraft_version", "version")
    return f"miniraft {release}" if release else member.status.version


@check
def mixed_versions(facts: Facts) -> Results:
    """Reports that the members run different versions. Only a metric tells the releases of miniraft apart."""
    members = facts.answering
    if len({member.status.version for member in members}) <= 1:
        members = [member for member in members if member.metrics]
    versions = sorted({_version(member) for member in members})
    if len(versions) > 1:
        oldest, *newer = sorted({version.rpartition(".")[0] for version in versions})
        advice = (
            "Finish the upgrade or the rollback: restart the remaining members with the version that you are"
            " moving to, one at a time."
        )
        if newer and oldest in PREREQUISITES:
            advice = f"{PREREQUISITES[oldest]} {advice}"
        yield Finding(
            "mixed-versions",
            bool(newer),
            "The members run different versions, which is meant only for an upgrade or a rollback.",
            tuple(f"{member.name}: {_version(member)}" for member in members),
            advice,
        )
