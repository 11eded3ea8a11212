"""The messages of a member that stops because of its data directory: the cause, and what to do.

`own` and `peer` are the introductions of this member and of the peer that has reported the problem. `urls`
are this member's peer URLs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Cause, Fix, OperatorTask, Steps
from miniraft.common.procedures import LINK_TO_FORCE_THIS, MISMATCH_RECIPE, RESTORE_RECIPE
from miniraft.member.identity import remedies
from miniraft.member.identity.ids import format_id
from miniraft.member.identity.introduction import Record

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.member.identity.introduction import Introduction

_TO_JOIN = (
    f"{remedies.WHICH_TO_KEEP}. To join the others, if you do not need the writes that only this member has, "
)
_KEEP_OWN_DATA = (
    ". To keep this member's data instead, save a snapshot of the others, and then " + LINK_TO_FORCE_THIS
)
CANNOT_RECORD = Advice(
    Cause("disk-error"),
    "its data directory is a stale copy, and it cannot record that in member/identity",
    Fix(),
    "free some space or check the disk, then start the member again",
)


def removed(own: Introduction, peer: Introduction, urls: Sequence[str]) -> str:
    """Returns the message for a member that has been removed from the cluster."""
    steps = remedies.add_again(own.name, urls, has_leader=peer.has_leader)
    if successor := peer.record_of(peer.expected_id):  # `member add` refuses an address that is listed
        steps = remedies.replace_member(successor.member_id, own.name, urls, has_leader=peer.has_leader)
    return Advice(
        Cause("removed"),
        f"{own} has been removed from cluster {format_id(own.cluster_id)}, and ids are not reused",
        Fix(),
        f"{remedies.IF_DATA_IS_SAFE}, ",
        steps,
    )


def replaced(own: Introduction, peer: Introduction, urls: Sequence[str]) -> str:
    """Returns the message for a member that starts with a new directory, but has run with another before."""
    replace = remedies.replace_member(own.member_id, own.name, urls, has_leader=peer.has_leader)
    return Advice(
        Cause("already-bootstrapped"),
        f"{own} has already been bootstrapped: it took part in cluster {format_id(own.cluster_id)} with "
        f"another data directory (reported by {peer.name}). This one was made or restored since, and "
        "starting on it could lose acknowledged writes",
        Fix("."),
        remedies.IF_ELSEWHERE,
        " To start the whole cluster anew, which gives up its data, first stop all its members and move "
        f"their data directories away; to restore it from a snapshot, see {RESTORE_RECIPE}. "
        "Otherwise, if only this member's data is lost, ",
        replace,
    )


def left_out(own: Introduction, peer: Introduction, urls: Sequence[str]) -> str:
    """Returns the message for a member that would bootstrap, although a running cluster lists its address."""
    record = peer.record_for(own) or Record(own.member_id)
    if record.has_run:
        join = remedies.replace_member(record.member_id, own.name, urls, has_leader=peer.has_leader)
    else:
        by_hand = (
            "start it with an empty data directory, --initial-cluster-state=existing and all members in "
            "--initial-cluster. Or, if that cluster was restored from a snapshot, "
            + remedies.restore_for("this member")
        )
        join = Advice(Steps(OperatorTask.REPLACE_MEMBER, by_hand))
    running = (
        f"cluster {format_id(peer.cluster_id)} is already running and has a member at this address (reported "
        f"by {peer.name})"
    )
    if own.records:  # it has a member list, so its data directory decides and its flags may be correct
        choice = (
            f"Other flags do not change that. {remedies.WHICH_TO_KEEP}. If this member has them, keep its "
            f"directory: the others must give up theirs, and join it with 'member add' (see "
            f"{MISMATCH_RECIPE}). To join the running cluster instead"
        )
        return Advice(
            Cause("cluster-id-mismatch"),
            f"{own.name} has formed a cluster of its own, by the flags of its first start on this data "
            f"directory, but {running}",
            Fix(". "),
            "This member has no data yet. To join the running cluster" if own.is_empty else choice,
            ", move this data directory away, with any writes that only it has. Then ",
            join,
        )
    or_lost = ", or that its data directory is lost or elsewhere" if record.has_run else ""
    return Advice(
        Cause("cluster-id-mismatch"),
        f"with its flags and its new data directory, {own.name} would form a new cluster, but {running}. A "
        "likely cause is that its --initial-cluster-token or --initial-cluster differs from the others'",
        or_lost,
        Fix(". "),
        "Correct any wrong flag. If you want a new cluster, stop the members of that one first. To join it, ",
        join,
    )


def outnumbered(own: Introduction, peer: Introduction, urls: Sequence[str]) -> str:
    """Returns the message for a member whose data has diverged from that of a majority with a leader."""
    record = peer.record_for(own) or Record(own.member_id)
    if not record.has_run and peer.directory.lineage:
        join = "move this data directory away and " + remedies.restore_for("this member")
    else:
        join = remedies.replace_member(record.member_id, own.name, urls, has_leader=True)
    return Advice(
        Cause("log-lost"),
        f"{own} has data that has diverged from its cluster's: a majority of the members was restored or "
        f"started with other data directories, and has a leader (reported by {peer.name}). Nothing was "
        "changed here",
        Fix(". "),
        _TO_JOIN,
        join,
        _KEEP_OWN_DATA,
    )


def forked(own: Introduction, peer: Introduction, urls: Sequence[str]) -> str:
    """Returns the message for a former sole voter that has committed entries on a stale data directory."""
    replace = remedies.replace_member(own.member_id, own.name, urls, has_leader=True)
    return Advice(
        Cause("log-lost"),
        f"{own} was started on a stale copy of its data directory, from when it was the only voter, and has "
        f"gone on alone. Its cluster has other entries, and a leader (reported by {peer.name}). Writes that "
        "this member has accepted since are only in this data directory, and another start may overwrite "
        "them",
        Fix(),
        "move it away. Then put back the current one, or, if that is lost, ",
        replace,
    )


def contradicted(own: Introduction, cause: str, urls: Sequence[str]) -> str:
    """Returns the message for a member whose committed entries conflict with its leader's log."""
    replace = remedies.replace_member(own.member_id, own.name, urls, has_leader=True)
    return Advice(
        Cause("log-lost"),
        f"{own} has data that has diverged from its cluster's ({cause}): the leader was elected by members "
        "that run on stale data directories",
        Fix(". "),
        _TO_JOIN,
        replace,
        _KEEP_OWN_DATA,
    )
