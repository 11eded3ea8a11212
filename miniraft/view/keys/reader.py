"""Reads keys, values and history for the web UI's key browser. Each call blocks, and does bounded work.

Results are paginated: if one has `next`, the web UI sends that back to get the following page. A folder is a
key prefix that ends in a slash.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, TypeVar

from miniraft.cli.keys.selection import Selection
from miniraft.client import CompactedError, Keys, PermissionDeniedError, prefix
from miniraft.client.undo.earlier_revisions import kept_revisions
from miniraft.common.deployment import container_deployment
from miniraft.tools.du.reading import MAX_REPLAYED_CHANGES, MAX_REPLAYED_FILE_BYTES, survey
from miniraft.view.keys import shown

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from miniraft.cli.options import Options
    from miniraft.client import Client, KeyValue
    from miniraft.common.progress import OnProgress
    from miniraft.view.keys.lines import Lines
    from miniraft.view.keys.shown import Fields

Item = TypeVar("Item")

PAGE_KEYS = 200
PAGE_REVISIONS = 20
TABLE_ROWS = 25
SLICE_SECONDS = 0.5  # after which a listing or a search answers with what it has
_SLICE_PER_FIRST_PAGE = 10
_NAMED_KEYS = 3  # of a revision
# How far back changes are looked for, in revisions; `du/reading.py` says what that costs etcd.
_FIRST_SPAN, _SPAN_IF_LARGE = 100, 1000


@dataclass
class _Revision:
    revision: int
    puts: int = 0
    deletions: int = 0
    # The first few: the key, whether it was deleted, and the value if that may be shown
    keys: list[tuple[bytes, bool, bytes | None]] = field(default_factory=list)


class Reader:
    """Answers the key browser's requests with a client, whose errors it passes on.

    With `lists_values`, tables and changes include the beginning of each value, unless authentication is on.
    """

    def __init__(self, client: Client, lines: Lines, *, lists_values: bool = False) -> None:
        self._client = client
        self._lines = lines
        self._lists_values = lists_values

    def folder(self, folder: bytes, start: bytes, progress: OnProgress) -> Fields:
        """Returns a page of the keys and subfolders directly in a folder, from the key `start` on."""
        entries = []
        for entry, is_late in _timed(self._client.list_folder(folder, start=start), progress):
            entries.append(shown.named(entry.key, folder) | {"isFolder": entry.is_folder})
            if len(entries) == PAGE_KEYS or is_late:
                return {"entries": entries, "next": _after(entry.key, is_folder=entry.is_folder)}
        return {"entries": entries, "next": None}

    def search(self, text: bytes, start: bytes, progress: OnProgress, *, is_anywhere: bool) -> Fields:
        """Returns a page of the keys that begin with `text`, from the key `start` on.

        With `is_anywhere`, it returns instead the keys that contain `text` after their first byte.
        """
        whole = prefix(b"" if is_anywhere else text)
        entries = []
        read = 0
        last = None
        pairs = self._client.scan(Keys(max(whole.start, start), whole.end), keys_only=True)
        for pair, is_late in _timed(pairs, progress):
            read += 1
            if not is_anywhere or pair.key.find(text) > 0:
                entries.append(shown.named(pair.key))
            if len(entries) == PAGE_KEYS or is_late:
                last = pair.key
                break
        return {"entries": entries, "read": read, "next": last and _after(last, is_folder=False)}

    def about(self, folder: bytes) -> Fields:
        """Returns the number of keys in a folder."""
        count = self._client.get_range(prefix(folder), count_only=True).total
        return {"path": shown.path(folder), "keys": count, "tableRows": TABLE_ROWS}

    def table(self, folder: bytes) -> Fields:
        """Returns the first keys in a folder and below, with their sizes and versions."""
        found = self._client.get_range(prefix(folder), limit=TABLE_ROWS)
        with_value = self._shows_values()
        return {
            "rows": [shown.row(entry, folder, with_value=with_value) for entry in found],
            "keys": found.total,
        }

    def has_authentication(self) -> bool:
        """Returns whether authentication is on."""
        return self._client.auth.enabled()

    def _shows_values(self) -> bool:
        """Returns whether listings may include values: only with `lists_values`, and authentication off.

        Call it after reading the values, in case authentication was turned on meanwhile.
        """
        return self._lists_values and not self.has_authentication()

    def versions(self, key: bytes, revision: int) -> Fields:
        """Returns a page of the puts of a key, from a revision (0: now) back to its creation.

        The revision before a put has the previous one, so this needs no replay of the history.
        """
        found: list[KeyValue] = []
        answer: Fields = {"path": shown.path(key), "next": None, "isCompacted": False}
        try:
            while pair := next(iter(self._client.get_range(key, revision=revision, keys_only=True)), None):
                if len(found) == PAGE_REVISIONS:
                    answer["next"] = revision
                    break
                found.append(pair)
                if pair.version == 1:
                    break
                revision = pair.mod_revision - 1
        except CompactedError:
            answer["isCompacted"] = True
        return answer | {"versions": list(map(shown.version, found))}

    def value(self, key: bytes, revision: int) -> Fields:
        """Returns a key's value at a revision, its diff from the previous one, and commands to copy."""
        selection, lines = Selection(key, is_prefix=False), self._lines
        try:
            pair = self._client.get(key, revision=revision)
        except CompactedError:  # which keeps the last put of each key
            requested, revision = revision, kept_revisions(self._client, selection.keys)[0]
            pair = self._client.get(key, revision=revision)
            if pair is None or pair.mod_revision > requested:
                raise
        if pair is None:
            return {"ok": False, "message": f"the key did not exist at revision {revision}"}
        before = None
        with suppress(CompactedError):
            before = self._client.get(key, revision=pair.mod_revision - 1) if pair.version > 1 else None
        return shown.value(pair, before) | {
            "revert": lines.revert(selection, revision),
            "get": lines.command(selection, "get", "--rev", str(revision), "--print-value-only"),
        }

    def changes(self, selection: Selection, before: int, progress: OnProgress, *, with_puts: bool) -> Fields:
        """Returns a page of the revisions below `before` (0: no limit) that changed the keys, newest first.

        Without `with_puts`, only deletions count.
        """
        compacted, newest = kept_revisions(self._client, selection.keys)
        longest = MAX_REPLAYED_CHANGES if self._is_small() else _SPAN_IF_LARGE
        oldest, last = max(compacted + 1, newest - longest + 1), min(before - 1, newest) if before else newest
        found: list[_Revision] = []
        span = _FIRST_SPAN
        while last >= oldest and len(found) <= PAGE_REVISIONS:
            first = max(oldest, last - span + 1)
            found += reversed(self._replay(selection.keys, range(first, last + 1), with_puts, progress))
            last, span = first - 1, 10 * span
        with_values = self._shows_values()
        rows = [
            self._row(selection, revision, with_values=with_values) for revision in found[:PAGE_REVISIONS]
        ]
        return {
            "changes": rows,
            "next": rows[-1]["revision"] if len(found) > PAGE_REVISIONS else None,
            "oldest": oldest,
            "compacted": compacted,
            "history": self._lines.command(selection, "history"),
        }

    def _is_small(self) -> bool:
        with suppress(PermissionDeniedError):
            return self._client.maintenance.status().db_size_in_use <= MAX_REPLAYED_FILE_BYTES
        return False

    def _replay(self, keys: Keys, revisions: range, with_puts: bool, progress: OnProgress) -> list[_Revision]:
        found: dict[int, _Revision] = {}
        with self._client.history(keys, start=revisions.start, progress=progress) as changes:
            for change in changes:
                if change.revision not in revisions:
                    break
                if not (with_puts or change.deleted):
                    continue
                summary = found.setdefault(change.revision, _Revision(change.revision))
                summary.deletions += change.deleted
                summary.puts += not change.deleted
                if len(summary.keys) < _NAMED_KEYS:
                    data = change.pair.value if self._lists_values and not change.deleted else None
                    summary.keys.append((change.key, change.deleted, data))
        return list(found.values())

    def _row(self, selection: Selection, revision: _Revision, *, with_values: bool) -> Fields:
        """Returns one revision's row in the list of changes, with the command that reverts it.

        An accident may span many revisions, so the command covers the whole selection, except after one put.
        """
        if (revision.puts, revision.deletions) == (1, 0):
            selection = Selection(revision.keys[0][0], is_prefix=False)
        flags = [] if revision.puts else ["--only-deleted"]
        return asdict(revision) | {
            "keys": [
                shown.named(key)
                | {"isDeleted": is_deleted}
                | (shown.brief(key, data) if with_values and data is not None else {})
                for key, is_deleted, data in revision.keys
            ],
            "revert": self._lines.revert(selection, revision.revision - 1, *flags),
            "isOfFolder": selection.is_prefix,
        }

    def usage(self, folder: bytes, progress: OnProgress) -> Fields:
        """Returns the space that the keys in a folder use, as `miniraft du` does. It reads all of them."""
        return shown.usage_fields(survey(self._client, folder, progress=progress))

    def findings(self, urls: Sequence[str], options: Options) -> Fields:
        """Runs doctor and returns its report. It skips the hash comparison, which reads all data."""
        from miniraft.tools.doctor import DoctorSettings, Tls, examine

        cacert, cert, key = (options[name] or None for name in ("cacert", "cert", "key"))
        tls = Tls(cacert, cert, key, not options["insecure-skip-tls-verify"], options.server_name)
        settings = DoctorSettings(tls, hashes=False, container=container_deployment(os.environ))
        report = examine(self._client, urls, settings, self._lines.remedy)
        return asdict(report) | {
            "findings": [asdict(found) | {"instructions": found.instructions()} for found in report.findings],
            "unchecked": list(map(str, report.unchecked)),
            "doctor": self._lines.doctor(),
        }


def _timed(items: Iterable[Item], progress: OnProgress) -> Iterator[tuple[Item, bool]]:
    """Yields each item, and whether the request's time slice is used up.

    For a first page etcd counts all later keys. If that is slow, slices get longer, so that there are fewer.
    """
    began, until = time.monotonic(), 0.0
    for item in items:
        now = time.monotonic()
        until = until or now + max(SLICE_SECONDS, _SLICE_PER_FIRST_PAGE * (now - began))
        progress(0, 1)  # raises if the work is stopped
        yield item, now > until


def _after(key: bytes, *, is_folder: bool) -> str | None:
    """Returns the key, in hexadecimal, at which a listing continues after this key or folder.

    Returns None at the end of the keyspace. Skips keys that differ only beyond MAX_KEY_BYTES.
    """
    if not is_folder and len(key) < shown.MAX_KEY_BYTES:
        return (key + b"\0").hex()
    end = prefix(key[: shown.MAX_KEY_BYTES]).end
    return None if end == b"\0" else end.hex()
