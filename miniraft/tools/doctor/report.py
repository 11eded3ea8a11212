"""The result of an examination.

Commands within `advice` are in backticks. In JSON, every command begins with all the `ETCDCTL_*` variables
that it needs. In the text report, a command names its endpoints, but may rely on other variables that you
have already set.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, NamedTuple, TypeVar

from miniraft.cli.command_lines import shell_line, spelled
from miniraft.common.advice import Break, Shell, prose_and_commands
from miniraft.common.judgement import Judgement

Line = TypeVar("Line")


class Command(NamedTuple):
    """A command that doctor recommends to the user."""

    words: tuple[str, ...]
    endpoints: tuple[str, ...] = ()  # the URLs to send it to; none: `words` begin with the program

    def __str__(self) -> str:
        if not self.endpoints:
            return shell_line(self.words)
        program, before, after = spelled(self.words)
        return shell_line((program, *before, f"--endpoints={','.join(self.endpoints)}", *after))


@dataclass(frozen=True)
class Finding(Generic[Line]):
    """One thing that is wrong. A check gives `Command`s, and a report has them as lines of text."""

    name: str
    needs_action: bool
    sentence: str
    evidence: tuple[str, ...]
    advice: str  # what to do, including what the commands cost and what no command can do
    commands: tuple[Line, ...] = ()

    def instructions(self) -> list[str | Shell]:
        """Returns the advice as paragraphs and commands, followed by those `commands` that it lacks."""
        pieces = [
            piece if isinstance(piece, Shell) else piece.lstrip(".,:;").strip()
            for piece in prose_and_commands(self.advice)
            if not isinstance(piece, Break)
        ]
        commands = [Shell(str(line)) for line in self.commands]
        return [*filter(None, pieces), *(command for command in commands if command not in pieces)]


class Unchecked(NamedTuple):
    """Something that could not be checked."""

    what: str
    why: str

    def __str__(self) -> str:
        return f"{self.what}: {self.why}"


@dataclass(frozen=True)
class Report:
    """What was examined, the findings with those that need action first, and what is unknown."""

    summary: str
    findings: tuple[Finding[str], ...]
    unchecked: tuple[Unchecked, ...]
    cannot_tell: bool = False  # the evidence leaves open whether the members are healthy

    @property
    def needs_action(self) -> bool:
        """Whether any finding needs action."""
        return any(finding.needs_action for finding in self.findings)

    @property
    def is_healthy(self) -> Judgement:
        """The report's verdict."""
        return Judgement.of(is_refuted=self.needs_action, is_proven=not self.cannot_tell)
