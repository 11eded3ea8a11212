"""Reads a keyspace page by page, to find what takes up its space.

A page has at most 1,000 keys and about 4 MB. Replaying history is expensive for etcd: for every 1,000
revisions that it sends, it reads all later ones.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from miniraft.cli.keys import kubernetes
from miniraft.cli.keys.roots import find_roots
from miniraft.client import PermissionDeniedError, prefix
from miniraft.client.undo.earlier_revisions import kept_revisions
from miniraft.common.progress import OnProgress, no_progress
from miniraft.tools.du.totals import File, Usage

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.client import Client, KeyValue

# For each 1,000 revisions that a watch replays, etcd reads all later ones of all keys, and writes wait.
# It is also slow to send many small changes.
MAX_REPLAYED_CHANGES = 10_000
MAX_REPLAYED_FILE_BYTES = 100_000_000
_FIRST_SAMPLE_REVISIONS, _SAMPLE_GROWTH = 32, 4
_KEYS_BETWEEN_REPORTS = 1000


def survey(
    client: Client,
    base: bytes,
    depth: int = 1,
    *,
    exact: bool | None = None,
    progress: OnProgress = no_progress,
) -> Usage:
    """Returns the usage below a prefix. Raises what the client raises.

    `exact` replays the history, instead of estimating it; None does so if that is cheap for the server. Keys
    are grouped by `depth` levels of / below the prefix `base`.
    """
    main, further = find_roots(client)
    keys, usage = prefix(base), Usage(base, depth, tuple(dict.fromkeys((kubernetes.ROOT, *main, *further))))
    with suppress(PermissionDeniedError):
        status = client.maintenance.status()
        alarms = frozenset(kind for kind in ("NOSPACE", "CORRUPT") if kind in "".join(status.errors))
        usage.file = File(status.db_size, status.db_size_in_use, alarms)
    usage.compact_revision, usage.revision = kept_revisions(client, keys)
    is_small = usage.file is not None and usage.file.in_use_bytes <= MAX_REPLAYED_FILE_BYTES
    is_short = usage.revision - usage.compact_revision <= MAX_REPLAYED_CHANGES
    may_replay = is_small and is_short if exact is None else exact
    count = client.get_range(keys, count_only=True, revision=usage.revision).total
    created = 0
    for done, (old, new) in enumerate(_then_and_now(client, usage)):
        usage.add_key(old, new)
        if old is None:
            created += 1
        if not done % _KEYS_BETWEEN_REPORTS:
            progress(min(done, count), (1 + may_replay) * (count + 1))
    # A revision may have many changes.
    if may_replay and (exact or created + usage.total().history_revisions <= MAX_REPLAYED_CHANGES):
        _count_history(client, usage, lambda done, total: progress(total + done, 2 * total))
    elif exact is None:
        _sample_short_lived(client, usage)
    progress(1, 1)
    return usage


def _then_and_now(client: Client, usage: Usage) -> Iterator[tuple[KeyValue | None, KeyValue | None]]:
    """Yields each key's pair at the compacted revision, and its current one; None where it is missing."""
    keys = prefix(usage.base)
    then = iter(client.scan(keys, revision=usage.compact_revision) if usage.compact_revision else ())
    old = next(then, None)
    for new in client.scan(keys, revision=usage.revision):
        while old is not None and old.key < new.key:
            yield old, None
            old = next(then, None)
        if old is not None and old.key == new.key:
            yield old, new
            old = next(then, None)
        else:
            yield None, new
    while old is not None:
        yield old, None
        old = next(then, None)


def _count_history(client: Client, usage: Usage, progress: OnProgress) -> None:
    """Replaces the estimated history with an exact count, by replaying all changes since the compaction.

    Each change turns the previous value into history, and a deletion is history itself.
    """
    usage.forget_history()
    first = usage.compact_revision + 1
    with client.history(prefix(usage.base), start=first, previous=True, progress=progress) as changes:
        for change in changes:
            if change.revision > usage.revision:
                break
            if change.previous is not None:
                usage.add_history(change.key, 1, len(change.key) + len(change.previous.value))
            if change.deleted:
                usage.add_history(change.key, 1, len(change.key))
        # A compaction in between has taken a part of what was to be counted.
        usage.is_exact = not changes.compact_revision


def _sample_short_lived(client: Client, usage: Usage) -> None:
    """Estimates the keys that were created and deleted since the compaction, which no listing shows.

    A replay costs etcd as much as was written after its start. So the sample is of the last revisions, and it
    grows only while the next one will be within the limits. In a full database, they are what filled it.
    """
    kept = usage.revision - max(usage.compact_revision, 1)
    longest = min(kept, MAX_REPLAYED_CHANGES)
    if usage.file is not None:  # the revisions of keys outside the prefix are read too
        longest = min(longest, max(kept * MAX_REPLAYED_FILE_BYTES // max(usage.file.in_use_bytes, 1), 1))
    sample, is_cheap = Usage(usage.base, usage.depth, usage.roots), True
    while is_cheap and usage.sampled_revisions < longest:
        span = min(_SAMPLE_GROWTH * usage.sampled_revisions or _FIRST_SAMPLE_REVISIONS, longest)
        sample = Usage(usage.base, usage.depth, usage.roots)
        usage.sampled_revisions = span
        count = size_bytes = 0
        with client.history(prefix(usage.base), start=usage.revision - span + 1, previous=True) as changes:
            for change in changes:
                if change.revision > usage.revision:
                    break
                pair = change.previous if change.deleted else change.pair
                own_bytes = len(change.key) + (len(pair.value) if pair else 0)
                count, size_bytes = count + 1, size_bytes + own_bytes
                if change.deleted and pair and pair.create_revision > usage.compact_revision:
                    sample.add_history(pair.key, pair.version + 1, pair.version * own_bytes + len(pair.key))
        is_cheap = (
            _SAMPLE_GROWTH * max(count / MAX_REPLAYED_CHANGES, size_bytes / MAX_REPLAYED_FILE_BYTES) <= 1
        )
    usage.add_short_lived(sample)
