"""How to bring back, add or replace a member in the examined deployment.

In a pod of the Helm chart, or a container of the Compose file, the steps are commands for kubectl or Compose.
Elsewhere, members whose metric `miniraft_self_heal` is set get what to do with the data directory, and a link
to the procedure. All others get etcd's steps, which work on miniraft too. `--from-log` gives the same advice
everywhere.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from miniraft.common import procedures
from miniraft.common.advice import Advice, Break, Shell
from miniraft.common.deployment import (
    COMPOSE_MEMBERS,
    Commands,
    Deployment,
    by_hand,
    compose_up,
    kubectl,
    learner_addition,
    under_compose,
)
from miniraft.common.procedures import LOST_NODE_RECIPE, REPLACE_RECIPE, numbered
from miniraft.tools.doctor.checks.common import listed, quorum_recipe
from miniraft.tools.doctor.report import Command

if TYPE_CHECKING:
    from miniraft.client import messages as pb
    from miniraft.tools.doctor.facts import Facts

_DECLARED = "As you have declared the loss, "


def is_service(facts: Facts, name: str) -> bool:
    """Whether Compose runs a member of this name."""
    return facts.deployment is Deployment.COMPOSE and name in COMPOSE_MEMBERS


def service_at(facts: Facts, member: pb.Member) -> str:
    """Returns the Compose service that has a member's peer URL, or "". A new member has no name yet."""
    names = (name for name in COMPOSE_MEMBERS if list(member.peerURLs) == [f"https://{name}:2380"])
    return next((name for name in names if is_service(facts, name)), "")


def _kubectl(facts: Facts, *words: str) -> Shell:
    return Shell(kubectl((url for member in facts.members for url in member.peerURLs), *words))


def reading_log(facts: Facts, name: str) -> str:
    """Returns the end of a sentence about a member's log: how to read it."""
    if is_service(facts, name):
        return Advice(": ", Shell(f"docker compose logs --tail 20 {name}"), ".")
    if facts.deployment is Deployment.STATEFULSET:
        return Advice(": ", _kubectl(facts, "logs", "--tail=20", name), ".")
    return ": 'miniraft doctor --from-log FILE'."


def starting_container(facts: Facts, name: str, *, is_silent: bool = False) -> str:
    """Returns how to bring back a member's container, or "" if it has none. `is_silent`: its port is open."""
    if facts.deployment is Deployment.STATEFULSET:
        return Advice(
            "Kubernetes starts it again. If it stays down, this says why, and names its node: ",
            _kubectl(facts, "describe", "pod", name),
            f". If that node is dead, see {LOST_NODE_RECIPE}. Otherwise read the pod's log",
            reading_log(facts, name),
        )
    if not is_service(facts, name):
        return ""
    start = Advice("If it is stopped or removed, start it: ", Shell(compose_up([name])))
    if is_silent:
        start = Advice("Its port is open. If it is paused, run ", Shell(f"docker compose unpause {name}"))
    else:
        start += f". Undo a 'docker network disconnect' with 'docker network connect --alias {name}'"
        start += " and the same network and container"
    return start + ". If it still does not serve, its log says why" + reading_log(facts, name)


def _adding(facts: Facts, who: str) -> str:
    """Returns etcd's steps to add a member, which continue a sentence."""
    return numbered(procedures.join(by_hand(etcdctl=facts.line), who)) + "."


def adding_again(facts: Facts) -> str:
    """Returns the advice for a member that may have been removed."""
    if facts.is_self_healing:
        return "If a member ran there, start it again: it joins by itself, or its log says what it waits for."
    return Advice(
        "If a member ran there and its log says that it was removed, its data directory may have writes that "
        "the cluster lacks. Keep that directory until you have checked that the cluster has your keys; "
        "'miniraft rescue DATA-DIR' can read it. The member may have been removed because another one was "
        "started with --force-new-cluster, which removes all the others. Make sure that no member still has "
        "that flag.",
        Break(),
        "To add the member again with a new data directory, ",
        _adding(facts, "it"),
    )


