"""The prompt's commands other than etcdctl: it runs `miniraft cluster`, and explains why not the rest."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.local.state import CHANGES, COMMANDS, ClusterError, ProcessState
from miniraft.view.terminal.render import status_text
from miniraft.view.web.session import carry_out

if TYPE_CHECKING:
    from miniraft.learn.playground.cluster import TabCluster

_ELECTION_US, _POLL_US = 20_000_000, 50_000
_ARGUMENTS = dict.fromkeys((*COMMANDS, *CHANGES), " MEMBER") | {
    "add": " [MEMBER]",
    "start": " [MEMBER]",
    "partition": " GROUP...",
    "heal": "",
    "status": "",
}
_USAGE = (
    f"In this tab, miniraft cluster has: {', '.join(name + rest for name, rest in _ARGUMENTS.items())}. "
    "MEMBER is a name, leader or all; a GROUP is names with commas between them."
)
_NOT_NEEDED = "not needed here: the cluster runs, and etcdctl uses all members, or one with --endpoints=n1"
_ELSEWHERE = "a browser tab has no {}; use a cluster on your machine: make cluster"
_LACKS = {
    **dict.fromkeys(("etcdutl", "etcdutl-py", "rm", "mv", "cd", "ls", "cat"), "files"),
    **dict.fromkeys(("export", "unset", "source", "for"), "shell that keeps variables"),
    **{name: name for name in ("curl", "docker", "kubectl", "pip", "pipx", "uv", "pytest", "python")},
}
CLUSTER_COMMANDS = frozenset(
    _ARGUMENTS
)  # they work without `miniraft cluster`, as `put` does without etcdctl
PROGRAMS = frozenset({"miniraft", "make", "eval", *_LACKS})


async def run_other(cluster: TabCluster, program: str, words: list[str]) -> str:
    """Runs one of PROGRAMS, and returns its output. Raises ClusterError."""
    if program == "miniraft" and words[:1] in (["cluster"], ["view"]):
        return await _cluster_command(cluster, *words[1:])
    if (program, words) == ("make", ["cluster"]) or (program == "eval" and "cluster env" in " ".join(words)):
        return _NOT_NEEDED
    if program == "miniraft":
        raise ClusterError(f"{_ELSEWHERE.format('such command of miniraft')}\n{_USAGE}")
    raise ClusterError(_ELSEWHERE.format(_LACKS.get(program, program)))


async def _cluster_command(cluster: TabCluster, command: str = "--help", *arguments: str) -> str:
    if {"--help", "-h"} & {command, *arguments}:
        return _USAGE
    if command == "env":
        return _NOT_NEEDED
    if command in ("logs", "restore"):
        raise ClusterError(_ELSEWHERE.format("files"))
    counts = {
        "add": (0, 1),
        "start": (0, 1),
        "partition": (len(arguments) or 1,),
        "heal": (0,),
        "status": (0,),
    }
    has_flags = any(word.startswith("-") for word in arguments)
    if command not in _ARGUMENTS or len(arguments) not in counts.get(command, (1,)) or has_flags:
        raise ClusterError(_USAGE)
    if command == "status":
        return status_text(cluster.source.view())
    if command == "start":
        down = [name for name, state in cluster.states().items() if not state.is_alive]
        if arguments not in ((), ("all",)):
            chosen = cluster.source.view().member(arguments[0]).name
            down = [name for name in down if name == chosen]
        return (
            "\n".join([await cluster.source.execute("restart", name) for name in down]) or "nothing to start"
        )
    if command in COMMANDS and arguments == ("all",):
        return await _for_all(cluster, command)
    if command not in ("add", "partition") and arguments == ("leader",):
        arguments = (await _leader(cluster),)
    return await carry_out(cluster.source, command, " ".join(arguments))


async def _for_all(cluster: TabCluster, command: str) -> str:
    """Runs a command such as `stop` on every member that it would change, and returns the results.

    The leader is last, or it would transfer its leadership to a member that stops next.
    """
    leader = cluster.source.view().leader
    names = [name for name, state in cluster.states().items() if state.is_changed_by(command)]
    names.sort(key=lambda name: leader is not None and name == leader.name)
    lines = [await cluster.source.execute(command, name) for name in names]
    return "\n".join(lines) or f"nothing to {command}"


async def _leader(cluster: TabCluster) -> str:
    """Returns the leader's name, and first waits for an election in progress."""
    for _ in range(_ELECTION_US // _POLL_US):
        view = cluster.source.view()
        if view.leader:
            return view.leader.name
        if (
            sum(member.is_voter and member.state == ProcessState.RUNNING for member in view.members)
            < view.quorum
        ):
            break
        await cluster.sleep(_POLL_US)
    raise ClusterError("there is no leader; give the name of a member")
