"""The commands that bring a cluster back."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.membership.member_list import MemberInfo, decode_member
from miniraft.raft.quorum import majority
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from miniraft.rescue.building import Outcome, Saved

_BUMP = ("--bump-revision", "1000000000", "--mark-compacted")
_MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
_PARKED = "/etc/kubernetes/etcd.yaml"
_UNKNOWN = MemberInfo(0, "default", ("http://localhost:2380",), (), is_learner=False)


class Step(NamedTuple):
    """A sentence, and the commands that it announces."""

    sentence: str
    commands: tuple[str, ...] = ()


def members_of(outcome: Outcome) -> Sequence[MemberInfo]:
    """Returns the cluster's members, as far as the files name them."""
    if outcome.saved and outcome.saved.members:
        return outcome.saved.members
    states = [
        state for member in outcome.evidence.members for one in member.databases for state in one.states
    ]
    listed = (state.buckets.get(Bucket.MEMBERS) for state in sorted(states, key=lambda state: -state.index))
    return [*map(decode_member, next(filter(None, listed), {}).values())]


def steps(outcome: Outcome, output: Path | None, new_cluster: Mapping[str, Sequence[str]]) -> list[Step]:
    """Returns what to do next. `new_cluster`: names and peer URLs, if they are not to stay."""
    saved = outcome.saved
    voters = [member for member in members_of(outcome) if not member.is_learner]
    found = []
    listed = {member.id for member in members_of(outcome)}
    if removed := [
        one for one in outcome.findings if listed and one.log and one.log.member_id not in {0, *listed}
    ]:
        sentence = (
            f"The cluster's list of members lacks the member in {', '.join(one.name for one in removed)}. A "
            "member that was removed stops at each start: replace it, and leave out the removal."
        )
        found.append(Step(sentence))
    elif not any(outcome.findings.values()):
        sentence = "If a member does not start, the cause is not in these files: its own log names it."
        if len(voters) > 1:
            sentence += (
                f" It serves only once {majority(len(voters))} of the {len(voters)} members run and reach "
                "each other."
            )
        found.append(Step(sentence))
    replacement = [] if new_cluster else _replacement(outcome, voters)
    found += replacement
    if saved is None:
        return [*found, Step("Name the other members' directories too, or a backup with --backup.")]
    if output is None:
        return [*found, Step("To write a snapshot, and see the commands that restore it, add --output FILE.")]
    if replacement:
        found.append(Step("Only if the majority is lost for good, restore all members from the snapshot:"))
    cluster = new_cluster or _peer_urls(voters or [_UNKNOWN])
    found += _restore(outcome, saved, output, cluster)
    if not new_cluster:
        known = (
            "For other addresses or fewer members" if voters else "The files name no members; to name yours"
        )
        found.append(Step(f"{known}, run this again with --initial-cluster NAME=PEER-URL,..."))
    return found


def _peer_urls(members: Sequence[MemberInfo]) -> dict[str, Sequence[str]]:
    return {member.name or f"{member.id:x}": member.peer_urls for member in members}


def _initial_cluster(cluster: Mapping[str, Sequence[str]]) -> str:
    return "--initial-cluster=" + ",".join(f"{name}={url}" for name, urls in cluster.items() for url in urls)


def _program(name: str, outcome: Outcome) -> str:
    return name if all(member.is_etcds for member in outcome.findings) else f"{name}-py"


