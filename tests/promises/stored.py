"""The recorded data of each released format (record.py), and ways to look at a data directory."""

import functools
import json
import tarfile
from contextlib import ExitStack, closing
from pathlib import Path

from miniraft.datadir.directory import DataDirectory
from miniraft.storage.store import Bucket

DATA = Path(__file__).with_name("data")
# A number; for a later release that wrote the same format, followed by its commit
FORMATS = sorted(path.name.removesuffix(".tar.xz").removeprefix("format-") for path in DATA.glob("format-*"))
BUMPED = "7, restored"  # stands for a number: the directories of format 7 that a restore has written
_FIRST_BYTES = 1 << 20  # the rest of a log segment of the test data is preallocated space


@functools.cache
def _archive(number):
    name = "bump-format-7" if number == BUMPED else f"format-{number}"
    with tarfile.open(DATA / f"{name}.tar.xz") as archive:
        return {
            entry.name: archive.extractfile(entry).read(_FIRST_BYTES) for entry in archive if entry.isfile()
        }


def unpack(number, directory):
    """Writes the files of a format into a directory, and returns the directory."""
    write_files(_archive(number), directory)
    return directory


def expected(number, name):
    """Returns what the release answered for `killed`, `joined` or `snapshot`."""
    return json.loads(_archive(number)[f"{name}.json"])


def files_in(directory):
    """Returns the contents of each file by its relative path, and None for each directory. Omits the lock."""
    files = {}
    for path in sorted(directory.rglob("*")):
        if path.is_dir():
            files[str(path.relative_to(directory))] = None
        elif path.name != "lock":
            with path.open("rb") as file:
                files[str(path.relative_to(directory))] = file.read(_FIRST_BYTES)
    return files


def write_files(files, directory):
    """The reverse of `files_in`."""
    for name, data in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        if data is None:
            (directory / name).mkdir(exist_ok=True)
        else:
            (directory / name).write_bytes(data)


def opened(root, wal=None):
    """Opens a directory as a start does. Returns its log, and the pairs of each bucket."""
    with ExitStack() as stack:
        directory = DataDirectory(root, wal)
        stack.callback(directory.release)
        log, recovered = directory.open_log()
        log.close()
        store = stack.enter_context(closing(directory.open_keyspace(recovered)))
        return recovered, {bucket: dict(store.scan(bucket)) for bucket in Bucket}
