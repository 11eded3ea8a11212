"""`help`, `options`, `version` and `completion`: a program's help, for users and their shells."""

from __future__ import annotations

import os
import re
import sys
from typing import TYPE_CHECKING

from miniraft.cli.command import Command, Group, command, find, unknown_command
from miniraft.cli.flags import HELP, SWITCH, Flag
from miniraft.common.terminal import align_columns
from miniraft.common.version import RELEASE

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from miniraft.cli.command import Call, Context
    from miniraft.cli.console import Console

# The version of etcd whose interface the programs implement, not the version of this package.
ETCD_VERSION = "3.7.1"
API_VERSION = "3.7"


@command("help [command]")
def show_help(call: Call) -> None:
    """Show the help of a command."""
    context, rest = find(call.context.program, call.arguments)
    if rest and isinstance(context.command, Group):
        raise unknown_command(context, rest[0])
    call.take_at_most(len(call.arguments) - len(rest), "Give only the name of the command.")
    for line in help_lines(context):
        call.console.line(line)


@command("options")
def options(call: Call) -> None:
    """List the options that apply to all commands."""
    call.take_at_most(0)
    line = call.console.line
    line("The following options can be passed to any command:\n")
    for row in _aligned(_flags(call.context.program.flags)):
        line(row)
    line("\nEach can also be set by an environment variable: --dial-timeout by ETCDCTL_DIAL_TIMEOUT.")


@command("version")
def version(call: Call) -> None:
    """Show the version of etcd whose program this one is compatible with."""
    call.take_at_most(0)
    call.console.line(f"{call.context.program.name.removesuffix('-py')} version: {ETCD_VERSION}")
    call.console.line(f"API version: {API_VERSION}")


def help_lines(context: Context) -> Iterator[str]:
    """Yields the lines of the help for a command or group."""
    shown, program = context.command, context.program
    has_options = program.get_command("options") is not None
    yield "NAME:"
    yield f"\t{context.path.removeprefix(program.name).strip() or program.name} - {shown.summary}"
    yield ""
    if shown is program:
        yield from ("VERSION:", f"\tminiraft {RELEASE}", "")
    yield "USAGE:"
    if isinstance(shown, Command):
        yield f"\t{context.path.removesuffix(shown.name)}{shown.usage} [flags]"
        if shown.description:
            yield ""
            yield "DESCRIPTION:"
            yield from (f"\t{line}".rstrip() for line in shown.description.splitlines())
    else:
        yield f"\t{context.path} <command> [flags]"
        yield ""
        yield "COMMANDS:"
        yield from _aligned(_commands(shown, ""))
    yield ""
    yield "OPTIONS:"
    connects = any(flag.long == "endpoints" for flag in program.flags)
    own = [flag for flag in context.flags if not (connects and flag in program.flags)]
    yield from _aligned(_flags([*sorted(own, key=lambda flag: flag.long), HELP]))
    if has_options:
        yield ""
        yield f'Use "{program.name} options" for the options that apply to all commands.'
    elif connects:
        yield from ("", "OPTIONS AS IN ETCDCTL (--endpoints is also ETCDCTL_ENDPOINTS, and so on):")
        yield from _aligned(_flags(program.flags))


def _commands(group: Group, prefix: str) -> Iterator[tuple[str, str]]:
    for name in group.list_commands():
        found = group.get_command(name)
        if isinstance(found, Group):
            yield from _commands(found, f"{prefix}{name} ")
        elif found:
            yield f"{prefix}{name}", found.summary


def _flags(flags: Iterable[Flag]) -> Iterator[tuple[str, str]]:
    for flag in flags:
        short = f"-{flag.shorthand}, " if flag.shorthand else "    "
        shown = "VALUE" if flag.initial is None else flag.kind.show(flag.initial)
        value = f"[={shown}]" if flag.kind is SWITCH else f"={shown}"
        yield f"{short}--{flag.long}{value}", flag.help


def _aligned(rows: Iterable[tuple[str, str]]) -> Iterator[str]:
    return (f"  {line}" for line in align_columns([*rows], gap=2))


