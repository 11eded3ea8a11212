"""Generates the reference pages from the code, so that they are always correct.

Raises Undescribed for a flag, command, metric or variable without a description.
"""

from __future__ import annotations

import re
import urllib.request
from pathlib import Path
from typing import TYPE_CHECKING

import click

from etcdctl_py import options
from etcdctl_py.cli import ROOT as ETCDCTL
from etcdctl_py.command import Group
from miniraft.certs.__main__ import command as certs_command
from miniraft.cluster.command import extended
from miniraft.embed.command import command as embed_command
from miniraft.lab.drills.command import command as drill_command
from miniraft.lab.extension import Kubernetes
from miniraft.migrate.etcdutl.commands import ROOT as ETCDUTL
from miniraft.open.command import command as open_command
from miniraft.playground.command import command as playground_command
from miniraft.rescue.command import command as rescue_command
from miniraft.server.config.settings import FLAGS, SECTIONS
from miniraft.server.config.usage import shown_default
from miniraft.server.config.values import FEATURE_GATES
from miniraft.server.gateway import command as gateway_command
from miniraft.testing import Etcd
from miniraft.view.command import command as view_command

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from etcdctl_py.flags import Flag

# All environment variables that the code reads, except those that set flags.
VARIABLES = {
    "NO_COLOR": "If set, turns off colours in the log and in the live view of `miniraft cluster`.",
    "TERM": "`dumb` turns off colours in the log.",
    "XDG_CACHE_HOME": "Where `miniraft playground` keeps what it has built, instead of `~/.cache`.",
    "TMPDIR": "Where `miniraft open` keeps its copy of the data, unless `--scratch-dir` is given.",
    "MINIRAFT_KUBERNETES": "The folder of kube-apiserver, kubectl and the others, if not on the PATH.",
    "MINIRAFT_POD_REVISION": "The label `controller-revision-hash` of its pod: a member with `--statefulset` "
    "then keeps the majority through a rollout.",
    "KUBERNETES_SERVICE_HOST": "Set in every pod: the API server that a member with `--statefulset` asks.",
    "KUBERNETES_SERVICE_PORT": "The port of that API server; 443 if it is not set.",
    "NOTIFY_SOCKET": "Set by systemd for `Type=notify`: the member reports there when it is ready.",
    "HTTPS_PROXY": "An HTTP proxy for members that a client cannot reach directly. `grpc_proxy` and"
    " `https_proxy` take precedence; `http_proxy` is the last choice.",
    "NO_PROXY": "Domains, addresses and networks that never go through that proxy. `no_grpc_proxy` and"
    " `no_proxy` take precedence.",
    "SSLKEYLOGFILE": "A file to which clients append their TLS secrets, for a packet analyser.",
    "PYTHONSAFEPATH": "Set for the simulator's workers, so that they import no file of the user's.",
}
_ASKED = re.compile(r'environ(?:\.get\(|\[)"([A-Z_]+)"|"([A-Z_]+)" (?:not )?in os\.environ')
_SOURCES = ("miniraft", "etcdctl_py")


class Undescribed(Exception):
    """Something has no description."""


def described(name: str, text: str | None) -> str:
    """Escapes a description for a table cell. Raises Undescribed if it is empty."""
    if not (text or "").strip():
        raise Undescribed(f"{name} is not described: add a description where it is defined")
    return " ".join(str(text).split()).replace("|", "\\|").replace("<", "&lt;").replace("${", "$\\{")


