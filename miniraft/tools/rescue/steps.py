"""One step of the advice, and helpers that build its shell commands."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.member.membership.member_list import MemberInfo
    from miniraft.tools.rescue.building import Outcome


class Step(NamedTuple):
    """One step of the advice: a sentence, and the shell commands that carry it out."""

    sentence: str
    commands: tuple[str, ...] = ()
    action: str = ""  # for programs: health, doctor, add, declare, refused, check, restore or disarm
    member: str = ""  # the name of the member that the step is about


def program_for(outcome: Outcome, name: str) -> str:
    """Returns `name`, such as etcdctl, or miniraft's `name-py` if any of the files are miniraft's."""
    return name if all(member.is_etcds for member in outcome.findings) else f"{name}-py"


def to_be_set(variable: str, meaning: str) -> str:
    """Returns a shell placeholder for an unknown value. The command fails until the user sets `variable`."""
    return f'"${{{variable}:?set it to {meaning}}}"'


def etcdctl(outcome: Outcome, asked: Iterable[MemberInfo], *words: str, program: str = "") -> str:
    """Returns a command line for etcdctl, or `program`, with the `asked` members as its endpoints.

    It sets ETCDCTL_ENDPOINTS, because etcdctl would refuse --endpoints if that variable is exported.
    """
    urls = ",".join(url for member in asked for url in member.client_urls[:1])
    endpoints = shlex.quote(urls) if urls else to_be_set("ENDPOINTS", "the client URLs of the members")
    program = program or program_for(outcome, "etcdctl")
    return f"ETCDCTL_ENDPOINTS={endpoints} {program} {shlex.join(words)}".strip()
