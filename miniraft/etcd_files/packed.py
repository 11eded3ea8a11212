"""Finds backups and data directories inside zip, tar and compressed files, and inside directories.

Only regular files are unpacked, into a private directory that the caller removes. Most inputs are plain
files, so the slow imports that only an archive needs are inside functions.
"""

from __future__ import annotations

import os
import shlex
from contextlib import contextmanager
from pathlib import Path, PurePosixPath
from typing import IO, TYPE_CHECKING, cast

from miniraft.common.progress import Progress
from miniraft.datadir.space import require_disk
from miniraft.etcd_files.directory import is_data_directory, segments_of
from miniraft.etcd_files.snapshot.contents import SnapshotError, format_of

if TYPE_CHECKING:
    from collections.abc import Iterator

MAX_UNPACKED_BYTES = 32 << 30  # four times the largest database that etcd recommends
MAX_FILES = 10_000  # in an archive, or examined in a directory
MAX_TAR_HEADER_BYTES = 32 << 20  # of all entries together, with their names
_MAX_DEPTH = 8  # of directories
_MAX_LAYERS = 3  # archives in archives
_STEP_BYTES = 1 << 20
_PREFIX = "unpacked-"
_MAGIC = {
    b"\x1f\x8b": "gzip",
    b"BZh": "bzip2",
    b"\xfd7zXZ": "xz",
    b"PK\x03\x04": "zip",
    b"\x28\xb5\x2f\xfd": "zstd",
}
_TAR_MAGIC = slice(257, 262)
_UNPACK_YOURSELF = "Unpack it yourself, and name what is inside"


def packer_of(file: Path) -> str:
    """Returns the name of the program that has packed a file, or an empty string. Raises OSError."""
    with file.open("rb") as opened:
        return _packer(opened.read(_TAR_MAGIC.stop))


def _packer(start: bytes) -> str:
    found = (name for magic, name in _MAGIC.items() if start.startswith(magic))
    return next(found, "tar" if start[_TAR_MAGIC] == b"ustar" else "")


def inputs_in(directory: Path) -> list[Path]:
    """Returns the data directories, logs, databases and archives in a directory. Raises OSError."""
    found = []
    waiting = [(directory, 0)]
    count = 0
    while waiting and count < MAX_FILES:
        place, depth = waiting.pop(0)
        if is_data_directory(place):
            found.append(place)
            continue
        children = sorted(place.iterdir())
        count += len(children)
        if place.name == "snap" or segments_of(place):
            found.append(place)
            continue
        for child in children[:MAX_FILES]:
            if (
                child.is_dir()
                and not child.is_symlink()
                and depth < _MAX_DEPTH
                and child.name != "lost+found"
            ):
                waiting.append((child, depth + 1))
            elif child.is_file() and (child.name == "db" or format_of(child) or packer_of(child)):
                found.append(child)
    return found


def the_input(path: Path, scratch: Path) -> Path:
    """Returns the only data directory or database in an archive or directory; any other path as it is.

    Raises SnapshotError if there are several; OSError. An archive is unpacked into `scratch`.
    """
    place = unpacked(path, scratch)
    found = inputs_in(place) if place.is_dir() else []
    if len(found) > 1 and place != path:
        names = ", ".join(repr(str(file.relative_to(place))) for file in found[:5])
        raise SnapshotError(
            f"{path} holds {len(found)} backups or data directories: {names}", _UNPACK_YOURSELF
        )
    if len(found) > 1:
        newest = shlex.quote(str(max(found, key=lambda file: file.stat().st_mtime)))
        raise SnapshotError(f"{path} is a directory of backups: name one of them; the newest is {newest}")
    if not found and place.is_dir() and place != path:
        raise SnapshotError(f"{path} holds no snapshot and no data directory")
    return the_input(found[0], scratch) if found and found[0] != place else place


@contextmanager
def taken(path: Path) -> Iterator[Path]:
    """Yields the data directory or database at `path`, or the only one inside it (see `the_input`).

    An archive is unpacked into a temporary directory, which is removed afterwards.
    """
    if path.is_fifo():
        raise SnapshotError(f"{path} is a pipe, and a snapshot is not read in order: save it to a file first")
    if is_data_directory(path) or not (path.is_dir() or (path.is_file() and packer_of(path))):
        yield path
        return
    from tempfile import TemporaryDirectory

    with TemporaryDirectory(prefix="miniraft-", dir=scratch_directory()) as scratch:
        yield the_input(path, Path(scratch))


def scratch_directory() -> Path:
    """Returns $TMPDIR, or else a directory for large files: /tmp is often in memory."""
    from tempfile import gettempdir

    large = "/var/tmp"  # noqa: S108 (a private directory is made there)
    return Path(large if not os.environ.get("TMPDIR") and os.access(large, os.W_OK) else gettempdir())


