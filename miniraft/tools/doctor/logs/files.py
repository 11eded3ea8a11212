"""Reads logs in bounded memory, whatever their compression and encoding."""

from __future__ import annotations

import codecs
import gzip
import zlib
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, cast

from miniraft.cli.failure import CommandError, ExitCode
from miniraft.common.gotext import humanize_bytes
from miniraft.common.progress import AtIntervals
from miniraft.common.terminal import printable
from miniraft.tools.doctor.logs.diagnosis import diagnose
from miniraft.tools.doctor.logs.timeline import Timeline
from miniraft.tools.doctor.report import Report, Unchecked

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from miniraft.cli.console import Console

MAX_LINE_CHARACTERS = 16_384  # the rest of a line is skipped
_CHUNK_BYTES = 1 << 18
_GZIP_MAGIC = b"\x1f\x8b"
_PIPE_PROGRESS_SECONDS = 5.0
_WHAT_TO_GIVE = "Give a member's log as text or gzip, such as from 'journalctl -u etcd' or 'kubectl logs'."


def examine_logs(names: Sequence[str], console: Console) -> Report:
    """Reads and diagnoses these files; "-" is standard input. Raises CommandError."""
    timeline = Timeline()
    unchecked = []
    for name in names:
        label = "stdin" if name == "-" else printable(name)
        try:
            _read(name, label, timeline, console)
        except (EOFError, zlib.error, gzip.BadGzipFile):
            unchecked.append(Unchecked(f"The end of {label}", "its gzip data is cut off or damaged"))
        except OSError as error:
            message = f"cannot read {label}: {error.strerror}"
            raise CommandError(message, ExitCode.INVALID_INPUT, (_WHAT_TO_GIVE,)) from None
        if label not in timeline.etcd_files:
            unchecked.append(Unchecked(label, "it has no log line of etcd or miniraft"))
    if not timeline.etcd_files:
        notes = (*(f"{reason}." for reason in unchecked), _WHAT_TO_GIVE)
        raise CommandError("this is not a log of etcd or miniraft", ExitCode.INVALID_INPUT, notes)
    return diagnose(timeline, unchecked)


def _read(name: str, label: str, timeline: Timeline, console: Console) -> None:
    def show_size(done_bytes: int, _total: int) -> None:
        console.error_line(f"Reading {label}: {humanize_bytes(done_bytes)} so far")

    total_bytes = 0 if name == "-" else Path(name).stat().st_size
    with (
        nullcontext(console.stdin) if name == "-" else Path(name).open("rb") as stream,
        console.progress(f"Reading {label}", has_bar=True) as bar,
    ):
        # A pipe has no size, and a small file needs no bar.
        without_bar = AtIntervals(_PIPE_PROGRESS_SECONDS, show_size, _PIPE_PROGRESS_SECONDS)
        show = bar if total_bytes > _CHUNK_BYTES else without_bar
        for number, text in enumerate(_lines(stream, lambda done_bytes: show(done_bytes, total_bytes)), 1):
            timeline.add(label, number, text)


class _Input:
    """A stream whose first bytes can be inspected, even if it is a pipe."""

    def __init__(self, stream: BinaryIO, on_read: Callable[[int], None]) -> None:
        self._stream = stream
        self._on_read = on_read
        self._done_bytes = 0
        self.head = stream.read(len(_GZIP_MAGIC))

    def read(self, size: int) -> bytes:
        data = self.head + self._stream.read(size - len(self.head))
        self.head = b""
        self._done_bytes += len(data)
        self._on_read(self._done_bytes)
        return data


def _lines(stream: BinaryIO, on_read: Callable[[int], None]) -> Iterator[str]:
    source = _Input(stream, on_read)
    is_compressed = source.head == _GZIP_MAGIC
    read = gzip.GzipFile(fileobj=cast("BinaryIO", source)).read1 if is_compressed else source.read
    rest = ""
    chunk = read(_CHUNK_BYTES)
    decoder = codecs.getincrementaldecoder(_encoding(chunk))("replace")
    while chunk:
        *lines, rest = (rest + decoder.decode(chunk)).split("\n")
        rest = rest[:MAX_LINE_CHARACTERS]
        for line in lines:
            yield line[:MAX_LINE_CHARACTERS]
        chunk = read(_CHUNK_BYTES)
    if rest:
        yield rest


def _encoding(head: bytes) -> str:
    """Returns the text encoding of a log, from its byte order mark. PowerShell writes UTF-16."""
    return "utf-16" if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"
