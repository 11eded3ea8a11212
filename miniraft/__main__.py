"""The `miniraft` command: runs a subcommand (`cli/overview.py`), or one member.

Modules are imported where they are needed, so that --help and --version stay fast.
"""

from __future__ import annotations

import gc
import os
import sys
from importlib import import_module
from typing import TYPE_CHECKING

from miniraft.cli.overview import CLIENT, COMMANDS, near_miss, overview
from miniraft.common.program import report_output_error
from miniraft.common.system import exit_on_windows, use_one_malloc_arena

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.cli.overview import Command
    from miniraft.server.config.load import Loaded


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command and returns its exit code.

    0: success, 1: failure, 2: wrong usage, 130: interrupted before a member or cluster was running.
    """
    words = list(sys.argv[1:] if arguments is None else arguments)
    try:
        return _run(words)
    except KeyboardInterrupt:
        return 130


def _run(words: list[str]) -> int:
    if words == ["help"] or (words in (["--help"], ["-h"]) and not _is_called_etcd()):
        return _show(overview())
    if words == ["help", "flags"]:
        from miniraft.server.config.usage import help_text

        return _show(help_text())
    if words[:1] == ["help"]:
        words = [*words[1:], "--help"]
    if words and words[0] in COMMANDS:
        return _run_command(COMMANDS[words[0]], words[1:])
    if words[:1] == ["grpc-proxy"]:
        sys.stderr.write(
            "miniraft grpc-proxy: not supported; "
            "give clients several endpoints, or run 'miniraft gateway' instead\n"
        )
        return 1
    if words and not words[0].startswith("-"):
        sys.stderr.write(_one_line(f'miniraft: there is no command "{words[0]}"', near_miss(words[0])))
        return 1
    exit_on_windows("miniraft")
    return _run_member(words)


def _is_called_etcd() -> bool:
    """Whether the program was started as `etcd`, as in the image. Then --help lists the flags like etcd."""
    return os.path.basename(sys.argv[0]) == "etcd"  # noqa: PTH119 (pathlib is slow to import)


def _show(text: str) -> int:
    try:
        print(text, end="", flush=True)
    except OSError as error:
        return report_output_error("miniraft", error)
    return 0


def _run_command(command: Command, words: list[str]) -> int:
    if command.module == CLIENT:
        from miniraft.cli.invocation import run_process, run_tool

        run_process(run_tool, [command.name, *words])
    exit_on_windows(f"miniraft {command.name}")
    if command.name != "cluster":
        return int(import_module(command.module).main(words))
    gc.set_threshold(100_000)  # rare collections: most objects belong to imported modules
    from miniraft.learn.cluster.command import main as cluster_main
    from miniraft.learn.lab.extension import Kubernetes

    return cluster_main(words, [Kubernetes()])


def _run_member(words: list[str]) -> int:
    gc.disable()  # until the member has started: startup creates hardly any garbage
    from miniraft.server.reporting.stacks import print_stacks_on_sigquit

    print_stacks_on_sigquit()
    from miniraft.server.config.checks import ConfigError, InvalidValue, UsageError
    from miniraft.server.config.load import load
    from miniraft.server.reporting import log
    from miniraft.server.reporting.slow_start import start_step

    log.configure()  # until the flags are known: checking them may wait for DNS
    use_one_malloc_arena()  # before the first thread
    try:
        with start_step("checking its flags, and the files and host names in them"):
            loaded = load(words, os.environ)
    except UsageError as error:
        from miniraft.server.config.usage import USAGE

        usage_text = "" if isinstance(error, InvalidValue) else USAGE
        misplaced = next((word for word in words if word in COMMANDS), "") if usage_text else ""
        fix = f"a command comes before its flags: miniraft {misplaced} ..." if misplaced else error.fix
        sys.stderr.write(_one_line(error.message, fix) + usage_text)
        return 2
    except ConfigError as error:
        _report(error.message, error.fix)
        return 1
    if loaded.help or loaded.version:
        from miniraft.server.config import usage

        return _show(usage.help_text() if loaded.help else usage.version_text())
    return _start(loaded, words)


def _one_line(message: str, fix: str) -> str:
    from miniraft.common.terminal import printable

    return printable(f"{message} ({fix})" if fix else message) + "\n"


def _report(message: str, fix: str) -> None:
    """Reports a startup error: as plain text on a terminal, otherwise as etcd's log line."""
    if sys.stderr.isatty():
        sys.stderr.write(f"miniraft: {_one_line(message, fix)}")
        return
    from miniraft.server.reporting import log

    fields = {"fix": fix} if fix else {}
    log.event("fatal", "failed to verify flags", fallback_cause="invalid-setting", error=message, **fields)


def _start(loaded: Loaded, words: list[str]) -> int:
    from miniraft.common.redaction import without_secrets
    from miniraft.server.reporting import log
    from miniraft.server.reporting.slow_start import start_step

    config = loaded.config
    try:
        with start_step("opening the files in --log-outputs"):
            log.configure(config.log_format or "auto", config.log_level, config.log_outputs, config.name)
    except OSError as error:
        file = error.filename or ",".join(config.log_outputs)
        fix = "let this user write to it, or " if isinstance(error, PermissionError) else ""
        _report(f"cannot open the log file {file}: {error.strerror}", f"{fix}correct --log-outputs")
        return 1
    log.event("info", "Running: ", args=["miniraft", *without_secrets(words)])
    for warning in loaded.warnings:
        log.event(warning.level, warning.message, **warning.fields)

    with start_step(f"looking at the data directory {config.data_directory}"):
        from pathlib import Path

        from miniraft.datadir.layout import is_etcds_directory
        from miniraft.datadir.mixtures import explain_hidden_log

        root = Path(config.data_directory)
        if problem := explain_hidden_log(root, Path(config.wal_directory)):
            log.event("fatal", "cannot start", fallback_cause="start-failed", error=problem)
            return 1
        needs_migration = is_etcds_directory(root)
    if needs_migration:
        from miniraft.tools.migrate.in_place.start import migrate_at_start

        if not migrate_at_start(config):
            return 1

    with start_step("importing its Python modules"):
        import uvloop

        from miniraft.server.server import run_server

    gc.freeze()  # or the collection before the first request would go through every imported object
    return int(uvloop.run(run_server(config)) or 0)


if __name__ == "__main__":
    sys.exit(main())
