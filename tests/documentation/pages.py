"""Parses the code blocks on a page of the documentation.

sh       Commands, which are run in order. They have no `#` comments, which zsh takes for arguments. Lines
         after the block say what to expect. Each is about the next command that contains the quoted words:
             <!-- `get greeting` prints greeting, hello -->   The output contains these two texts.
             <!-- `put` is refused: no leader -->             It fails, and its output contains this.
             <!-- `miniraft` after Ctrl-C -->                 The latest program is stopped first.
text     The output of the last command in the sh block before it; `…` matches anything.
console  A transcript: commands after `$ `, each with its whole output. `…` matches anything, and a number any
         other number, because process ids and the leader differ from run to run. A command must fail if
         its output begins with `Error: `.
python   Saved as a file if the first line is a comment with a file name.

Other languages (yaml, ini, ...) are ignored. Blocks of the first three kinds with a title are examples for
other machines or for emergencies. They are not run with their page; other tests get them from `recipe`
or `procedure`.

A block may be indented, as under a numbered step. The lines that say what to expect are then indented too.
"""

import re
import subprocess
from pathlib import Path
from typing import NamedTuple

_BLOCK = re.compile(
    r"^(?P<indent> *)```(?P<kind>\w+)(?: +title=\"(?P<title>[^\"]*)\")?\n"
    r"(?P<text>.*?)^(?P=indent)```$(?P<notes>(?:\s*<!--.*?-->)*)",
    re.DOTALL | re.MULTILINE,
)
_OPERATING = Path(__file__).parents[2] / "docs" / "operating"
_NOTE = re.compile(r"<!-- `(.+?)` (prints |is refused: |after Ctrl-C)(.*) -->")


class Block(NamedTuple):
    """A fenced code block."""

    kind: str
    title: str
    text: str
    section: str  # the preceding second-level heading
    heading: str  # the preceding heading of the second level or below
    line: int
    notes: str  # the HTML comments after it

    @property
    def typed(self):
        """The block's text without the output of a transcript."""
        if self.kind == "console":
            return "\n".join(command.text for command in self.commands)
        return self.text

    @property
    def commands(self):
        """The block's commands, with what its notes expect."""
        if self.kind == "console":
            steps = re.findall(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", self.text, re.MULTILINE)
            return [
                Command(text, is_refused=output.startswith("Error: "), output=output)
                for text, output in steps
            ]
        found, start = commands(self.text), 0
        for line in filter(None, map(str.strip, self.notes.splitlines())):
            note = _NOTE.fullmatch(line)
            assert note, f"not understood: {line}"
            words, verb, text = note.groups()
            fitting = [n for n in range(start, len(found)) if words in found[n].text]
            assert fitting, f"no command for {line}"
            prints = tuple(filter(None, text.split(", ") if verb == "prints " else [text]))
            start = fitting[0] + 1
            command = found[fitting[0]].text
            found[fitting[0]] = Command(command, prints, verb == "is refused: ", verb == "after Ctrl-C")
        return found


class Command(NamedTuple):
    """One command, and its expected result."""

    text: str
    prints: tuple[str, ...] = ()
    is_refused: bool = False
    is_after_interrupt: bool = False
    output: str | None = None  # as a transcript shows it


def blocks(page):
    """Returns all code blocks of a page."""
    found = []
    for match in _BLOCK.finditer(page):
        before = page[: match.start()]
        found.append(
            Block(
                kind=match["kind"],
                title=match["title"] or "",
                text=re.sub(f"(?m)^{match['indent']}", "", match["text"]),
                section=_last_heading(before, "##"),
                heading=_last_heading(before, "##+"),
                line=before.count("\n") + 1,
                notes=match["notes"],
            )
        )
    return found


def _last_heading(text, marks):
    found = re.findall(rf"^{marks} (.*)$", text, re.MULTILINE)
    return found[-1] if found else ""


def recipe(page, words):
    """Returns the only sh block, or else code span, with these words in a page of docs/operating/."""
    text = (_OPERATING / page).read_text()
    scripts = [block.text for block in blocks(text) if block.kind == "sh" and words in block.text]
    (found,) = scripts or [span for span in re.findall(r"`([^`\n]+)`", text) if words in span]
    return found


def procedure(page, heading):
    """Returns the commands between a heading in a page of docs/operating/ and the next heading."""
    found = [
        command.text
        for block in blocks((_OPERATING / page).read_text())
        if block.heading == heading and block.kind in ("sh", "console")
        for command in block.commands
    ]
    assert found, f"{page} has no commands under {heading!r}"
    return found


def headings(text):
    """Returns the anchors that code hosts generate for a page's headings."""
    found = re.findall(r"^#+ (.*)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in found}


def commands(text):
    """Splits an sh block into commands; loops and continued lines stay together."""
    found, incomplete = [], ""
    for line in text.splitlines():
        incomplete += line + "\n"
        if line.endswith("\\") or _is_unfinished(incomplete):
            continue
        command, incomplete = incomplete, ""
        if command.strip():
            found.append(Command(command.rstrip("\n")))
    assert not incomplete, f"incomplete command: {incomplete}"
    return found


def _is_unfinished(text):
    return subprocess.run(["bash", "-n"], input=text, text=True, capture_output=True).returncode != 0


def is_transcript(shown, printed):
    """Whether a transcript shows the whole output."""
    pattern = ".*".join(re.sub(r"\d+", r"\\d+", re.escape(part)) for part in shown.strip().split("…"))
    return re.fullmatch(pattern, printed.strip(), re.DOTALL) is not None


def matches(expected, printed):
    """Whether the output matches a text block."""
    pattern = r"\s*".join(
        ".*?".join(map(re.escape, line.split("…"))) for line in map(str.strip, expected.splitlines()) if line
    )
    return re.search(pattern, printed, re.DOTALL) is not None
