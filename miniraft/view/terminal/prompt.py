"""Turns typed keys into commands. Only a whole line is a command: `put k1 v1` does not contain `k1`."""

from __future__ import annotations

import re

KEYS = {"k": "kill", "s": "stop", "p": "pause", "c": "resume", "r": "restart"}
MAX_TYPED = 200  # characters
_WORDS = (*KEYS.values(), "add", "remove", "replace", "partition", "heal", "topology")
_QUIT_WORDS = ("quit", "exit")
_SHORTCUT = re.compile(f"([{''.join(KEYS)}])([0-9])")
_NOT_A_COMMAND = "not a command here: type shell commands, such as etcdctl-py, in a second terminal"

Command = tuple[str, str]  # such as ("kill", "2") or ("quit", "")


class KeyParser:
    """Parses a line such as `kill n2`, or a shortcut: `q`, or a letter and a member's number (`k2`).

    A shortcut needs no Enter, but waits for a pause in the typing, because `k3` may become `k3s kubectl`.
    """

    def __init__(self) -> None:
        self.text = ""
        self.hint = ""

    def feed(self, key: str) -> list[Command]:
        """Processes one key, and returns the commands that it completes."""
        if key in ("\x03", "\x04"):
            return [("quit", "")]
        if key in ("\r", "\n"):
            return self.pause() or self._end_line()
        if key == "\x1b":
            self.text = ""
        elif key in ("\x7f", "\b"):
            self.text = self.text[:-1]
        elif key.isprintable():
            self.text = (self.text + key)[: MAX_TYPED + 1]
        self.hint = self._hint()
        return []

    def pause(self) -> list[Command]:
        """Handles a pause in typing: if the line has only shortcuts, clears it and returns their commands."""
        if not self._has_only_shortcuts():
            return []
        line, self.text = self.text, ""
        if line == "q":
            return [("quit", "")]
        return [(KEYS[key], number) for key, number in _SHORTCUT.findall(line)]

    def _has_only_shortcuts(self) -> bool:
        return self.text == "q" or not _SHORTCUT.sub("", self.text)

    def _hint(self) -> str:
        if self.text in KEYS:
            return f"{KEYS[self.text]} which member? type its number"
        first = self.text.partition(" ")[0]
        if self._has_only_shortcuts() or any(word.startswith(first) for word in (*_WORDS, *_QUIT_WORDS)):
            return ""
        return "no such command; Esc clears the line"

    def _end_line(self) -> list[Command]:
        line, self.text = self.text, ""
        if not line.strip():
            return []
        first, *arguments = line.split()
        command = KEYS.get(first, first)
        self.hint = ""
        if command in _QUIT_WORDS and not arguments:
            return [("quit", "")]
        if command not in _WORDS:
            self.hint = _NOT_A_COMMAND
        elif len(line) > MAX_TYPED:
            self.hint = f"not run: a command has at most {MAX_TYPED} characters"
        else:
            return [(command, " ".join(arguments))]
        return []
