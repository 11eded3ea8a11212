"""What an operator can do about a member that cannot take part.

tests/e2e/test_printed_remedies.py follows the messages that are made from these parts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Setting, Shell
from miniraft.common.deployment import by_hand
from miniraft.common.procedures import FORCE_NEWEST, LINK_TO_FORCE_NEWEST, RESTORE_RECIPE, replacing
from miniraft.member.identity.ids import format_id

if TYPE_CHECKING:
    from collections.abc import Sequence

LOST_MAJORITY = "if a majority of the members is lost permanently, " + FORCE_NEWEST
IF_DATA_IS_SAFE = "if the cluster has the data that you need"  # the condition for emptying a directory
WHICH_TO_KEEP = (
    "Keep the cluster that has your keys: 'etcdctl get' shows those of a member that serves, and "
    "'miniraft rescue DATA-DIR' counts those of a stopped one"
)
IF_ELSEWHERE = Advice(Setting("--data-dir", " If the data is elsewhere, point {} at it."))


def restore_for(who: str) -> str:
    """Returns how to restore members so that they form one cluster.

    Without these flags, each restored member would be a cluster of its own, and accept writes.
    """
    return (
        f"restore the same snapshot file for {who}. Give 'etcdutl-py snapshot restore' that member's own "
        "--name and peer URL, all members in --initial-cluster, and the same cluster token and "
        "--bump-revision as the others. If those were restored by etcd's etcdutl or by another release, use "
        f"that program instead: see {RESTORE_RECIPE}"
    )


def quote_urls(urls: Sequence[str]) -> str:
    """Returns URLs as one shell word, quoted if needed: zsh would take the brackets of IPv6 for a pattern."""
    text = ",".join(urls)
    return f'"{text}"' if "[" in text else text


def add_again(name: str, peer_urls: Sequence[str], *, has_leader: bool) -> str:
    """Returns the instructions, for an error message, to bring back a member that was removed."""
    steps = replacing(by_hand(name, peer_urls))
    return steps if has_leader else once_there_is_a_leader(steps)


def replace_member(member_id: int, name: str, peer_urls: Sequence[str], *, has_leader: bool) -> str:
    """Returns the instructions, for an error message, to replace a member whose data is lost.

    A process with a copy of another member's flags looks the same, but must not have that member removed.
    """
    shown_id = format_id(member_id)
    check = Advice(
        f"first check whether {shown_id} still answers: ",
        Shell("etcdctl-py endpoint status --cluster"),
        ". If it does, leave it alone, and give this member its own --name, URLs and data directory. "
        "If not, ",
    )
    steps = replacing(by_hand(name, peer_urls, shown_id), check)
    return steps if has_leader else once_there_is_a_leader(steps)


def once_there_is_a_leader(steps: str) -> str:
    """Returns `steps`, which change the member list, for a cluster that has no leader now."""
    first = "first start the missing members, because the cluster has no leader. Once it has one, "
    return Advice(first, steps, ". But if a majority is lost permanently, ", LINK_TO_FORCE_NEWEST)


def update_member(member_id: int, peer_urls: Sequence[str]) -> str:
    """Returns the command that records a member's new address."""
    return f"etcdctl member update {format_id(member_id)} --peer-urls={quote_urls(peer_urls)}"