def adding_for_odd_count(facts: Facts) -> str:
    """Returns how to get one more voter."""
    if facts.deployment is Deployment.STATEFULSET:
        return "Check that all pods run, and set 'replicas' to an odd number."
    absent = sorted(set(COMPOSE_MEMBERS) - {member.name for member in facts.members})
    if facts.deployment is Deployment.COMPOSE and absent:
        return Advice("Start the missing member, which joins by itself: ", Shell(compose_up(absent[:1])), ".")
    return "To survive one more, " + _adding(facts, "a member")


def replacement(facts: Facts, member: pb.Member) -> tuple[str, tuple[Command, ...]]:
    """Returns the advice that replaces a member, and those of its etcdctl commands that can run now."""
    if not facts.is_self_healing:
        return _replacement_by_hand(facts, member)
    commands = under_compose([member.name]) if is_service(facts, member.name) else Commands(facts.deployment)
    advice = _DECLARED + numbered(procedures.replace_member(commands, member.name)) + "."
    if not facts.is_in_containers:
        advice += Advice(Break(), f"If it cannot return at {', '.join(member.peerURLs)}, remove it instead: ")
        advice += facts.quoted("member", "remove", f"{member.ID:x}", without=member.ID)
        advice += f". See {REPLACE_RECIPE}."
    return advice, ()


def _replacement_by_hand(facts: Facts, member: pb.Member) -> tuple[str, tuple[Command, ...]]:
    commands = by_hand(member.name, member.peerURLs, f"{member.ID:x}", partial(facts.line, without=member.ID))
    steps = procedures.replace_member(commands._replace(place=""), member.name)  # they have --endpoints
    advice = Advice(_DECLARED, numbered(steps), ".", Break())
    remove = facts.command("member", "remove", f"{member.ID:x}", without=member.ID)
    # etcd takes one learner at a time, and adds no member while a voter is out.
    obstacles = [
        facts.name_of(other.ID)
        for other in facts.members
        if other.ID != member.ID
        and (other.isLearner or not (facts.find(other.ID) or facts.is_connected(other.ID)))
    ]
    if obstacles:
        advice += f"Adding it is refused until {listed(obstacles)} can vote, or is removed too."
        return advice, remove
    advice += "If a command fails with 'unhealthy cluster', repeat it after five seconds."
    return advice, remove + facts.command(*learner_addition(member.name, member.peerURLs), without=member.ID)


def forcing(facts: Facts) -> str:
    """Returns the steps that make a new cluster from a surviving voter, if it is clear from which."""
    facts.loss.check(["--force-new-cluster"])
    survivor_ids = [voter.ID for voter in facts.voters if voter.ID not in facts.loss.member_ids]
    if unknown := [facts.name_of(member_id) for member_id in survivor_ids if not facts.find(member_id)]:
        # Starting such a survivor would not help: it gives no status until there is a majority.
        return (
            f"The survivors cannot be compared: there is no status from {listed(unknown)}, which may have the"
            f" latest writes. To choose one and go on with its data, follow {quorum_recipe(facts)}."
        )
    survivors = [member for member in facts.answering if member.id in survivor_ids]
    if not survivors:
        return "No voter is left, so " + numbered(procedures.rescue_or_restore()) + "."
    # A status has only the commit index. A forced etcd discards the entries after it, but miniraft keeps
    # them, and they may be acknowledged writes: a follower may learn of a commit only after the client does.
    if len(survivors) > 1 and any(member.is_miniraft for member in survivors):
        return (
            f"{listed([member.name for member in survivors])} have survived, and only their files show which"
            f" has the latest writes. To choose one and go on with its data, follow {quorum_recipe(facts)}."
        )
    furthest = max(survivors, key=lambda member: member.status.raftIndex)
    others = [member for member in facts.members if furthest.id != member.ID]
    commands, joins = Commands(facts.deployment), None
    if not facts.is_self_healing:
        at_survivor = partial(by_hand, etcdctl=lambda *words: facts.write(Command(words, (furthest.url,))))
        # A member without a name has never started, perhaps because its URL is wrong.
        joins = procedures.join_in_turn(
            [(member.name, at_survivor(member.name, member.peerURLs)) for member in others if member.name]
        )
    elif all(is_service(facts, member.name) for member in facts.members):
        commands = under_compose([member.name for member in others], furthest.name)
    advice = _DECLARED + numbered(procedures.force_cluster(commands, furthest.name, joins)) + "."
    return advice if facts.is_in_containers else Advice(advice, Break(), f"See {quorum_recipe(facts)}.")
