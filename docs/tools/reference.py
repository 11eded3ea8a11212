"""Generates the reference pages from the code, so that they are always correct.

    python -m docs.tools.reference    writes the list of commands, the flags of a member and the glossary

Those are kept in the repository, and a test compares them with the code. Only the site has the other pages,
which repeat `--help` and the tables in the source.
Raises Undescribed for a flag, command, metric or variable without a description.
"""

from __future__ import annotations

import functools
import inspect
import re
import shutil
import textwrap
import urllib.request
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, cast

import click

from etcdctl_py.cli import ROOT as ETCDCTL
from miniraft.cli import options
from miniraft.cli.command import Group
from miniraft.cli.invocation import TOOLS
from miniraft.cli.overview import COMMANDS, GROUPS
from miniraft.learn.cluster.command import extended
from miniraft.learn.lab.extension import Kubernetes
from miniraft.server.config.settings import FLAGS, SECTIONS
from miniraft.server.config.usage import shown_default
from miniraft.server.config.values import FEATURE_GATES, IGNORED_GATES
from miniraft.testing import Etcd
from miniraft.tools.doctor.logs.table import MESSAGES
from miniraft.tools.migrate.etcdutl.commands import ROOT as ETCDUTL

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from miniraft.cli.command import Command
    from miniraft.cli.flags import Flag