def _replacement(outcome: Outcome, voters: Sequence[MemberInfo]) -> list[Step]:
    """Returns nothing if no majority can be alive.

    A restore would stop a cluster that may be serving, and lose what it has accepted since.
    """
    ids = {one: one.log.member_id if one.log else 0 for one in outcome.findings}
    # Two copies of a member count once. Without a log, a directory does not name its member.
    damaged = {ids[one] or one.name for one, findings in outcome.findings.items() if findings}
    if len(voters) - max(1, len(damaged)) < majority(len(voters)):
        return []
    others = [one for one in voters if one.id not in ids.values()]
    sound = [one for one in voters if one not in others and one.id not in damaged]
    is_shown = len(sound) >= majority(len(voters))
    if damaged:
        broken = [one for one in members_of(outcome) if one.id in damaged]
        if not broken and len(others) == len(damaged):
            broken = others
    else:
        broken = sound if len(ids) == 1 else []
    urls = ",".join(url for one in voters if one not in broken for url in one.client_urls[:1])
    etcdctl = [_program("etcdctl", outcome), *(["--endpoints", urls] if urls else [])]
    condition = "If a majority still runs,"
    if is_shown:
        condition = "A majority of the members has sound files. Start those, and"
    found = [
        Step(
            f"{condition} do not restore: replace a member that does not start. With your usual "
            "certificates and login, this tells whether the others serve:",
            (shlex.join([*etcdctl, "endpoint", "health"]),),
        )
    ]
    everyone = shlex.quote(_initial_cluster(_peer_urls(members_of(outcome))))
    for member in broken or [_UNKNOWN._replace(name="NAME", peer_urls=("PEER-URL",))]:
        commands = (
            [*etcdctl, "member", "remove", f"{member.id:x}" if member.id else "ID"],
            [*etcdctl, "member", "add", member.name, f"--peer-urls={','.join(member.peer_urls)}"],
        )
        sentence = (
            f"To replace {member.name}, stop it, move the folder member out of its data directory, and empty "
            "its --wal-dir if it has one. Then:"
        )
        found.append(Step(sentence, tuple(map(shlex.join, commands))))
        flags = f"{everyone} --initial-cluster-state=existing"
        found.append(Step(f"Start it as before, but with {flags}"))
    return found


def _is_of_3_4(outcome: Outcome) -> bool:
    states = (state for member in outcome.findings for one in member.databases for state in one.states)
    versions = {state.buckets.get(Bucket.CLUSTER, {}).get(b"clusterVersion") for state in states}
    return versions - {None} == {b"3.4.0"}


def _restore(
    outcome: Outcome, saved: Saved, output: Path, cluster: Mapping[str, Sequence[str]]
) -> list[Step]:
    """The new folder takes the place of the old, so that no flag and no manifest has to change."""
    is_kubeadm = saved.is_kubernetes
    etcdutl = _program("etcdutl", outcome)
    is_etcds = etcdutl == "etcdutl"
    if is_etcds and _is_of_3_4(outcome):
        etcdutl = "etcdctl"
    # Clients may have seen later revisions; a new token keeps out a member that was forgotten.
    bump = _BUMP if saved.is_kubernetes or not saved.is_complete else ()
    # The old data stays in the folder of the restore, so a second paste fails before it changes anything.
    aside = f"before-rescue-{saved.index}"
    swap = f"mv member {aside}/old-member && mv {aside}/member ."
    quiet = "" if is_etcds else " >/dev/null"  # etcdutl-py would say to start on the folder that is moved
    stop = "Stop every member." if len(cluster) > 1 else "Stop the member."
    found = [Step(f"{stop} With kubeadm:", (f"mv {_MANIFEST} {_PARKED}",)) if is_kubeadm else Step(stop)]
    for name, urls in cluster.items():
        restore = [
            *(etcdutl, "snapshot", "restore", str(output.absolute()), "--data-dir", aside),
            f"--name={name}",
            _initial_cluster(cluster),
            f"--initial-advertise-peer-urls={','.join(urls)}",
            f"--initial-cluster-token=rescued-{saved.index}",
            *bump,
        ]
        # `ls` fails in a wrong folder. If the restore fails, the old data stays, or etcd would start empty.
        commands = (f"ls member >/dev/null &&\n  {shlex.join(restore)}{quiet} &&\n  {swap}",)
        where = "its data directory (with kubeadm, /var/lib/etcd)" if is_kubeadm else "its data directory"
        copied = " with a copy of the snapshot," if len(cluster) > 1 else ""
        found.append(Step(f"For {name},{copied} change into {where} as its owner, and run:", commands))
    found.append(
        Step("If a data directory is gone or new, first create it, with an empty folder named member.")
    )
    if bump and is_etcds:
        sentence = (
            f"If your {etcdutl} is too old for --bump-revision, leave out that flag and --mark-compacted, "
            "and restart all clients afterwards."
        )
        found.append(Step(sentence))
    start = (
        "If a member has a --wal-dir, replace that folder with the new member/wal. Then start each member as "
        "before, with its new addresses if any."
    )
    found.append(
        Step(f"{start} With kubeadm:", (f"mv {_PARKED} {_MANIFEST}",)) if is_kubeadm else Step(start)
    )
    if saved.has_alarms:
        disarm = f"{_program('etcdctl', outcome)} alarm disarm"
        found.append(Step("The cluster had an alarm. Once its cause is gone:", (disarm,)))
    last = (
        f"Once the cluster serves your data, delete {aside} (etcd warns about it), the snapshot and your "
        "copies. They all hold every secret."
    )
    return [*found, Step(last)]
