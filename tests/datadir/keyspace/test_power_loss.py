"""Power loss during a commit leaves the LMDB file with that commit or the previous one.

LMDB writes the data pages of a commit and syncs them, then writes and syncs the meta page that refers to
them; a test confirms this with strace. So a power loss leaves either the old meta page with any mix of old
and new data pages, or the new meta page with all new data pages. The tests open such files. One shows why
syncing is needed: the new meta page with some old data pages is a corrupt file.
"""

import random
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from miniraft.datadir.keyspace.lmdb_file import verify_store
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.storage.store import Bucket
from tests.support.pages import PAGE_BYTES
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import require
from tests.support.store_commits import commit_all

META_PAGES = (0, 1)


def flat(store):
    return {(bucket, key): value for bucket in Bucket for key, value in store.scan(bucket)}


def pages_of(content):
    return [content[start : start + PAGE_BYTES] for start in range(0, len(content), PAGE_BYTES)]


class CommitImages:
    """The file before and after one commit, and which pages it changed."""

    def __init__(self, before, after, state_before, state_after):
        self.before, self.after = pages_of(before), pages_of(after)
        self.state_before, self.state_after = state_before, state_after
        length = max(len(self.before), len(self.after))
        self.before += [None] * (length - len(self.before))
        self.after += [None] * (length - len(self.after))
        changed = [number for number in range(length) if self.before[number] != self.after[number]]
        self.meta = [number for number in changed if number in META_PAGES]
        self.data = [number for number in changed if number not in META_PAGES]

    def image(self, new_pages, new_meta, short=False):
        """Returns the file as it is if only `new_pages` reached the disk.

        Pages that were never written read as zeros; with `short`, trailing ones are cut off.
        """
        pages = [
            self.after[number]
            if number in new_pages
            or (new_meta and number in META_PAGES)
            or self.before[number] == self.after[number]
            else self.before[number]
            for number in range(len(self.after))
        ]
        while short and pages and pages[-1] is None:
            pages.pop()
        return b"".join(page or bytes(PAGE_BYTES) for page in pages)


def history(path, seed, commits=12):
    """Yields CommitImages of a store that grows, changes and is compacted."""
    random_ = random.Random(seed)
    store = LmdbStore(path)
    revision = 0
    state = flat(store)
    for _ in range(commits):
        before, state_before = path.read_bytes(), state
        for _ in range(random_.choice([1, 3, 30, 120])):
            revision += 1
            store.put(
                Bucket.KEY, revision.to_bytes(8, "big"), random_.randbytes(random_.choice([10, 300, 3000]))
            )
        for number in range(1, revision):
            if random_.random() < 0.3:
                store.delete(Bucket.KEY, number.to_bytes(8, "big"))
        store.put(Bucket.META, b"applied", revision.to_bytes(8, "big"))
        commit = store.begin_commit()
        assert path.read_bytes() == before  # only `write` changes the file
        commit.write()
        after = path.read_bytes()
        commit.finish()
        state = flat(store)
        yield CommitImages(before, after, state_before, state)
    store.close()


def assert_holds(path, image, expected):
    path.write_bytes(image)
    assert verify_store(path) == []
    store = LmdbStore(path)
    assert flat(store) == expected
    store.close()
    path.unlink()


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(4))
def test_every_mix_of_pages_holds_the_last_commit_or_the_one_before(tmp_path, seed):
    random_ = random.Random(seed)
    reused = 0
    for images in history(tmp_path / "db", seed):
        assert len(images.meta) == 1
        reused += sum(images.before[number] is not None for number in images.data)
        subsets = [set(), set(images.data), set(images.data[:1]), set(images.data[1:])]
        subsets += [{number for number in images.data if random_.random() < odds} for odds in (0.1, 0.5, 0.9)]
        for subset in subsets:
            for short in (False, True):
                image = images.image(subset, new_meta=False, short=short)
                assert_holds(tmp_path / "mixed", image, images.state_before)
        assert_holds(tmp_path / "mixed", images.image(set(images.data), new_meta=True), images.state_after)
    assert reused > 20  # otherwise page reuse was not tested


