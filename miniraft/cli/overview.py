"""The commands of the program `miniraft`: where each one is, and the screen that lists them."""

from __future__ import annotations

from typing import NamedTuple

from miniraft.common.spelling import most_similar

CLIENT = "miniraft.cli.invocation"  # its commands need only a connection, so they also run on Windows


class Command(NamedTuple):
    """A sub-command of `miniraft`. The function `main` in `module` runs it, given the remaining words."""

    name: str
    module: str
    summary: str


GROUPS = {
    "Learn": (
        Command("cluster", "miniraft.learn.cluster.command", "start a local cluster, watch it, and break it"),
        Command(
            "playground", "miniraft.learn.playground.command", "serve a cluster that runs in a browser tab"
        ),
        Command("drill", "miniraft.learn.lab.drills.command", "practise for the CKA exam"),
    ),
    "Look into any etcd, and repair it": (
        Command("doctor", CLIENT, "say what is wrong, such as why writes fail, and how to fix it"),
        Command("view", "miniraft.view.command", "watch the members live, and browse the keys"),
        Command("ls", CLIENT, "list the keys and folders below a prefix"),
        Command("du", CLIENT, "show what fills the database"),
        Command("history", CLIENT, "list what happened to keys, deletions too"),
        Command("revert", CLIENT, "bring keys back as they were"),
        Command("backup", CLIENT, "save a verified snapshot, and delete old ones"),
        Command("open", "miniraft.tools.open.command", "serve a backup or a data directory, read-only"),
        Command(
            "rescue", "miniraft.tools.rescue.command", "say why a member does not start, and save its data"
        ),
    ),
    "Run a member": (
        Command("certs", "miniraft.certs.__main__", "create and renew certificates"),
        Command("top", CLIENT, "show which clients keep the members busy"),
        Command("gateway", "miniraft.server.gateway", "give all members one address"),
        Command("embed", "miniraft.embed.command", "tools for an etcd inside a Python program"),
    ),
}
COMMANDS = {command.name: command for group in GROUPS.values() for command in group}

# What a word after `miniraft` may have been meant to be
_ELSEWHERE = {
    "miniraft cluster": "status env kill stop pause resume restart partition heal logs restore",
    "etcdctl-py": "put get del watch txn lease lock member endpoint snapshot alarm defrag compaction user",
}
_OTHER_WORDS = {
    "help": "miniraft --help",
    "version": "miniraft --version",
    "undo": "miniraft revert",
    "certificates": "miniraft certs",
    **dict.fromkeys(("flags", "server", "serve"), "miniraft help flags"),
    **dict.fromkeys(("start", "run", "up"), "miniraft cluster"),
}


def overview() -> str:
    """Returns what `miniraft --help` prints. It fits 24 lines of 80 columns."""
    lines = ["Usage: miniraft COMMAND [--help]    To read and write keys: etcdctl-py"]
    for title, group in GROUPS.items():
        lines += [f"{title}:", *(f"  {command.name:<12}{command.summary}" for command in group)]
    lines += [
        f"  {'[FLAGS]':<12}start a member; without flags, on localhost:2379 in default.etcd",
        f"  {'help flags':<12}list a member's flags, which are etcd's",
        "The manual is in miniraft's git repository, and begins at docs/index.md.",
    ]
    return "\n".join(lines) + "\n"


def near_miss(word: str) -> str:
    """Returns the advice for a word that is no command."""
    meant = {name: f"{start} {name}" for start, names in _ELSEWHERE.items() for name in names.split()}
    meant |= _OTHER_WORDS | {name: f"miniraft {name}" for name in COMMANDS}
    close = most_similar(word.lower(), meant)
    return f"did you mean '{meant[close]}'?" if close else "miniraft --help lists the commands"
