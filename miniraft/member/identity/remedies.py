"""What an operator can do about a member that cannot take part.

tests/e2e/test_printed_remedies.py follows the messages that are made from these parts.
"""

from __future__ import annotations

from shlex import quote
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Setting, Steps, Task
from miniraft.member.identity.ids import format_id

if TYPE_CHECKING:
    from collections.abc import Sequence

# Every remedy adds a learner. A new voter counts for quorum at once: if it does not start, a cluster that had
# one voter can neither commit nor remove it.
PROMOTE = "once it has caught up, promote it ('etcdctl member promote NEW_ID')"
_START_EMPTY = (
    "start it with an empty data directory, --initial-cluster-state=existing and the --initial-cluster that "
    f"this prints; {PROMOTE}"
)
_ADD_ANY = f"'etcdctl member add NAME --learner --peer-urls=URL', then {_START_EMPTY}"
_FORCE = (
    "once with --force-new-cluster, and restart it without that flag; writes that only the others had are "
    f"lost. Add the others one at a time: {_ADD_ANY}"
)
_FORCE_NEWEST = f"stop all members, start the one with the newest data {_FORCE}"
LOST_MAJORITY = Advice(
    Steps(Task.RECOVER_MAJORITY, f"if a majority of the members is lost permanently: {_FORCE_NEWEST}")
)
FORCE_NEWEST = Advice(Steps(Task.RECOVER_MAJORITY, _FORCE_NEWEST))  # where the majority is known to be lost
FORCE_THIS = Advice(Steps(Task.FORCE_NEW_CLUSTER, f"Stop all members, start this one {_FORCE}"))
REPLACE_THIS = Advice(Steps(Task.REPLACE_MEMBER, f"run 'etcdctl member remove ID' and {_ADD_ANY}"))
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
    return f"'{add_learner(name, peer_urls)}', then {_START_EMPTY}"


def add_again(name: str, peer_urls: Sequence[str], *, has_leader: bool) -> str:
    """Returns the instructions, for an error message, to bring back a member that was removed."""
    steps = Advice(Steps(Task.REPLACE_MEMBER, f"add it again with {add_member(name, peer_urls)}"))
    return steps if has_leader else once_there_is_a_leader(steps)


def replace_member(member_id: int, name: str, peer_urls: Sequence[str], *, has_leader: bool) -> str:
    """Returns the instructions, for an error message, to replace a member whose data is lost."""
    by_hand = (
        f"run on a member that is up: 'etcdctl member remove {format_id(member_id)}' and "
        f"{add_member(name, peer_urls)}"
    )
    steps = Advice(Steps(Task.REPLACE_MEMBER, by_hand))
    return steps if has_leader else once_there_is_a_leader(steps)


def once_there_is_a_leader(steps: str) -> str:
    """Returns `steps`, which change the member list, for a cluster that has no leader now."""
    first = "first start the missing members, because the cluster has no leader. Once it has one, "
    return Advice(first, steps, ". But ", LOST_MAJORITY)


def update_member(member_id: int, peer_urls: Sequence[str]) -> str:
    """Returns the command that records a member's new address."""
    return f"etcdctl member update {format_id(member_id)} --peer-urls={quote_urls(peer_urls)}"