COMMAND_PAGES = Path(__file__).parents[1] / "reference" / "commands"
GLOSSARY_PAGE = Path(__file__).parents[1] / "reference" / "glossary.md"
_DEFINITIONS = Path(__file__).parents[2] / "miniraft" / "view" / "page" / "definitions.js"
_GENERATED_NOTE = "<!-- Generated from the code by: python -m docs.tools.reference -->"
_USED_IN = {
    "cluster": "learning/first-cluster.md",
    "playground": "learning/playground.md",
    "drill": "learning/drills.md",
    "doctor": "operating/doctor.md",
    "view": "operating/view.md",
    "ls": "programming/client.md#large-ranges-ttls-and-history",
    "du": "operating/du.md",
    "history": "operating/undo.md",
    "revert": "operating/undo.md",
    "backup": "operating/backups.md",
    "open": "operating/open.md",
    "rescue": "operating/does-not-start.md",
    "certs": "operating/certificates.md",
    "top": "operating/monitoring.md#load-by-client-and-prefix",
    "gateway": "reference/networking.md#gateway",
    "embed": "programming/embed.md",
}
_EXPLAINED_IN = {
    "auto-defragment": "reference/limits.md#automatic-defragmentation",
    "force-new-cluster": "operating/recovery.md#recover-from-quorum-loss",
    "quota-backend-bytes": "reference/limits.md",
    "self-heal": "reference/membership.md#self-healing",
    "statefulset": "reference/membership.md#in-a-statefulset",
}
# All environment variables that the code reads, except those that set flags.
VARIABLES = {
    "NO_COLOR": "If set, turns off colours in the log and in the live view of `miniraft cluster`.",
    "TERM": "`dumb` turns off colours in the log.",
    "MALLOC_ARENA_MAX": "The number of malloc arenas of glibc. If unset, a member uses one, to save memory.",
    "XDG_CACHE_HOME": "Where `miniraft playground` keeps what it has built, instead of `~/.cache`.",
    "TMPDIR": "Where `miniraft open` keeps its copy of the data, unless `--scratch-dir` is given.",
    "AWS_REGION": "The S3 region for `miniraft backup`, if no other setting of boto3 names one.",
    "MINIRAFT_KUBERNETES": "The folder of kube-apiserver, kubectl and the others, if not on the PATH.",
    "MINIRAFT_POD_REVISION": "The label `controller-revision-hash` of its pod: a member with `--statefulset` "
    "then keeps the majority when that pod is deleted.",
    "MINIRAFT_ROOT_PASSWORD_FILE": "A file with root's password. A member sets it and turns authentication "
    "on before it serves clients, and sets it again when the file changes.",
    "MINIRAFT_COMPOSE_DIR": "Set by `docker-compose.yml`: a shared directory that says if n4 and n5 exist.",
    "MINIRAFT_LINK_FILE": "A file in which `miniraft view` keeps the link to its web UI, so that the secret "
    "stays the same after a restart. With `--no-web`, it shows the link from that file.",
    "MINIRAFT_LINK_ADDRESS": "The host and port of the link in that file, if the port is forwarded.",
    "MINIRAFT_LINK_COMMAND": "The command that prints that file. The web UI shows it to a visitor who lacks "
    "the secret.",
    "MINIRAFT_FLAGS_OVERRIDE": "Set by `docker-compose.yml`: a flag of etcdctl-py replaces its `ETCDCTL_*`"
    " variable, instead of conflicting with it.",
    "MINIRAFT_DEFAULT_COMMAND": "Set by the image's default command: data goes to `data`, not `NAME.etcd`.",
    "MINIRAFT_HEALTH_SOCKET": "Set by the image: a Unix socket on which a member answers its health check.",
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
    yield "# Flags of a member\n"
    yield "`miniraft` without a command runs a member, with these flags."
    yield "Each can also be set by an environment variable, such as"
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
                more = f" [More](../../{_EXPLAINED_IN[flag.name]})." if flag.name in _EXPLAINED_IN else ""
                rows.append((code(f"--{flag.name}"), code(shown_default(flag)), meaning + other + more))
        yield from table(("Flag", "Default", "Meaning"), rows)
    yield "## Feature gates\n"
    yield "Set them with `--feature-gates=Name=true,Name=false`.\n"
    effects = {name: f"No effect: {reason}." for name, reason in IGNORED_GATES.items()}
    gates = ((code(name), "on" if on else "off", effects.get(name, "")) for name, on in FEATURE_GATES.items())
    yield from table(("Gate", "Default", "Note"), gates)


def _flag_rows(flags: Iterable[Flag]) -> Iterator[tuple[str, ...]]:
    for flag in flags:
        short = f"-{flag.shorthand}, " if flag.shorthand else ""
        meaning = described(f"--{flag.long}", flag.help)
        default = "" if flag.initial is None else flag.kind.show(flag.initial)
        yield code(f"{short}--{flag.long}"), code(default), meaning


def _client_command(command: Command, path: str, flags: Sequence[Flag]) -> Iterator[str]:
    """A command that reads its flags as etcdctl does. `path` is what stands before its name."""
    summary = described(path + command.name, command.summary)
    yield f"{summary[0].upper()}{summary[1:]}.\n"
    yield "```text\n" + "\n\n".join(filter(None, (path + command.usage, command.description))) + "\n```\n"
    if flags:
        yield from table(("Flag", "Default", "Meaning"), _flag_rows(flags))


def _commands(group: Group, path: str, above: tuple[Flag, ...]) -> Iterator[str]:
    """The commands of a group and of its subgroups."""
    for name in group.list_commands():
        command = group.get_command(name)
        if isinstance(command, Group):
            yield from _commands(command, f"{path}{name} ", (*above, *command.flags))
        elif command is not None and not (group is ETCDCTL and name in TOOLS):
            yield f"## {path}{name}\n"
            yield from _client_command(command, path, [*command.flags, *above])


def etcdctl() -> Iterator[str]:
    """`etcdctl-py`."""
    yield "# etcdctl-py\n"
    yield "Names, flags, output and exit codes are those of etcdctl, with [exceptions](../differences.md)."
    yield f"It also runs these [commands of miniraft](index.md): {', '.join(map(code, TOOLS))}.\n"
    yield "## Global options\n"
    yield "Each can also be set by an environment variable, such as `ETCDCTL_DIAL_TIMEOUT` for"
    yield "`--dial-timeout`. Setting both is an error.\n"
    yield from table(("Flag", "Default", "Meaning"), _flag_rows(options.GLOBAL_FLAGS))
    yield from _commands(ETCDCTL, "", ())


def etcdutl() -> Iterator[str]:
    """`etcdutl-py`."""
    yield "# etcdutl-py\n"
    yield "These commands work on files and need no server.\n"
    yield from _commands(ETCDUTL, "", ETCDUTL.flags)


def _click_command(path: str, command: click.Command) -> Iterator[str]:
    """A command and its subcommands. click's own line of usage differs between its releases."""
    if not (command.help or "").strip():
        raise Undescribed(f"{path} is not described: give its function a docstring")
    below: dict[str, click.Command] = getattr(command, "commands", {})
    usage, rows = [path, "[OPTIONS]"], []
    for parameter in command.params:
        if not isinstance(parameter, click.Option):
            name = parameter.metavar or f"{parameter.human_readable_name}{'...' * (parameter.nargs < 0)}"
            usage.append(name if parameter.required or name.startswith("[") else f"[{name}]")
        elif not parameter.hidden:
            names = ", ".join([*parameter.opts, *parameter.secondary_opts])
            default = parameter.default if parameter.show_default is True else ""
            flag = code(f"{names} {parameter.metavar or ''}".strip())
            rows.append((flag, code(str(default)), described(f"{path} {names}", parameter.help)))
    text = inspect.cleandoc(command.help or "").replace("\b\n", "")
    yield f"```text\n{' '.join(usage)}{' [COMMAND]' * bool(below)}\n\n{text}\n```\n"
    if rows:
        yield from table(("Flag", "Default", "Meaning"), rows)
    for name in sorted(below):
        yield f"## {path} {name}\n"
        yield from _click_command(f"{path} {name}", below[name])


def tool(name: str) -> Iterator[str]:
    """One command of `miniraft`."""
    yield f"# miniraft {name}\n"
    yield f"How to use it: [the manual](../../{_USED_IN[name]}).\n"
    if name in TOOLS:
        command = cast("Command", ETCDCTL.get_command(name))
        yield from _client_command(command, "miniraft ", command.flags)
        yield "It also takes [etcdctl's options](etcdctl-py.md#global-options), such as `--endpoints`.\n"
    elif name == "cluster":
        yield from _click_command("miniraft cluster", extended([Kubernetes()]))
    else:
        yield from _click_command(f"miniraft {name}", import_module(COMMANDS[name].module).command)


def _command_tables(page_of: Callable[[str], str]) -> Iterator[str]:
    for title, group in GROUPS.items():
        yield f"## {title}\n"
        rows = ((f"[`miniraft {tool.name}`]({page_of(tool.name)})", tool.summary) for tool in group)
        yield from table(("Command", "What it does"), rows)


def overview() -> Iterator[str]:
    """The list of all commands in the repository, which links to the manual."""
    yield "# Commands and flags\n"
    yield "Each command lists its flags with `--help`, and its link shows how to use it."
    yield "`etcdctl-py --help` lists the client's commands, and `etcdutl-py --help` those for files."
    yield "See also [the flags of a member](flags.md).\n"
    yield from _command_tables(lambda name: f"../../{_USED_IN[name]}")


def site_overview() -> Iterator[str]:
    """The same list on the site, which has a page for each command."""
    yield "# Commands and flags\n"
    yield "These pages have what `--help` prints. See also [the flags of a member](flags.md), the client"
    yield "[etcdctl-py](etcdctl-py.md), and [etcdutl-py](etcdutl-py.md) for files.\n"
    yield from _command_tables(lambda name: f"{name}.md")


def metrics() -> Iterator[str]:
    """The metrics of a member, with their own help texts."""
    yield "# Metrics\n"
    yield "Served at `/metrics` on the client URLs and on `--listen-metrics-urls`, with etcd's names."
    yield " `grpc_server_handling_seconds` requires `--metrics=extensive`.\n"
    with Etcd("--metrics=extensive") as etcd:
        address = f"http://{etcd.host}:{etcd.port}/metrics"
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with without_proxy.open(address, timeout=60) as answer:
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
        if name.startswith("ETCD_"):
            continue  # it sets a flag
        raise Undescribed(f"the variable {name} is not described: add it to {Path(__file__).name}")
    yield "# Environment variables\n"
    yield "## Members\n"
    yield "Every [flag](commands/flags.md) has a variable: `ETCD_` and its name in capitals."
    yield "Set only one of them.\n"
    yield "## etcdctl-py\n"
    rows = (
        (code(options.variable(flag.long)), described(flag.long, flag.help)) for flag in options.GLOBAL_FLAGS
    )
    yield from table(("Variable", "Meaning"), rows)
    yield "## All programs\n"
    yield from table(("Variable", "Meaning"), ((code(name), text) for name, text in VARIABLES.items()))


def log_messages() -> Iterator[str]:
    """The lines that `doctor --from-log` knows."""
    yield "# Log messages\n"
    yield "`miniraft doctor --from-log` [diagnoses them](../operating/does-not-start.md#2-diagnose-the-logs)."
    yield "miniraft's own are recognised by [their field `cause`](../operating/monitoring.md#logging),"
    yield "and those of etcd by their text.\n"
    rows = (
        (
            code([*message.phrases, *message.generic, *message.frames, f"cause={message.ids[0]}"][0]),
            message.cause,
        )
        for message in MESSAGES.values()
    )
    yield from table(("The log has, for example", "Likely cause"), rows)


def glossary() -> str:
    """Returns the text of GLOSSARY_PAGE, from the definitions that the web UI shows."""
    definitions = re.findall(
        r'name: "(.*?)",.*?text:\s+"(.*?)",$', _DEFINITIONS.read_text(), re.DOTALL | re.MULTILINE
    )
    sections = (f"## {name}\n\n{textwrap.fill(text, 120)}" for name, text in definitions)
    introduction = "Raft and etcd terms. The web UI shows the same definitions on hover."
    return "\n\n".join(["# Glossary", introduction, *sections, _GENERATED_NOTE]) + "\n"


# Only the site has these.
SITE_COMMAND_PAGES: dict[str, Callable[[], Iterator[str]]] = {
    "reference/commands/index.md": site_overview,
    "reference/commands/etcdctl-py.md": etcdctl,
    "reference/commands/etcdutl-py.md": etcdutl,
    **{f"reference/commands/{name}.md": functools.partial(tool, name) for name in COMMANDS},
}
PAGES = SITE_COMMAND_PAGES | {
    "reference/log-messages.md": log_messages,
    "reference/metrics.md": metrics,
    "reference/environment.md": environment,
}


def command_pages() -> dict[str, str]:
    """Returns the files of COMMAND_PAGES by name. They are kept in the repository."""
    pages = {"index": overview(), "flags": server_flags()}
    return {f"{name}.md": "\n".join([*lines, _GENERATED_NOTE, ""]) for name, lines in pages.items()}


if __name__ == "__main__":
    shutil.rmtree(COMMAND_PAGES, ignore_errors=True)
    COMMAND_PAGES.mkdir()
    for file, page in command_pages().items():
        (COMMAND_PAGES / file).write_text(page)
    GLOSSARY_PAGE.write_text(glossary())
