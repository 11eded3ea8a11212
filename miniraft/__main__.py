"""The `miniraft` command: reads the configuration and runs one member, or a local cluster.

Modules are imported where they are needed, so that --help and --version stay fast.
"""

from __future__ import annotations

import gc
import os
import sys
from typing import TYPE_CHECKING

from miniraft.program import most_similar, report_output_error
from miniraft.system import exit_on_windows

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.server.config.load import Loaded

# What a word after `miniraft` may have been meant to be
_COMMANDS = {
    "miniraft": "cluster playground view open rescue gateway drill embed",
    "miniraft cluster": "status env kill stop pause resume restart partition heal logs restore",
    "etcdctl-py": "put get del watch txn lease lock member endpoint snapshot backup doctor du history revert",
}
_ALIASES = {
    "help": "miniraft --help",
    "version": "miniraft --version",
    "certs": "miniraft-certs",
    **dict.fromkeys(("start", "run", "up"), "miniraft cluster"),
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command and returns its exit code.

    0: success, 1: failure, 2: wrong usage, 130: interrupted before a member or cluster was running.
    """
    exit_on_windows("miniraft")
    words = list(sys.argv[1:] if arguments is None else arguments)
    try:
        return _run(words)
    except KeyboardInterrupt:
        return 130


def _run(words: list[str]) -> int:
    if words[:1] == ["cluster"]:
        gc.set_threshold(100_000)  # rare collections: most objects belong to imported modules
        from miniraft.cluster.command import main as cluster_main
        from miniraft.lab.extension import Kubernetes

        return cluster_main(words[1:], [Kubernetes()])
    if words[:1] == ["playground"]:
        from miniraft.playground.command import main as playground_main

        return playground_main(words[1:])
    if words[:1] == ["view"]:
        from miniraft.view.command import main as view_main

        return view_main(words[1:])
    if words[:1] == ["open"]:
        from miniraft.open.command import main as open_main

        return open_main(words[1:])
    if words[:1] == ["rescue"]:
        from miniraft.rescue.command import main as rescue_main

        return rescue_main(words[1:])
    if words[:1] == ["gateway"]:
        from miniraft.server.gateway import main as gateway_main

        return gateway_main(words[1:])
    if words[:1] == ["drill"]:
        from miniraft.lab.drills.command import main as drill_main

        return drill_main(words[1:])
    if words[:1] == ["embed"]:
        from miniraft.embed.command import main as embed_main

        return embed_main(words[1:])
    if words[:1] == ["grpc-proxy"]:
        sys.stderr.write(
            "miniraft grpc-proxy: not supported; "
            "give clients several endpoints, or run 'miniraft gateway' instead\n"
        )
        return 1
    if words and not words[0].startswith("-"):
        sys.stderr.write(_one_line(f'miniraft: there is no command "{words[0]}"', _near_miss(words[0])))
        return 1
    return _run_member(words)


def _near_miss(word: str) -> str:
    meant = {name: f"{start} {name}" for start, names in _COMMANDS.items() for name in names.split()}
    meant |= _ALIASES
    close = most_similar(word.lower(), meant)
    return f"did you mean '{meant[close]}'?" if close else "miniraft --help lists the commands and flags"


def _run_member(words: list[str]) -> int:
    gc.disable()  # until the member has started: startup creates hardly any garbage
    from miniraft.server.config.checks import ConfigError, InvalidValue, UsageError
    from miniraft.server.config.load import load
    from miniraft.server.reporting import log

    log.configure()  # until the flags are known: checking them may wait for DNS
    try:
        loaded = load(words, os.environ)
    except UsageError as error:
        from miniraft.server.config.usage import USAGE

        usage_text = "" if isinstance(error, InvalidValue) else USAGE
        sys.stderr.write(_one_line(error.message, error.fix) + usage_text)
        return 2
    except ConfigError as error:
        _report(error.message, error.fix)
        return 1
    if loaded.help or loaded.version:
        from miniraft.server.config import usage

        try:
            print(usage.help_text() if loaded.help else usage.version_text(), end="", flush=True)
        except OSError as error:
            return report_output_error("miniraft", error)
        return 0
    return _start(loaded, words)


def _one_line(message: str, fix: str) -> str:
    from miniraft.server.reporting.log import LogEvent

    return f"{LogEvent('fatal', f'{message} ({fix})' if fix else message, {})}\n"


def _report(message: str, fix: str) -> None:
    """Reports a startup error: as plain text on a terminal, otherwise as etcd's log line."""
    if sys.stderr.isatty():
        sys.stderr.write(f"miniraft: {_one_line(message, fix)}")
        return
    from miniraft.server.reporting import log

    fields = {"fix": fix} if fix else {}
    log.event("fatal", "failed to verify flags", error=message, **fields)


def _start(loaded: Loaded, words: list[str]) -> int:
    from miniraft.server.reporting import log

    config = loaded.config
    try:
        log.configure(config.log_format or "auto", config.log_level, config.log_outputs)
    except OSError as error:
        file = error.filename or ",".join(config.log_outputs)
        fix = "let this user write to it, or " if isinstance(error, PermissionError) else ""
        _report(f"cannot open the log file {file}: {error.strerror}", f"{fix}correct --log-outputs")
        return 1
    log.event("info", "Running: ", args=["miniraft", *words])
    for warning in loaded.warnings:
        log.event(warning.level, warning.message, **warning.fields)

    from pathlib import Path

    from miniraft.datadir.layout import is_etcds_directory

    if is_etcds_directory(Path(config.data_directory)):
        from miniraft.migrate.takeover.start import take_over_at_start

        if not take_over_at_start(config):
            return 1

    import uvloop

    from miniraft.server.server import run_server

    gc.freeze()  # or the collection before the first request would go through every imported object
    return int(uvloop.run(run_server(config)) or 0)


if __name__ == "__main__":
    sys.exit(main())
