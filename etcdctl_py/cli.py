"""etcdctl-py: its table of commands, the call object that each command gets, and running a command line."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Any

from etcdctl_py.command import Call, Group, find, unknown_command
from etcdctl_py.failure import CommandError, ExitCode, SilentExit
from etcdctl_py.options import GLOBAL_FLAGS, gather
from etcdctl_py.output import Output

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from google.protobuf.message import Message

    from etcdctl_py.cluster import Cluster
    from etcdctl_py.console import Console
    from miniraft.client.connection import Answer
    from miniraft.client.rpcs import Rpc

# Module and name of each command; only the module of the requested command is imported.
_COMMANDS = {
    "alarm": "maintenance:ALARM",
    "auth": "users:AUTH",
    "check": "check:CHECK",
    "compaction": "keys:compaction",
    "completion": "help:COMPLETION",
    "del": "keys:delete",
    "defrag": "maintenance:defrag",
    "downgrade": "maintenance:DOWNGRADE",
    "elect": "locks:elect",
    "endpoint": "maintenance:ENDPOINT",
    "get": "keys:get",
    "help": "help:show_help",
    "lease": "lease:LEASE",
    "lock": "locks:lock",
    "make-mirror": "make_mirror:make_mirror",
    "member": "member:MEMBER",
    "move-leader": "maintenance:move_leader",
    "options": "help:options",
    "put": "keys:put",
    "role": "users:ROLE",
    "snapshot": "snapshot:SNAPSHOT",
    "txn": "txn:txn",
    "user": "users:USER",
    "version": "help:version",
    "watch": "watch:watch",
}
# etcdctl lacks these, so their name is `miniraft doctor` and so on. etcdctl-py has them too.
TOOLS = {
    "backup": "backup:backup",
    "doctor": "doctor:doctor",
    "du": "du:du",
    "history": "history:history",
    "ls": "keys:list_folder",
    "revert": "revert:revert",
    "top": "top:top",
}
ROOT = Group(
    "etcdctl-py",
    "a command-line client for etcd",
    *GLOBAL_FLAGS,
    commands=_COMMANDS | TOOLS,
    unabbreviated=TOOLS,  # so that `r` still means `role`, as in etcdctl
)
TOOLS_ROOT = Group("miniraft", "tools for any etcd", *GLOBAL_FLAGS, commands=TOOLS)


class Invocation(Call):
    """A call with the global options, the output format and the connection to the cluster."""

    def __init__(self, *call: Any) -> None:
        super().__init__(*call)
        self.options = gather(self.given, self.console)

    def run(self) -> None:
        """See Call.run."""
        for name in self.flags_with_wrong_dash():  # the command may succeed, and do something else
            self.console.error_line(
                f"Warning: \u2013{name} begins with a typographic dash: it is not a flag."
            )
        try:
            super().run()
        except CommandError as error:
            error.notes = tuple(map(self.options.words().say, error.notes))
            raise
        except UnicodeEncodeError:
            raise CommandError("names of users, roles and members must be UTF-8") from None
        finally:
            if "cluster" in vars(self):
                self.cluster.client.close()

    @cached_property
    def output(self) -> Output:
        """Standard output in the format of --write-out. Raises CommandError (exit 4) for an unknown one."""
        return Output(self.console, self.options["write-out"], hexadecimal=self.options["hex"])

    @cached_property
    def cluster(self) -> Cluster:
        """The members that --endpoints names. Raises CommandError for flags that cannot work."""
        from etcdctl_py.cluster import connect

        return connect(self.options, self.console)

    def send(self, rpc: Rpc[Answer], request: Message, *, limited: bool = True) -> Answer:
        """See `Cluster.send`."""
        if not limited:
            return self.cluster.send(rpc, request, limited=False)
        with self.notice_when_slow():
            return self.cluster.send(rpc, request)

    def notice_when_slow(self) -> AbstractContextManager[None]:
        """Tells the user how long the command will wait, if a response takes long."""
        timeout_seconds = self.options["command-timeout"]
        return self.console.notice_when_slow(f"No response yet; timeout after {timeout_seconds:g} s")

    def flags_with_wrong_dash(self) -> list[str]:
        """Returns the flags of this command that became arguments because of a typographic dash."""
        words = [word for word in self.arguments[: self.before_dash] if not word.isascii()]
        if not words:
            return []
        from etcdctl_py.mistakes import flag_with_wrong_dash

        known = {name for flag in self.context.flags for name in (flag.long, flag.shorthand) if name}
        return [name for name in map(flag_with_wrong_dash, words) if name in known]

    def note_ignored(self, used: int) -> None:
        """Reports surplus arguments, which etcdctl silently ignores."""
        if len(self.arguments) > used:
            self.console.error_line(f"Note: ignored: {' '.join(self.arguments[used:])}")


def run(arguments: list[str], console: Console, root: Group = ROOT, kind: type[Call] = Invocation) -> int:
    """Runs one command line and returns its exit code. Raises only KeyboardInterrupt.

    Another program, such as etcdutl-py, passes its own `root` and the `kind` of Call that its commands get.
    """
    try:
        if arguments[:1] == ["__complete"]:
            from etcdctl_py.commands.help import complete

            complete(root, arguments[1:], console)
        else:
            _dispatch(root, kind, arguments, console)
    except CommandError as error:
        error.notes = (*_damage(root, arguments), *error.notes)
        for line in error.lines():
            console.error_line(line)
        return error.code
    except SilentExit as stop:
        return stop.code
    return ExitCode.SUCCESS


def run_tool(arguments: list[str], console: Console) -> int:
    """Like `run`, for one of `TOOLS` as a command of `miniraft`."""
    return run(arguments, console, TOOLS_ROOT)


def _damage(root: Group, arguments: list[str]) -> list[str]:
    from etcdctl_py.mistakes import damage_by_copying

    return damage_by_copying(arguments, {flag.long for flag in find(root, arguments)[0].flags})


def _dispatch(root: Group, kind: type[Call], arguments: list[str], console: Console) -> None:
    context, rest = find(root, arguments)
    given, words, before_dash = context.read_flags(rest)
    is_group = isinstance(context.command, Group)
    if is_group and words and before_dash is None and not given.get("help"):
        raise unknown_command(context, words[0])
    if is_group or given.get("help"):
        from etcdctl_py.commands.help import help_lines

        for line in help_lines(context):
            console.line(line)
        return
    kind(context, given, words, before_dash, console).run()