def test_the_store_is_writable_after_a_lost_commit(tmp_path):
    """Pages left by a lost commit do not affect later commits."""
    random_ = random.Random(5)
    for number, images in enumerate(history(tmp_path / "db", seed=9, commits=6)):
        subset = {page for page in images.data if random_.random() < 0.5}
        path = tmp_path / f"mixed{number}"
        path.write_bytes(images.image(subset, new_meta=False))
        store = LmdbStore(path)
        for key in range(50):
            store.put(Bucket.KEY, b"again%d" % key, bytes(500))
        commit_all(store)
        expected = images.state_before | {(Bucket.KEY, b"again%d" % key): bytes(500) for key in range(50)}
        store.close()
        assert_holds(path, path.read_bytes(), expected)


def test_with_syncing_off_a_power_failure_can_break_the_file(tmp_path):
    """Without a sync between them, the meta page may reach the disk before the data pages."""
    broken = total = 0
    for images in history(tmp_path / "db", seed=3, commits=6):
        for missing in images.data[:20]:
            path = tmp_path / "mixed"
            path.write_bytes(images.image(set(images.data) - {missing}, new_meta=True))
            total += 1
            broken += bool(verify_store(path))
    assert broken > total // 2


TRACED = """
import os, sys, threading
from pathlib import Path
from miniraft.storage.store import Bucket
from miniraft.datadir.keyspace.lmdb_store import LmdbStore

store = LmdbStore(Path(sys.argv[1]), unsafe_no_fsync=sys.argv[2] == "unsafe")
for number in range(4):
    for key in range(20):
        store.put(Bucket.KEY, b"%d-%d" % (number, key), os.urandom(3000))
    commit = store.begin_commit()
    thread = threading.Thread(target=commit.write)
    thread.start()
    thread.join()
    commit.finish()
store.close()
"""


def trace(path, mode):
    """Returns the operations on the file, in order.

    They are "pages", "sync", "meta" (a synced write of a meta page), "unsynced meta", "rename" and
    "folder sync".
    """
    require(shutil.which("strace") is not None, "strace", "install the package strace")
    calls = "trace=pwrite64,pwritev,writev,write,fdatasync,fsync,msync,openat,rename"
    options = ("-f", "-y", "-s", "0", "-qq")  # without -qq, a thread's exit splits the line of another's call
    finished = subprocess.run(
        ["strace", *options, "-e", calls, sys.executable, "-c", TRACED, str(path), mode],
        capture_output=True,
        text=True,
        timeout=PATIENCE_SECONDS,
        cwd=Path(__file__).parents[3],
        check=False,
    )
    require("ptrace" not in finished.stderr, "tracing", "allow ptrace here")
    assert finished.returncode == 0, finished.stderr[-2000:]
    events, synced_descriptors = [], set()
    for line in finished.stderr.splitlines():
        if f"{path}.tmp>" in line or f"<{path.parent}>" in line or f"{path}>" in line or "rename(" in line:
            if match := re.search(r"openat\(.*= (\d+)<", line):
                synced_descriptors.discard(match[1])
                if "O_DSYNC" in line:
                    synced_descriptors.add(match[1])
            elif "rename(" in line:
                events.append("rename")
            elif match := re.search(r"f(?:data)?sync\((\d+)<([^>]*)>", line):
                events.append("sync" if match[2] != str(path.parent) else "folder sync")
            elif match := re.search(r"pwrite64\((\d+)<.*, 120, \d+\)", line):
                events.append("meta" if match[1] in synced_descriptors else "unsynced meta")
            elif "write" in line and events[-1:] != ["pages"]:
                events.append("pages")
    return events


@pytest.mark.programs
def test_lmdb_syncs_data_pages_before_it_writes_the_meta_page(tmp_path):
    commit = ["pages", "sync", "meta"]
    events = trace(tmp_path / "db", "safe")
    assert events == [*commit, "rename", "folder sync", *commit * 4]


@pytest.mark.programs
def test_the_trace_shows_when_nothing_is_synced(tmp_path):
    events = trace(tmp_path / "db", "unsafe")
    assert events[-1:] == ["unsynced meta"]
    assert "sync" not in events[events.index("folder sync") :]
