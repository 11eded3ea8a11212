"""The commands that bring a cluster back."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, NamedTuple

from miniraft.member.membership.member_list import MemberInfo, decode_member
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
    members, saved = members_of(outcome), outcome.saved
    voters = [member for member in members if not member.is_learner]
    ids = {one: one.log.member_id if one.log else 0 for one in outcome.findings}
    sound = {ids[one] for one, findings in outcome.findings.items() if not findings}
    damaged_count = sum(map(bool, outcome.findings.values()))
    majority = len(voters) // 2 + 1
    found = []
    if damaged_count and len(voters) - damaged_count >= majority and not new_cluster:
        is_shown = sum(member.id in sound for member in voters) >= majority
        found += _replacement(outcome, voters, {*ids.values()} - sound, sound, is_shown=is_shown)
        if saved and output:
            found.append(
                Step("Only if the majority is lost for good, restore all members from the snapshot:")
            )
    elif not damaged_count:
        sentence = "If a member does not start, the cause is not in these files: its own log names it."
        if len(voters) > 1:
            sentence += (
                f" It serves only once {majority} of the {len(voters)} members run and reach each other."
            )
        found.append(Step(sentence))
    if saved is None:
        return [*found, Step("Name the other members' directories too, or a backup with --backup.")]
    if output is None:
        return [*found, Step("To write a snapshot, and see the commands that restore it, add --output FILE.")]
    cluster = new_cluster or {one.name or f"{one.id:x}": one.peer_urls for one in voters or [_UNKNOWN]}
    is_etcds = all(member.is_etcds for member in outcome.findings)
    found += _restore(saved, output, cluster, "etcdutl" if is_etcds else "etcdutl-py")
    if not new_cluster:
        known = (
            "For other addresses or fewer members" if voters else "The files name no members; to name yours"
        )
        found.append(Step(f"{known}, run this again with --initial-cluster NAME=PEER-URL,..."))
    return found


def _replacement(
    outcome: Outcome, voters: Sequence[MemberInfo], damaged: set[int], sound: set[int], *, is_shown: bool
) -> list[Step]:
    """A restore would stop a cluster that may be serving, and lose what it has accepted since."""
    broken = [one for one in voters if one.id in damaged] or [
        one for one in voters if one.id not in sound and is_shown
    ]
    urls = ",".join(url for one in voters if one not in broken for url in one.client_urls[:1])
    program = "etcdctl" if all(member.is_etcds for member in outcome.findings) else "etcdctl-py"
    etcdctl = [program, *(["--endpoints", urls] if urls else [])]
    condition = (
        "A majority of the members has sound files. Start those, and"
        if is_shown
        else "If a majority still runs,"
    )
    found = [
        Step(
            f"{condition} do not restore: replace the damaged member. This tells whether they serve:",
            (shlex.join([*etcdctl, "endpoint", "health"]),),
        )
    ]
    for member in broken or [_UNKNOWN._replace(name="NAME", peer_urls=("PEER-URL",))]:
        commands = (
            [*etcdctl, "member", "remove", f"{member.id:x}" if member.id else "ID"],
            [*etcdctl, "member", "add", member.name, f"--peer-urls={','.join(member.peer_urls)}"],
        )
        sentence = f"For {member.name}: move the folder member away, run these, and start it as they say:"
        found.append(Step(sentence, tuple(map(shlex.join, commands))))
    return found


def _restore(saved: Saved, output: Path, cluster: Mapping[str, Sequence[str]], etcdutl: str) -> list[Step]:
    """The new folder takes the place of the old, so that no flag and no manifest has to change."""
    is_kubeadm = saved.is_kubernetes
    everyone = ",".join(f"{name}={url}" for name, urls in cluster.items() for url in urls)
    # Clients may have seen later revisions; a new token keeps out a member that was forgotten.
    bump = _BUMP if saved.is_kubernetes or not saved.is_complete else ()
    stop = "Stop every member." if len(cluster) > 1 else "Stop the member."
    found = [Step(f"{stop} With kubeadm:", (f"mv {_MANIFEST} {_PARKED}",)) if is_kubeadm else Step(stop)]
    for name, urls in cluster.items():
        restore = [
            *(
                etcdutl,
                "snapshot",
                "restore",
                str(output.absolute()),
                "--data-dir",
                "rescued",
                f"--name={name}",
            ),
            f"--initial-cluster={everyone}",
            f"--initial-advertise-peer-urls={','.join(urls)}",
            f"--initial-cluster-token=rescued-{saved.index}",
            *bump,
        ]
        commands = (
            shlex.join(restore),
            f"test -e member && mv member member.damaged-{saved.index}",
            "mv rescued/member member && rmdir rescued",
        )
        where = "its data directory (with kubeadm, /var/lib/etcd)" if is_kubeadm else "its data directory"
        copied = " with a copy of the snapshot," if len(cluster) > 1 else ""
        found.append(Step(f"For {name},{copied} as the owner of {where} and inside it:", commands))
    start = "Start as before, with new addresses if any. With --wal-dir, first move member/wal in its place."
    found.append(
        Step(f"{start} With kubeadm:", (f"mv {_PARKED} {_MANIFEST}",)) if is_kubeadm else Step(start)
    )
    if saved.has_alarms:
        found.append(Step("The cluster had an alarm. Once its cause is gone:", ("etcdctl alarm disarm",)))
    return found
