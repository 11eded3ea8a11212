"""Decides whether a tool may print a destructive command.

A member that is down looks the same as one whose data is gone, so no tool infers a loss. The operator
declares it with --lost, and `declare` checks that against what the tool has observed. With three voters:

    --lost    observed               result
    n3        n1 and n2 serve        REPLACE: n3 may be removed
    n3        n3 answers             refused
    n3        n3's port is open      refused: it may only be paused (see `absence.py`)
    n3        n2 is down too         refused: the removal has no quorum
    n2,n3     neither answers        RECOVER: a restore or --force-new-cluster

Every command in a report passes through `Loss.check`, so a new diagnosis cannot skip this rule.
"""

from __future__ import annotations

import re
from enum import IntEnum
from itertools import pairwise
from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.absence import Presence

if TYPE_CHECKING:
    from collections.abc import Sequence

ALL = "all"
_DESTRUCTIVE_TEXT = re.compile(
    r"member (?:remove|add) |remove this member|snapshot restore|with --force-new-cluster|kubectl delete"
    r"|an empty data directory|move (?:it|its|this) [a-z ]{0,20}away"
    r"|remove (?:its data directory|member/snap/db)"
)


class Permission(IntEnum):
    """What a report may print. Each level includes the lower ones."""

    NONE = 0
    REPLACE = 1  # remove a lost member, and discard its data directory
    RECOVER = 2  # restore, or force a new cluster


class Probed(NamedTuple):
    """What was found at a member's URLs, and the same in words."""

    presence: Presence = Presence.GONE
    seen: str = ""
    has_lookup_failed: bool = False

    @property
    def sign_of_life(self) -> str:
        """What was seen if the member answers; otherwise empty."""
        return self.seen if self.presence is Presence.RUNNING else ""


class Observed(NamedTuple):
    """What a tool knows about a member."""

    id: int
    name: str  # its ID in hexadecimal, if the member list has no name
    is_voter: bool
    sign_of_life: str = ""  # such as "it answers at URL"
    is_serving: bool | None = None  # None if the tool cannot tell
    probed: Probed = Probed()
    has_joined: bool = True


class Loss(NamedTuple):
    """The members that the operator declared lost, and which commands that permits. By default, none."""

    permission: Permission = Permission.NONE
    member_ids: frozenset[int] = frozenset()
    refusal: str = ""
    caveat: str = ""  # what could not be checked, although the loss is accepted

    def check(self, words: Sequence[str]) -> None:
        """Raises AssertionError if the command `words` is more destructive than the declared loss permits.

        That is a bug in the caller.
        """
        if _required_for(words) > self.permission:
            raise AssertionError("a destructive command needs a declared loss")


def declare(text: str, members: Sequence[Observed]) -> Loss:
    """Checks the value of --lost against the observed members, and returns what it permits.

    The value is a comma-separated list of names or IDs, or `all`.
    """
    if not text:
        return Loss()
    lost: list[Observed] = []
    for word in text.split(","):
        matches = [member for member in members if word in (member.name, f"{member.id:x}")]
        if len(matches) > 1:
            ids = " or ".join(f"{member.id:x}" for member in matches)
            return Loss(refusal=f"several members are named {word}. Give the ID, {ids}")
        if not matches and word != ALL:
            known = ", ".join(member.name for member in members) or f"unknown, so only '{ALL}' is accepted"
            return Loss(refusal=f"no member has the name or ID '{word}'. The members are {known}")
        lost += matches or members
    for member in lost:
        if member.sign_of_life:
            return Loss(
                refusal=f"{member.name} is running: {member.sign_of_life}. To give up its data, stop it first"
            )
        if _may_be_running(member):
            doubt = f"{member.name} may be running: {member.probed.seen}"
            fix = "To give up its data, first stop that process, or the proxy in front of it"
            return Loss(refusal=f"{doubt}. {fix}")
    loss = _check_quorum(frozenset(member.id for member in lost), members)
    unasked = ", ".join(member.name for member in lost if member.probed.has_lookup_failed)
    if unasked and not loss.refusal:
        return loss._replace(
            caveat=f"--lost takes your word for {unasked}, because the host name does not resolve here. "
            "That also happens to a running member while DNS fails, so check on its machine"
        )
    return loss


def _may_be_running(member: Observed) -> bool:
    if not member.has_joined:  # its URL may be a mistake, and lead to another program or to no known host
        return member.probed.presence >= Presence.UNRESPONSIVE
    return not member.probed.presence.counts_as_lost


def without_destructive_advice(quoted: str) -> str:
    """Cuts a quoted log line off before it recommends a destructive command, which may no longer apply.

    A member logs its remedies in the field `fix`, which is not quoted, but a log file may hold any text.
    """
    found = _DESTRUCTIVE_TEXT.search(quoted)
    if found is None:
        return quoted
    before = quoted[: found.start()]
    return f"{before.rpartition('. ')[0] or before} ..."


def _check_quorum(lost_ids: frozenset[int], members: Sequence[Observed]) -> Loss:
    voters = [member for member in members if member.is_voter]
    quorum = len(voters) // 2 + 1
    survivors = [member for member in voters if member.id not in lost_ids]
    if len(survivors) < quorum:
        if any(member.is_serving for member in survivors):
            return Loss(refusal="the cluster still has a leader, so a majority of the members is running")
        return Loss(Permission.RECOVER, lost_ids)
    out = [member for member in survivors if member.is_serving is False]
    if len(survivors) - len(out) < quorum:
        names = ", ".join(member.name for member in out)
        fix = "They are running, so read their logs"
        if down := ", ".join(member.name for member in out if not member.sign_of_life):
            fix = f"First bring back {down}, or add those of them whose data is gone to --lost"
        return Loss(
            refusal=f"quorum needs {quorum} of the other voters, and these do not serve: {names}. {fix}"
        )
    return Loss(Permission.REPLACE, lost_ids)


def _required_for(words: Sequence[str]) -> Permission:
    if "--" in words:  # a member's name follows
        words = words[: words.index("--")]
    pairs = set(pairwise(["&&", *words]))  # a program follows "&&"
    if ("snapshot", "restore") in pairs or {"--force-new-cluster", "--cluster-reset"} & set(words):
        return Permission.RECOVER
    if pairs & {("member", "remove"), ("&&", "rm"), ("&&", "mv")}:
        return Permission.REPLACE
    return Permission.NONE
