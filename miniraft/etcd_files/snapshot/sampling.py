"""Prints some of a snapshot's keys, by which `miniraft backup` recognises its history in a running cluster.

It runs as a process, with the file as its argument. The output is a JSON list. Each item has a key and the
SHA-256 of its value, both in hexadecimal, and the key's creation revision, last revision and version.

Most of the keys are drawn evenly from the whole snapshot, so that they show how much of it is left. A few are
the oldest, which tend to last, and a few are the newest, which alone differ after a restore.
"""

from __future__ import annotations

import hashlib
import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from miniraft.etcd_files.snapshot.opening import open_contents
from miniraft.pb.kv_pb2 import KeyValue

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

_CANDIDATES = 1000  # of each kind; most may be replaced or deleted later in the file
_MORE_CANDIDATES = 10  # the factor for each further reading; all keys at once could take too much memory
_KEYS_FROM_EACH_END = 8
_KEYS_FROM_THE_WHOLE = 48
_TICKET_BYTES = 8

SampledKey = tuple[str, str, int, int, int]


def sample_of(
    read_history: Callable[[], Iterable[KeyValue]], max_candidates: int = _CANDIDATES
) -> list[SampledKey]:
    """Returns some of the keys that exist at the end of a history, which it may read several times.

    Keys with a lease are left out, so the list is empty if no other exists.
    """
    oldest: dict[bytes, SampledKey] = {}
    newest: dict[bytes, SampledKey] = {}
    # All keys whose ticket is below the limit. The limit is halved whenever they become too many.
    drawn: dict[bytes, SampledKey] = {}
    limit = full_limit = 256**_TICKET_BYTES
    for pair in read_history():
        for candidates in (oldest, newest, drawn):
            candidates.pop(pair.key, None)
        if not pair.version or pair.lease:  # a deletion has no version
            continue
        digest = hashlib.sha256(pair.value).hexdigest()
        described = (pair.key.hex(), digest, pair.create_revision, pair.mod_revision, pair.version)
        (oldest if len(oldest) < max_candidates else newest)[pair.key] = described
        if len(newest) > max_candidates:
            del newest[next(iter(newest))]
        if _ticket(pair.key) < limit:
            drawn[pair.key] = described
        if len(drawn) > max_candidates:
            limit //= 2
            drawn = {key: kept for key, kept in drawn.items() if _ticket(key) < limit}
    if limit < full_limit and len(drawn) < _KEYS_FROM_EACH_END:  # as when a long queue has been drained
        return sample_of(read_history, max_candidates * _MORE_CANDIDATES)
    by_age = sorted([*oldest.values(), *newest.values()], key=lambda described: described[3])
    from_the_whole = [drawn[key] for key in sorted(drawn, key=_ticket)[:_KEYS_FROM_THE_WHOLE]]
    return [*dict.fromkeys([*by_age[:_KEYS_FROM_EACH_END], *by_age[-_KEYS_FROM_EACH_END:], *from_the_whole])]


def _ticket(key: bytes) -> int:
    """Returns a number that looks random, but is the same for each version of a key."""
    return int.from_bytes(hashlib.blake2b(key, digest_size=_TICKET_BYTES).digest())


def _history_in(file: Path) -> Iterator[KeyValue]:
    with open_contents(file) as contents:
        for _, values in contents.runs(b"key"):
            yield from map(KeyValue.FromString, values)


if __name__ == "__main__":
    json.dump(sample_of(lambda: _history_in(Path(sys.argv[1]))), sys.stdout)
