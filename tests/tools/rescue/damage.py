"""Damages a copy of a data directory as disks and people do."""

import os
import shutil
from contextlib import closing

from miniraft.etcd_files.salvage.files import File
from miniraft.etcd_files.salvage.pages import BoltPages
from miniraft.storage.log.recovery import end_of_nonzero
from miniraft.tools.rescue.reading.buckets import place_of
from tests.tools.rescue.ageing import database_of

PAGE = 4096
_KINDS = {"zeros in db": 5, "noise in db": 5, "cut db": 2, "missing db": 2, "stale db": 2, "lost commit": 4}
_KINDS |= {"unfinished commit": 1, "zeros in log": 3, "noise in log": 3, "cut log": 1.5}
_KINDS |= {"missing log file": 1.5, "missing snap files": 1, "foreign root": 2}  # weights


def overwrite(path, offset, data):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def damage(data, aged, member, random):
    """Does one kind of damage; returns its name, or None if there was nothing left to damage."""
    (kind,) = random.choices([*_KINDS], [*_KINDS.values()])
    segments = sorted(data.glob("member/wal/*.wal"))
    file = random.choice(segments or [data / "none"]) if "log" in kind else database_of(data)
    written = end_of_nonzero(file.read_bytes(), 0) if file.exists() else 0
    if kind == "missing snap files":
        return kind if [snap.unlink() for snap in [*data.glob("member/snap/*.snap")]] else None
    if not written:
        return None
    if kind.startswith(("zeros", "noise")):
        size = random.choice([512, PAGE, PAGE, PAGE, 4 * PAGE, 16 * PAGE])
        offset = random.choice([0, written - 1, *(random.randrange(written) for _ in range(8))])
        offset -= offset % min(size, PAGE)
        size = min(size, file.stat().st_size - offset)
        overwrite(file, offset, bytes(size) if kind.startswith("zeros") else random.randbytes(size))
    elif kind.startswith("cut"):
        os.truncate(file, random.randrange(written) // (unit := random.choice([1, PAGE])) * unit)
    elif kind.startswith("missing"):
        file.unlink()
    elif kind == "stale db":
        shutil.copy(aged.stale[member], file)
    elif kind == "foreign root":
        return kind if aged.system != "miniraft" and _replace_root(file, random) else None
    else:
        return (
            kind if _mix_commits(file, aged.earlier[member], database_of(member.data), kind, random) else None
        )
    return kind


def _replace_root(path, random):
    """A lost write leaves in the root's page what was there before: mostly a branch, or a last leaf."""
    with closing(File(path, "db")) as file:
        pages = BoltPages(file, PAGE, file.read(0, 2 * PAGE))
        buckets = pages.node(random.choice(pages.heads).root) if pages.heads else None
        nodes = {number: pages.node(number) for number in range(2, file.size_bytes // PAGE)}
    root = next((pair for pair in buckets.pairs if pair and pair.key == b"key"), None) if buckets else None
    nodes = {number: node for number, node in nodes.items() if node and node.pairs and node.pairs[-1]}
    leaves = [number for number, node in nodes.items() if place_of(node.pairs[-1].key)]
    newest = sorted(leaves, key=lambda number: nodes[number].pairs[-1].key)[-6:]
    if root and newest:
        branches = [number for number, node in nodes.items() if node.children]
        overwrite(path, root.offset, random.choice(newest + branches).to_bytes(8, "little"))
    return bool(root and newest)


def _mix_commits(file, earlier, original, kind, random):
    """Takes back pages of the last commit. If it is unfinished, its meta page is among them."""
    new = original.read_bytes()
    old = next((copy for copy in reversed(earlier) if copy[: 2 * PAGE] != new[: 2 * PAGE]), None)
    if old is None or file.read_bytes() != new:
        return False
    old = old.ljust(len(new), b"\0")
    changed = [at for at in range(2 * PAGE, len(new), PAGE) if old[at : at + PAGE] != new[at : at + PAGE]]
    taken_back = (
        random.sample(changed, random.choice([1, random.randint(1, len(changed)), len(changed)]))
        if changed
        else []
    )
    for offset in taken_back + [0, PAGE] * (kind == "unfinished commit"):
        overwrite(file, offset, old[offset : offset + PAGE])
    return bool(taken_back)