def unpacked(path: Path, scratch: Path) -> Path:
    """Unpacks an archive into `scratch`, and returns the resulting file or directory.

    Any other path is returned as it is. Everything unpacked into one `scratch` counts toward the same size
    limit. Raises SnapshotError, OSError.
    """
    import lzma
    import tarfile
    import zipfile
    import zlib
    from tempfile import mkdtemp

    path.stat()
    packer = packer_of(path) if path.is_file() else ""
    if not packer:
        return path
    if packer == "zstd":
        raise SnapshotError(f"{path} is packed with zstd: unpack it first")
    layers = sum(part.startswith(_PREFIX) for part in path.parts[len(scratch.parts) :])
    if path.is_relative_to(scratch) and layers >= _MAX_LAYERS:
        raise SnapshotError(f"{path.name} is in more than {_MAX_LAYERS} archives", _UNPACK_YOURSELF)
    directory = Path(mkdtemp(prefix=_PREFIX, dir=path.parent if path.is_relative_to(scratch) else scratch))
    try:
        with path.open("rb") as file, Progress(f"unpacking {path.name}") as progress:
            size_bytes, target = path.stat().st_size, _Target(path, directory, scratch)
            for name, content in _members(file, packer):
                for _ in target.write(name, content):
                    progress(file.tell(), size_bytes + 1)
            progress(1, 1)
    except (
        EOFError,
        OSError,
        RuntimeError,
        ValueError,
        lzma.LZMAError,
        tarfile.TarError,
        zipfile.BadZipFile,
        zlib.error,
    ) as error:
        if isinstance(error, OSError) and error.filename:  # not about the contents
            raise
        reason = f"{path} is packed with {packer}, but cannot be unpacked: {error}"
        raise SnapshotError(reason, "Use another copy") from error
    single = directory / _Target.NAMELESS
    return unpacked(single, scratch) if single.is_file() else directory


def _members(file: IO[bytes], packer: str) -> Iterator[tuple[str, IO[bytes] | None]]:
    """Yields the name of each member, and its content if it is a regular file.

    A member is an entry of the archive, and `packer` is its format, such as "zip".
    """
    import bz2
    import gzip
    import lzma
    import tarfile
    import zipfile

    if packer == "zip":
        with zipfile.ZipFile(file) as archive:
            for entry in archive.infolist():
                with archive.open(entry) as content:
                    yield entry.filename, None if entry.is_dir() else content
    elif packer == "tar":
        limited = _LimitedHeaders(file)
        with tarfile.open(fileobj=cast("IO[bytes]", limited), mode="r:") as tar:
            for member in tar:
                limited.is_in_header = False
                yield member.name, tar.extractfile(member) if member.isreg() else None
                limited.is_in_header = True
    else:
        with {"gzip": gzip, "bzip2": bz2, "xz": lzma}[packer].open(file) as stream:
            yield "", stream


class _LimitedHeaders:
    """A tar file whose headers have a limit. `tarfile` reads a name into memory, however long it is."""

    def __init__(self, file: IO[bytes]) -> None:
        self.is_in_header = True
        self.seek, self.tell, self.seekable = file.seek, file.tell, file.seekable
        self._file = file
        self._left_bytes = MAX_TAR_HEADER_BYTES

    def read(self, size_bytes: int) -> bytes:
        if self.is_in_header:
            if not 0 <= size_bytes <= self._left_bytes:
                raise ValueError(f"its headers have more than {MAX_TAR_HEADER_BYTES >> 20} MiB")
            self._left_bytes -= size_bytes
        return self._file.read(size_bytes)


class _Target:
    """The directory into which one archive is unpacked."""

    NAMELESS = "contents"

    def __init__(self, archive: Path, directory: Path, scratch: Path) -> None:
        self._archive = archive
        self._directory = directory
        earlier = [file for file in scratch.glob(f"{_PREFIX}*/**/*") if file.is_file()]
        self._count = len(earlier)
        self._size_bytes = sum(file.stat().st_size for file in earlier)

    def write(self, name: str, content: IO[bytes] | None) -> Iterator[None]:
        """Writes one file as a sparse file, yielding after each step. No name can escape the directory.

        Without `content`, as for a directory, the entry is only counted.
        """
        self._count += 1
        if self._count > MAX_FILES:
            raise SnapshotError(f"{self._archive} holds more than {MAX_FILES:,} files", _UNPACK_YOURSELF)
        if content is None:
            return
        parts = [part for part in PurePosixPath(name).parts if part.strip("/") not in ("", "..")]
        file = self._directory.joinpath(*parts or [self.NAMELESS])
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open("wb") as output:
            while piece := content.read(_STEP_BYTES):
                self._size_bytes += len(piece)
                if self._size_bytes > MAX_UNPACKED_BYTES:
                    bound = f"{MAX_UNPACKED_BYTES >> 30} GiB"
                    raise SnapshotError(f"{self._archive} unpacks to more than {bound}", _UNPACK_YOURSELF)
                if piece.count(0) == len(piece):
                    output.truncate(output.seek(len(piece), 1))
                else:
                    require_disk(self._directory, 2 * len(piece), f"unpacking {self._archive}")
                    output.write(piece)
                yield
