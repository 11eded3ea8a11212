"""Prints some of a snapshot's keys, by which `miniraft backup` recognises its history in a running cluster.

It runs as a process, with the file as its argument. The output is a JSON list. Each item has a key and the
SHA-256 of its value, both in hexadecimal, and the key's creation revision, last revision and version.
"""

from __future__ import annotations

import hashlib
import json
import sys
from pathlib import Path

from miniraft.etcd_files.snapshot.opening import open_contents
from miniraft.pb.kv_pb2 import KeyValue

_CANDIDATES = 1000  # at each end of the history; most may be replaced or deleted later in the file
_MORE_CANDIDATES = 10  # the factor for each further reading; all keys at once could take too much memory
_WITNESSES = 8  # from each end

Witness = tuple[str, str, int, int, int]


def witnesses_in(file: Path, max_candidates: int = _CANDIDATES) -> list[Witness]:
    """Returns some of the oldest keys, which tend to last, and of the newest, which differ between histories.

    Keys with a lease are left out, so the list is empty if no other exists. Raises the errors of
    `open_contents`.
    """
    oldest: dict[bytes, Witness] = {}
    newest: dict[bytes, Witness] = {}
    has_passed_over = False
    with open_contents(file) as contents:
        for _, values in contents.runs(b"key"):
            for pair in map(KeyValue.FromString, values):
                oldest.pop(pair.key, None)
                newest.pop(pair.key, None)
                if not pair.version or pair.lease:  # a deletion has no version
                    continue
                digest = hashlib.sha256(pair.value).hexdigest()
                candidates = oldest if len(oldest) < max_candidates else newest
                candidates[pair.key] = (
                    pair.key.hex(),
                    digest,
                    pair.create_revision,
                    pair.mod_revision,
                    pair.version,
                )
                if len(newest) > max_candidates:
                    del newest[next(iter(newest))]
                    has_passed_over = True
    by_age = sorted([*oldest.values(), *newest.values()], key=lambda witness: witness[3])
    if has_passed_over and not by_age:  # all were deleted, as when a long queue has been drained
        return witnesses_in(file, max_candidates * _MORE_CANDIDATES)
    return [*dict.fromkeys([*by_age[:_WITNESSES], *by_age[-_WITNESSES:]])]


if __name__ == "__main__":
    json.dump(witnesses_in(Path(sys.argv[1])), sys.stdout)
