"""Standard input, output and error as bytes, so that any key or value passes unchanged."""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, BinaryIO

from miniraft.cli.failure import CommandError
from miniraft.common.gotext import quote_text
from miniraft.common.system import IS_WINDOWS, calling_after

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from miniraft.client.transport.interfaces import Runtime, Transport
    from miniraft.common.progress import Progress

_NOTICE_AFTER_SECONDS = 1.0
_FORMATS_FOR_SCRIPTS = ("json", "fields", "protobuf")


def to_bytes(text: str) -> bytes:
    """Encodes text as UTF-8, and restores the bytes that `to_text` could not decode."""
    return text.encode("utf-8", "surrogateescape")


def to_text(value: bytes) -> str:
    """Decodes UTF-8. `to_bytes` restores the original, even if it was not valid UTF-8."""
    return value.decode("utf-8", "surrogateescape")


def _for_system(value: bytes) -> str:
    """Converts bytes to a str that passes them on to a child process. On Windows, invalid UTF-8 is lost."""
    return value.decode("utf-8", "replace") if IS_WINDOWS else os.fsdecode(value)


class Console:
    """The three standard streams of one run, and its environment variables.

    `connect` returns replacements for network and clock, for a cluster in the same process.
    """

    def __init__(
        self,
        stdin: BinaryIO,
        stdout: BinaryIO,
        stderr: BinaryIO,
        environment: dict[str, str],
        connect: Callable[[], tuple[Transport, Runtime]] | None = None,
    ) -> None:
        self.stdin = stdin
        self.stdout = stdout
        self.stderr = stderr
        self.environment = environment
        self.connect = connect
        self.output_format = ""  # the value of --write-out, once it is known

    def write(self, value: bytes) -> None:
        """Writes bytes to standard output unchanged."""
        self.stdout.write(value)

    def line(self, text: str) -> None:
        """Writes a line to standard output."""
        self.stdout.write(to_bytes(text) + b"\n")

    def error_line(self, text: str) -> None:
        """Writes a line to standard error, without the passwords of URLs, after flushing standard output."""
        from miniraft.common.redaction import without_url_passwords

        self.exact_error_line(without_url_passwords(text))

    def exact_error_line(self, text: str) -> None:
        """Like `error_line`, but changes nothing. It is for commands to paste, whose keys may be URLs."""
        self.stdout.flush()
        self.stderr.write(to_bytes(text) + b"\n")
        self.stderr.flush()

    def flush(self) -> None:
        """Flushes standard output and standard error."""
        self.stdout.flush()
        self.stderr.flush()

    def read_line(self) -> bytes:
        """Reads one line of standard input with its newline; empty at the end."""
        self.stdout.flush()
        return self.stdin.readline()

    def read_text_line(self) -> str:
        """Reads one line of standard input, and removes only its line ending."""
        return to_text(self.read_line().removesuffix(b"\n").removesuffix(b"\r"))

    @property
    def uses_process_streams(self) -> bool:
        """Whether these are the process's own streams, which a child inherits."""
        return sys.stdout is not None and self.stdout is sys.stdout.buffer

    @property
    def is_read_by_script(self) -> bool:
        """Whether the output format is one for scripts. On a terminal they read standard error with it."""
        return self.output_format in _FORMATS_FOR_SCRIPTS

    def progress(self, label: str, *, has_bar: bool = False) -> Progress:
        """Returns a `Progress` that reports long work on this console's standard error.

        `has_bar` adds the time that is left, and on a terminal a bar.
        """
        from miniraft.common.progress import Progress

        is_terminal = self.uses_process_streams and self.stderr.isatty()
        if is_terminal and self.is_read_by_script:
            return Progress(label, lambda _line: None)
        return Progress(label, None if is_terminal else self.error_line, has_bar=has_bar)

    @contextmanager
    def notice_when_slow(self, text: str) -> Iterator[None]:
        """Shows `text` on a terminal once the `with` block has run for a second, and erases it at the end."""
        if self.is_read_by_script or not (self.uses_process_streams and self.stderr.isatty()):
            yield
            return
        from miniraft.common.progress import terminal_line

        try:
            with calling_after(_NOTICE_AFTER_SECONDS, lambda: terminal_line.show(text)):
                yield
        finally:
            terminal_line.erase()

    def read_password(self, prompt: str) -> str:
        """Prompts for a password: hidden on a terminal, otherwise as one line of standard input.

        The end of the input is an empty password, as in etcdctl. Raises CommandError.
        """
        if self.stdin.isatty() and self.uses_process_streams:
            from miniraft.cli.hidden_input import read_hidden

            try:
                return read_hidden(prompt)
            except UnicodeDecodeError as error:
                raise CommandError(f"a password must be {error.encoding.upper()}") from None
        self.write(to_bytes(prompt))
        password = self.read_text_line()
        self.write(b"\n")
        return password

    def run(self, words: list[str], variables: dict[str, bytes]) -> int:
        """Runs another program with the same output and additional variables; returns its exit code.

        Raises CommandError if it cannot be started.
        """
        import subprocess

        with self.starting(words, variables) as arguments:
            done = subprocess.run(**arguments, check=False)
        self.pass_on(done.stdout, done.stderr)
        return int(done.returncode)

    @contextmanager
    def starting(self, words: list[str], variables: dict[str, bytes]) -> Iterator[dict[str, Any]]:
        """Yields the arguments for `subprocess` that start another program. Its errors become CommandError.

        As with etcdctl, it inherits our descriptors, such as that of `<(command)`, but not standard input:
        in a `while read` loop it would swallow the other lines.
        """
        import subprocess

        self.flush()
        output = None if self.uses_process_streams else subprocess.PIPE
        try:
            yield {
                "args": [_for_system(to_bytes(word)) for word in words],
                "stdin": subprocess.DEVNULL,
                "stdout": output,
                "stderr": output,
                "close_fds": IS_WINDOWS,  # what Python opens itself is never inherited
                "env": self.environment | {name: _for_system(value) for name, value in variables.items()},
            }
        except FileNotFoundError:
            raise CommandError(f"exec: {quote_text(words[0])}: executable file not found in $PATH") from None
        except OSError as error:
            raise CommandError(f"fork/exec {words[0]}: {(error.strerror or str(error)).lower()}") from None

    def pass_on(self, output: bytes | None, errors: bytes | None) -> None:
        """Writes what another program has printed, if it could not inherit these streams."""
        if not self.uses_process_streams:
            self.stdout.write(output or b"")
            self.stderr.write(errors or b"")
