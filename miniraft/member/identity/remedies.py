"""What an operator can do about a member that cannot take part. tests/e2e/test_remedies.py follows each."""

from __future__ import annotations

from shlex import quote
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Setting, Steps, Task
from miniraft.member.identity.ids import format_id

if TYPE_CHECKING:
    from collections.abc import Sequence

# Every remedy adds a learner. A new voter counts for quorum at once: if it does not start, a cluster that had
# one voter can neither commit nor remove it.
PROMOTE = "once it has caught up, promote it ('etcdctl member promote')"
_FORCE_BY_HAND = (
    "if a majority of the members is lost permanently: stop all members, start the one with the newest data "
    "once with --force-new-cluster, then add the others, one at a time, with 'etcdctl member add --learner'. "
    f"Start each with an empty data directory and --initial-cluster-state=existing; {PROMOTE}"
)
LOST_MAJORITY = Advice(Steps(Task.RECOVER_MAJORITY, _FORCE_BY_HAND))
REPLACE_THIS = Advice(
    Steps(
        Task.REPLACE_MEMBER,
        "remove this member ('etcdctl member remove'), add it again ('etcdctl member add --learner') and "
        f"start it with an empty data directory; {PROMOTE}",
    )
)
IF_DATA_IS_SAFE = "if the cluster has the data that you need"  # the condition for emptying a directory
IF_ELSEWHERE = Advice(Setting("--data-dir", " If the data is elsewhere, point {} at it."))
RESTORE_ALIKE = (
    "restore the same snapshot file with the same flags for every member that has not run since the restore "
    "('etcdutl-py snapshot restore')"
)


def quote_urls(urls: Sequence[str]) -> str:
    """Returns URLs as one shell word, quoted if needed: zsh would take the brackets of IPv6 for a pattern."""
    text = ",".join(urls)
    return f'"{text}"' if "[" in text else text


def add_learner(name: str, peer_urls: Sequence[str]) -> str:
    """Returns the command that adds a member as a learner."""
    return f"etcdctl member add {quote(name)} --learner --peer-urls={quote_urls(peer_urls)}"


def add_member(name: str, peer_urls: Sequence[str]) -> str:
    """Returns the instructions, for an error message, to add a member that is not in the member list."""
    return (
        f"'{add_learner(name, peer_urls)}', then start it with an empty data directory, "
        "--initial-cluster-state=existing and the --initial-cluster that this prints (under Compose, an "
        f"empty data directory is enough; 'miniraft cluster' has the commands add and replace); {PROMOTE}"
    )


def replace_member(member_id: int, name: str, peer_urls: Sequence[str], *, has_leader: bool) -> str:
    """Returns the instructions, for an error message, to replace a member whose data is lost.

    If the cluster has no leader, they also say how to recover from a lost majority.
    """
    by_hand = (
        f"run on a member that is up: 'etcdctl member remove {format_id(member_id)}' and "
        f"{add_member(name, peer_urls)}"
    )
    replace = Advice(Steps(Task.REPLACE_MEMBER, by_hand))
    if has_leader:
        return replace
    return replace + ". That needs a leader, and there is none now: start the others, or, " + LOST_MAJORITY


def update_member(member_id: int, peer_urls: Sequence[str]) -> str:
    """Returns the command that records a member's new address."""
    return f"etcdctl member update {format_id(member_id)} --peer-urls={quote_urls(peer_urls)}"