def table(head: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> Iterator[str]:
    """Yields the lines of a Markdown table and an empty line."""
    yield f"| {' | '.join(head)} |"
    yield f"|{' --- |' * len(head)}"
    yield from (f"| {' | '.join(row)} |" for row in rows)
    yield ""


def code(text: str) -> str:
    """Formats text as code for a table cell."""
    return f"`{text}`".replace("|", "\\|") if text else ""


def server_flags() -> Iterator[str]:
    """The flags of `miniraft`."""
    yield "# Flags of miniraft\n"
    yield "These are etcd's flags. Each can also be set by an environment variable, such as"
    yield "`ETCD_DATA_DIR` for `--data-dir`, and by a key in the YAML file of `--config-file`.\n"
    for section in SECTIONS:
        yield f"## {section}\n"
        rows = []
        for flag in FLAGS.values():
            if flag.section == section:
                note = f" *No effect: {flag.ignored}.*" if flag.ignored else ""
                meaning = described(f"--{flag.name}", flag.meaning) + note
                key = ".".join(flag.yaml_path)
                other = f" In the configuration file: `{key}`." if key not in ("", flag.name) else ""
                rows.append((code(f"--{flag.name}"), code(shown_default(flag)), meaning + other))
        yield from table(("Flag", "Default", "Meaning"), rows)
    yield "## Feature gates\n"
    yield "Set them with `--feature-gates=Name=true,Name=false`.\n"
    yield from table(
        ("Gate", "Default"), ((code(name), "on" if on else "off") for name, on in FEATURE_GATES.items())
    )


def _flag_rows(flags: Iterable[Flag]) -> Iterator[tuple[str, ...]]:
    for flag in flags:
        short = f"-{flag.shorthand}, " if flag.shorthand else ""
        meaning = described(f"--{flag.long}", flag.help)
        yield code(f"{short}--{flag.long}"), code(flag.kind.show(flag.initial)), meaning


def _commands(group: Group, path: str, above: tuple[Flag, ...]) -> Iterator[str]:
    """The commands of a group and of its subgroups."""
    for name in group.list_commands():
        command = group.get_command(name)
        if isinstance(command, Group):
            yield from _commands(command, f"{path}{name} ", (*above, *command.flags))
        elif command is not None:
            yield f"## {path}{name}\n"
            yield f"```text\n{path}{command.usage}\n```\n"
            summary = described(path + name, command.summary)
            yield f"{summary[0].upper()}{summary[1:]}.\n"
            if command.description:
                yield f"```text\n{command.description.strip()}\n```\n"
            if flags := [*command.flags, *above]:
                yield from table(("Flag", "Default", "Meaning"), _flag_rows(flags))


def etcdctl() -> Iterator[str]:
    """`etcdctl-py`."""
    yield "# Commands of etcdctl-py\n"
    yield "The commands have the same names, flags, output and exit codes as etcdctl's.\n"
    yield from _commands(ETCDCTL, "", ())
    yield "## Global options\n"
    yield "Each can also be set by an environment variable, such as `ETCDCTL_DIAL_TIMEOUT` for"
    yield "`--dial-timeout`. Setting both is an error.\n"
    yield from table(("Flag", "Default", "Meaning"), _flag_rows(options.GLOBAL_FLAGS))


def etcdutl() -> Iterator[str]:
    """`etcdutl-py`."""
    yield "# Commands of etcdutl-py\n"
    yield "These commands work on files and need no server.\n"
    yield from _commands(ETCDUTL, "", ETCDUTL.flags)


def _click_command(path: str, command: click.Command, heading: str) -> Iterator[str]:
    """A command and its subcommands."""
    context = click.Context(command, info_name=path)
    yield f"{heading} {path}\n"
    yield f"```text\n{' '.join([path, *command.collect_usage_pieces(context)])}\n```\n"
    if not (command.help or "").strip():
        raise Undescribed(f"{path} is not described: give its function a docstring")
    yield f"{command.help}\n"
    rows = []
    for parameter in command.params:
        if isinstance(parameter, click.Option) and not parameter.hidden:
            names = ", ".join([*parameter.opts, *parameter.secondary_opts])
            rows.append((code(names), described(f"{path} {names}", parameter.help)))
    if rows:
        yield from table(("Flag", "Meaning"), rows)
    for name, below in getattr(command, "commands", {}).items():
        yield from _click_command(f"{path} {name}", below, "##")


def cluster() -> Iterator[str]:
    """`miniraft cluster`, `miniraft gateway` and `miniraft certs`."""
    yield "# Local clusters, gateway, certificates\n"
    yield from _click_command("miniraft cluster", extended([Kubernetes()]), "##")
    yield from _click_command("miniraft view", view_command, "##")
    yield from _click_command("miniraft open", open_command, "##")
    yield from _click_command("miniraft rescue", rescue_command, "##")
    yield from _click_command("miniraft embed", embed_command, "##")
    yield from _click_command("miniraft playground", playground_command, "##")
    yield from _click_command("miniraft drill", drill_command, "##")
    yield from _click_command("miniraft gateway", gateway_command, "##")
    yield from _click_command("miniraft certs", certs_command, "##")


def metrics() -> Iterator[str]:
    """The metrics of a member, with their own help texts."""
    yield "# Metrics\n"
    yield "Served at `/metrics` on the client URLs and on `--listen-metrics-urls`, with etcd's names."
    yield " `grpc_server_handling_seconds` requires `--metrics=extensive`.\n"
    with Etcd("--metrics=extensive") as etcd:
        address = f"http://{etcd.host}:{etcd.port}/metrics"
        with urllib.request.urlopen(address, timeout=60) as answer:
            text = answer.read().decode()
    kinds = dict(re.findall(r"^# TYPE (\S+) (\S+)$", text, re.MULTILINE))
    helps = dict(re.findall(r"^# HELP (\S+) ?(.*)$", text, re.MULTILINE))
    rows = ((code(name), kind, described(name, helps.get(name))) for name, kind in sorted(kinds.items()))
    yield from table(("Metric", "Kind", "Meaning"), rows)


def environment() -> Iterator[str]:
    """All environment variables that the programs read."""
    root = Path(__file__).parents[2]
    texts = [path.read_text() for source in _SOURCES for path in (root / source).rglob("*.py")]
    asked = {found[1] or found[2] for text in texts for found in _ASKED.finditer(text)}
    for name in asked - VARIABLES.keys():
        raise Undescribed(f"the variable {name} is not described: add it to {Path(__file__).name}")
    yield "# Environment variables\n"
    yield "## Members\n"
    yield "Every [flag](flags.md) has a variable: `ETCD_` and its name in capitals. Set only one of them.\n"
    yield "## etcdctl-py\n"
    rows = (
        (code(options.variable(flag.long)), described(flag.long, flag.help)) for flag in options.GLOBAL_FLAGS
    )
    yield from table(("Variable", "Meaning"), rows)
    yield "## All programs\n"
    yield from table(("Variable", "Meaning"), ((code(name), text) for name, text in VARIABLES.items()))


PAGES = {
    "reference/flags.md": server_flags,
    "reference/etcdctl-py.md": etcdctl,
    "reference/etcdutl-py.md": etcdutl,
    "reference/cluster.md": cluster,
    "reference/metrics.md": metrics,
    "reference/environment.md": environment,
}
