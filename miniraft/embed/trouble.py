"""Says why an embedded member cannot serve, and what to do, from what the others answer. No I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.common.advice import OperatorTask, Words
from miniraft.common.deployment import FORCE_FILE, Deployment
from miniraft.common.procedures import words_in
from miniraft.raft.quorum import majority

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

_TASKS = words_in(Deployment.EMBEDDED).tasks
_MAY_BE_CUT_OFF = "If the others are running, a network partition may have cut this instance off."
_LOST_MAJORITY = f"If a majority is permanently lost, {_TASKS[OperatorTask.RECOVER_MAJORITY]}"


def listening_argument(listen: str) -> str:
    """Returns the name of the argument that sets the listening address, for a message.

    That is `listen=` if its value `listen` is given, and else `members=`.
    """
    return "listen=" if listen else "members= (behind NAT, in listen=)"


def words_for(listen: str) -> Words:
    """Returns the wording for advice that names the arguments of `EmbeddedEtcd` in place of server flags.

    `listen` is the value of that argument, or "".
    """
    settings = {
        "--listen-peer-urls": listening_argument(listen),
        "--listen-client-urls": listening_argument(listen),
        "--data-dir": "folder=",
        "--initial-cluster": "members=",
        "--auto-defragment": "automatic defragmentation, like these,",
        "--force-new-cluster": f"the file {FORCE_FILE}",
    }
    return Words(settings, _TASKS)


class History(NamedTuple):
    """Identifies a cluster's data. It is equal for members that belong together."""

    cluster_id: int
    lineage: int = 0  # changed by a restore, and when a member goes on alone


class Own(NamedTuple):
    """What a member knows of itself."""

    name: str
    history: History | None = None  # None: it has no data
    voters: tuple[str, ...] = ()  # none until it runs


class Answer(NamedTuple):
    """What was found at the address of another member."""

    name: str
    address: str
    failure: str = ""  # why it has not answered
    has_other_secret: bool = False
    is_empty: bool = False
    history: History | None = None  # None: it has no data, or still loads it
    has_leader: bool = False
    members: tuple[str, ...] = ()  # of its cluster


def refusal(own: Own, answers: Sequence[Answer]) -> str:
    """Returns why a member must not start, or "".

    A secret is taken to be right if the directory has data, which records it, or if any member accepts it.
    """
    if not own.history:
        return _other_secret(answers)
    if any(answer.history == own.history for answer in answers):
        return ""
    return _other_cluster(own, [answer for answer in answers if answer.has_leader])


def trouble(own: Own, answers: Sequence[Answer]) -> str:
    """Returns a sentence for the user on why this member does not serve, or has no leader."""
    if text := refusal(own, answers):
        return text
    if not own.history:
        return _without_data(own, answers)
    if not own.voters:
        return _other_cluster(own, answers) or f"{own.name} loads its data"
    if own.voters == (own.name,) and answers:
        return _other_cluster(own, answers) or (
            f"{own.name} is the only member so far, and waits for another to join{_missing(own, answers)}. "
            "Start what is missing, or take it out of members"
        )
    voters = [answer for answer in answers if answer.name in own.voters]
    present = sum(answer.history == own.history for answer in voters) + (own.name in own.voters)
    if present < majority(len(own.voters)):
        return (
            f"there is no majority, only {present} of the {len(own.voters)} members that have joined"
            f"{_missing(own, voters)}. Start what is missing. {_MAY_BE_CUT_OFF} {_LOST_MAJORITY}"
        )
    return f"{own.name} waits for a leader, or catches up{_missing(own, voters)}"


def _without_data(own: Own, answers: Sequence[Answer]) -> str:
    clusters = [answer for answer in answers if answer.history]
    if not clusters:
        if missing := _missing(own, answers):
            return f"the first start of a cluster needs all its members{missing}. Start what is missing"
        return "the members are bootstrapping their cluster"
    leading = next((answer for answer in clusters if answer.has_leader), None)
    if leading is None:
        return (
            f"{own.name} has no data, and the others have no leader{_missing(own, answers)}. "
            f"Start what is missing. {_MAY_BE_CUT_OFF} {_LOST_MAJORITY}"
        )
    if own.name in leading.members:
        return f"{own.name} is joining its cluster"
    return (
        f"{own.name} is not a member of the cluster of {', '.join(leading.members)}. It is added once more "
        f"than half of these run with the same members, which must include {own.name}"
    )


def _other_secret(answers: Sequence[Answer]) -> str:
    others = [answer for answer in answers if answer.has_other_secret]
    if not others or any(not answer.failure for answer in answers):
        return ""
    return f"the secret differs from that of {_named(others)}: give all instances the same secret"


def _other_cluster(own: Own, answers: Sequence[Answer]) -> str:
    others = [answer for answer in answers if answer.history not in (None, own.history)]
    if not others:
        return ""
    return (
        f"the directory of {own.name} has the data of another cluster than that of {_named(others)}: correct "
        "the directory or members. To join them and give up this data, move the directory away"
    )


def _named(answers: Iterable[Answer]) -> str:
    return " and ".join(f"{answer.name} ({answer.address})" for answer in answers)


def _missing(own: Own, answers: Iterable[Answer]) -> str:
    reasons = [
        f"{answer.name} ({answer.address}) {why}" for answer in answers if (why := _why_missing(own, answer))
    ]
    return f": {'; '.join(reasons)}" if reasons else ""


def _why_missing(own: Own, answer: Answer) -> str:
    if answer.has_other_secret:
        return "has another secret"
    if answer.failure or not own.history:
        return answer.failure
    if answer.is_empty:
        return "has no data"
    if not answer.history:
        return "is starting"
    return "" if answer.history == own.history else "has the data of another cluster"