# Shell completion --------------------------------------------------------------------------
def complete(root: Group, words: list[str], console: Console) -> None:
    """Prints the completions of the last word, one per line: name, tab, description."""
    *before, typed = words or [""]
    if typed in {'""', "''"}:
        typed = ""
    context, _ = find(root, before)
    for name, text in _candidates(context, typed):
        if name.startswith(typed):
            console.line(f"{name}\t{text}")


def _candidates(context: Context, typed: str) -> Iterator[tuple[str, str]]:
    if typed.startswith("-"):
        for flag in sorted((*context.flags, HELP), key=lambda flag: flag.long):
            yield f"--{flag.long}", flag.help
    elif isinstance(context.command, Group):
        for name in context.command.list_commands():
            child = context.command.get_command(name)
            yield name, child.summary if child else ""


_HOW_TO_USE = {
    "bash": 'eval "$(etcdctl-py completion bash)"',  # macOS's bash 3.2 cannot `source <(...)`
    "zsh": "source <(etcdctl-py completion zsh)",
    "fish": "etcdctl-py completion fish | source",
    "powershell": "etcdctl-py completion powershell | Out-String | Invoke-Expression",
}
_SCRIPTS = {
    "bash": """\
# bash completion for etcdctl-py
_etcdctl_py() {
    local line
    COMPREPLY=()
    while IFS= read -r line; do
        COMPREPLY+=("${line%%$'\\t'*}")
    done < <(etcdctl-py __complete "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
}
complete -o default -F _etcdctl_py etcdctl-py
""",
    "zsh": """\
#compdef etcdctl-py
_etcdctl_py() {
    local line
    local -a found
    for line in "${(@f)$(etcdctl-py __complete "${(@)words[2,CURRENT]}" 2>/dev/null)}"; do
        [[ -n $line ]] && found+=("${${line%%$'\\t'*}//:/\\\\:}:${line#*$'\\t'}")
    done
    if (( ${#found} )); then _describe 'etcdctl-py' found; else _files; fi
}
compdef _etcdctl_py etcdctl-py
""",
    "fish": """\
# fish completion for etcdctl-py
function __etcdctl_py_complete
    set -l words (commandline -opc) (commandline -ct)
    etcdctl-py __complete $words[2..-1] 2>/dev/null
end
complete -c etcdctl-py -a '(__etcdctl_py_complete)'
""",
    "powershell": """\
# PowerShell completion for etcdctl-py
Register-ArgumentCompleter -Native -CommandName 'etcdctl-py' -ScriptBlock {
    param($wordToComplete, $commandAst, $cursorPosition)
    $words = @($commandAst.CommandElements | Select-Object -Skip 1 | ForEach-Object { $_.ToString() })
    if ($wordToComplete -eq '') { $words += '""' }
    etcdctl-py __complete @words 2>$null | ForEach-Object {
        $name, $text = $_ -split "`t", 2
        [System.Management.Automation.CompletionResult]::new($name, $name, 'ParameterValue', "$text ")
    }
}
""",
}


def _called_name(console: Console) -> str:
    """Returns the name by which a shell has run this program, such as that of a link; "" for `python -m`."""
    name = os.path.basename(sys.argv[0])  # noqa: PTH119 (pathlib is slow to import)
    return name if console.uses_process_streams and re.fullmatch(r"\w[\w-]*", name, re.ASCII) else ""


def completion(program: str) -> Group:
    """Returns the commands that print completion scripts for `program`, such as `etcdctl`.

    A script is for the name by which the program was called, or else for `program` with its "-py".
    """
    group = Group("completion", "print a completion script for a shell")

    def declare(shell: str) -> None:
        def write(call: Call) -> None:
            call.take_at_most(0)
            name = _called_name(call.console) or f"{program}-py"
            script = _SCRIPTS[shell].replace("etcdctl_py", name.replace("-", "_"))
            call.console.write(script.replace("etcdctl-py", name).encode())

        install = _HOW_TO_USE[shell].replace("etcdctl", program)
        write.__doc__ = (
            f"Print the completion script for {shell}.\n\nTo use it in the current shell:\n  {install}"
        )
        group.command(shell)(write)

    for shell in _SCRIPTS:
        declare(shell)
    return group


COMPLETION = completion("etcdctl")
