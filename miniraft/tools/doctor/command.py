"""`doctor`: what is wrong with a cluster, and how to fix it."""

from __future__ import annotations

import shutil
import textwrap
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.cli.command import command
from miniraft.cli.command_lines import command_line, note_on_variables, shell_word
from miniraft.cli.failure import CommandError, SilentExit, bad_arguments
from miniraft.cli.flags import DURATION, LIST, Flag, switch
from miniraft.cli.keys.selection import counted, to_json, wants_json
from miniraft.cli.options import GLOBAL_FLAGS, Options
from miniraft.common.advice import Advice, Setting, Shell
from miniraft.common.deployment import Deployment, container_deployment
from miniraft.common.judgement import Judgement

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from miniraft.cli.console import Console
    from miniraft.cli.invocation import Invocation
    from miniraft.tools.doctor import Command, DoctorSettings, Report

_MAX_SAMPLE_SECONDS = 3600
_WIDTH = 100


@command(
    "doctor [options]",
    Flag("from-log", LIST, [], "read these log files instead of a cluster; - is standard input"),
    Flag("sample", DURATION, 3.0, "how long to watch disks, peers and progress, up to 1h"),
    Flag("metrics-urls", LIST, [], "where members serve /metrics, if not at their client URLs"),
    switch("hashes", "compare the members' data even beyond 100 MB, which reads all of it; =false: never"),
    Flag(
        "lost", LIST, [], "names or IDs of members whose data is permanently lost: print the recovery steps"
    ),
)
def doctor(call: Invocation) -> None:
    """Say what is wrong with the cluster, and print the commands that fix it.

    It examines all members, also those that --endpoints leaves out, and changes nothing. The exit code is 1
    if something needs action, and 3 if doctor cannot tell. A member that does not answer or catch up within
    --command-timeout is reported. Steps that remove a member or discard its data are printed only for the
    members in --lost.

    With --from-log it reads logs of etcd or miniraft, opens no connection, and judges the state at their end:
      doctor --from-log n1.log n2.log.gz
    """
    if "from-log" not in call.given:
        call.take_at_most(0, "To examine members, name them in --endpoints. For log files, add --from-log.")
    is_json = wants_json(call)
    report = _read_logs(call) if "from-log" in call.given else _examine(call, is_json=is_json)
    if is_json:
        fields = asdict(report) | {"unchecked": [item._asdict() for item in report.unchecked]}
        call.console.line(to_json({"needs_action": report.needs_action} | fields))
    else:
        for line in _lines(report, _notes_on_commands(call)):
            call.console.line(line)
    if report.is_healthy is not Judgement.YES:
        raise SilentExit(report.is_healthy.value)


def _notes_on_commands(call: Invocation) -> list[str]:
    """Returns what a user must know to run the printed commands."""
    if _exec_prefix(call.console.environment):
        return [
            "Run the commands outside this container. Any ETCDCTL_* variables that you set go after 'env'."
        ]
    return note_on_variables(call.console, call.options)


def _exec_prefix(environment: Mapping[str, str]) -> str:
    """Returns the words that run a command in this container from outside, or "" if none are known."""
    container = container_deployment(environment)
    namespace = environment.get("MINIRAFT_POD_NAMESPACE")  # the chart sets it
    if container is Deployment.STATEFULSET and namespace:
        return f"kubectl --namespace {namespace} exec -it {environment.get('POD_NAME', 'POD')} -- env "
    if container is Deployment.COMPOSE:
        return f"docker compose exec {environment.get('ETCD_NAME', 'view')} env "
    return ""


def _read_logs(call: Invocation) -> Report:
    if call.console.connect:
        raise bad_arguments("simulated members have no log files")
    from miniraft.tools.doctor.logs.files import examine_logs

    for flag in ("lost", "sample", "hashes", "metrics-urls"):
        if flag in call.given:
            raise bad_arguments(f"--{flag} needs a running cluster", "Leave out that flag, or --from-log.")
    names = list(dict.fromkeys([*call.flags["from-log"], *call.arguments]))
    if not names:
        raise bad_arguments("--from-log needs a file, or - for standard input")
    return examine_logs(names, call.console)


def _examine(call: Invocation, *, is_json: bool) -> Report:
    from miniraft.client import PermissionDeniedError
    from miniraft.tools.doctor import examine

    def write(fix: Command) -> str:
        line = line_of(call.console, call.options, fix, is_whole=is_json)
        return line if is_json else _exec_prefix(call.console.environment) + line

    call.take(0, "doctor takes no arguments", "To read a log, give --from-log FILE.")
    settings = _settings(call)
    notice = call.console.notice_when_slow("Examining the members")
    with call.cluster.requesting() as client, notice:
        try:
            return examine(client, call.cluster.urls, settings, write)
        except PermissionDeniedError as error:
            as_root = Setting("--user", "{}=root, or ")
            advice = Advice("This etcd shows its status only to root: give ", as_root, "root's certificate.")
            raise CommandError(error.message, notes=(advice,)) from None


def _settings(call: Invocation) -> DoctorSettings:
    from miniraft.client.transport.endpoints import address
    from miniraft.tools.doctor import DoctorSettings, Tls

    options = call.options
    if not 0 <= call.flags["sample"] <= _MAX_SAMPLE_SECONDS:
        raise bad_arguments("--sample must be from 0s to 1h")
    try:
        metrics_urls = [address(url, tls=False) for url in call.flags["metrics-urls"]]
    except ValueError as error:
        raise bad_arguments(f"--metrics-urls: {error}") from None
    cacert, cert, key = (
        options[name] and Path(options[name]).absolute() for name in ("cacert", "cert", "key")
    )
    return DoctorSettings(
        Tls(cacert, cert, key, not options["insecure-skip-tls-verify"], options.server_name),
        metrics_urls,
        sample_seconds=call.flags["sample"],
        timeout_seconds=min(options.start_timeout_seconds, _MAX_SAMPLE_SECONDS),
        hashes=call.given.get("hashes"),
        has_network=not call.cluster.in_this_thread,
        sleep=call.cluster.sleep,
        lost=",".join(call.flags["lost"]),
        container=container_deployment(call.console.environment),
    )


def line_of(console: Console, options: Options, fix: Command, *, is_whole: bool = False) -> str:
    """Formats a recommended command for the shell, with its endpoints and the user's TLS and login flags.

    With `is_whole`, it also has the options that this shell exports as variables.
    """
    if not fix.endpoints:
        return str(fix)
    values = {flag.long: options[flag.long] for flag in GLOBAL_FLAGS}
    values |= {"endpoints": list(fix.endpoints), "discovery-srv": "", "discovery-srv-name": ""}
    line = command_line(
        console, Options(values, options.given, options.from_variables), fix.words, is_whole=is_whole
    )
    # The variable may have been set for this command only; the next one would then go to the default port.
    if "endpoints" in options.only_variables and "ETCDCTL_ENDPOINTS=" not in line:
        return f"ETCDCTL_ENDPOINTS={shell_word(','.join(fix.endpoints))} {line}"
    return line


def _lines(report: Report, notes: list[str]) -> Iterator[str]:
    width = min(shutil.get_terminal_size((_WIDTH, 0)).columns, _WIDTH)
    wrap = partial(textwrap.wrap, width=width, break_long_words=False, break_on_hyphens=False)
    yield from wrap(report.summary)
    if any(isinstance(piece, Shell) for finding in report.findings for piece in finding.instructions()):
        yield from notes
    for finding in report.findings:
        yield f"\n{'Problem' if finding.needs_action else 'Note'}: {finding.sentence}"
        yield from (f"  - {line}" for line in finding.evidence)
        for piece in finding.instructions():
            if isinstance(piece, Shell):
                yield f"    {piece.line}"
            else:
                yield from wrap(piece, initial_indent="  ", subsequent_indent="  ")
    if report.unchecked:
        yield "\nNot checked:"
        for item in report.unchecked:
            yield from wrap(f"{item}.", initial_indent="  - ", subsequent_indent="    ")
    problems = sum(finding.needs_action for finding in report.findings)
    verdict = "Nothing needs action."
    if problems:
        verdict = f"{counted(problems, 'problem')} to fix."
    elif report.cannot_tell:
        verdict = "No problem is certain, but doctor cannot tell whether all is well."
    yield f"\n{verdict}" if report.findings or report.unchecked else verdict
