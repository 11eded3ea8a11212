"""Reads a log that etcd has repaired.

At startup, etcd takes a gap in its last segment for a torn write. It keeps the whole file as
NAME.wal.broken, and truncates the segment there. If that has cost committed entries, every later start writes
others with the same indexes, which the member skips as long as its database is ahead.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.raft.entry import EntryKind
from miniraft.tools.rescue.evidence import MemberLog
from miniraft.tools.rescue.reading.logs import LogFiles, is_clients_write

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.etcd_files.salvage.files import File
    from miniraft.storage.log.segment import Segment
    from miniraft.tools.rescue.reading.logs import LogCandidate


def repaired_log(directory: str, files: dict[Segment, File], cut: Segment, broken: File) -> LogFiles:
    """Returns the log to use for a member whose segment `cut` was truncated by etcd and kept as `broken`.

    That is the log from before the repair, unless the member has since accepted other writes. Raises OSError.

    For example, `broken` has puts in the entries 3 to 6, and etcd has truncated the segment after entry 3.
    Which log we use depends on what the member has written since:

    - It has written nothing, or only the empty entries with which new leaders begin. We use the entries 3 to
      6 of `broken`, followed by any entries from 7 on that the repaired log has.
    - It has written a client's put as entry 4, in a new term, although the old entry 4 was committed. The two
      histories cannot be merged. We use the repaired log, and the report names `broken` as a doubt.
    - It has replaced only entries that were never committed, or has received the same entries again and gone
      on. Nothing was lost, so we use the repaired log.

    If the end of `broken` is unreadable, we cannot tell how many entries followed entry 6. We then use
    `broken` alone, unless the repaired log has new writes.
    """
    later = LogFiles(directory, files, is_repaired=cut == max(files))
    earlier_files = {segment: file for segment, file in files.items() if segment < cut} | {cut: broken}
    before, after = MemberLog(directory, is_etcds=True), MemberLog(directory, is_etcds=True)
    terms = {
        found.entry.index: (found.entry.term, found.is_committed)
        for found in LogFiles(directory, earlier_files).entries(cut.first_index, before)
    }
    has_replaced = False  # the repaired log has another entry than `broken` at some index
    has_lost_commits = False  # one of the replaced entries was committed
    has_other_writes = False  # one of the replacements is a client's write
    has_gone_on = False  # a write or a membership change lies beyond the end of `broken`
    for entry, _, _ in later.entries(cut.first_index, after):
        term, is_committed = terms.get(entry.index, (entry.term, False))
        has_replaced |= term != entry.term
        has_lost_commits |= term != entry.term and is_committed
        is_write = entry.kind == EntryKind.NORMAL and is_clients_write(entry)
        has_other_writes |= is_write and term != entry.term
        has_gone_on |= entry.index > before.last_index and (is_write or entry.kind == EntryKind.CONFIG_CHANGE)
    if before.bad_end and not (has_gone_on or has_other_writes):
        # Nothing shows how many entries the damage has cost, so no later one can be put after them.
        earlier = LogFiles(directory, earlier_files)
        earlier.facts.broken_file = broken.name
        return earlier
    later.facts.has_lost_end = bool(before.bad_end)
    if has_lost_commits and has_other_writes:
        later.facts.abandoned_file = broken.name
    elif has_lost_commits or (after.last_index <= before.last_index and not has_replaced):
        return _Spliced(directory, earlier_files, later, broken.name)
    return later


class _Spliced(LogFiles):
    """The log before the repair, and then the later entries that go beyond it."""

    def __init__(self, directory: str, files: dict[Segment, File], later: LogFiles, broken_name: str) -> None:
        super().__init__(directory, files)
        self._later = later
        self.facts.broken_file = broken_name

    def entries(self, index: int, facts: MemberLog) -> Iterator[LogCandidate]:
        yield from super().entries(index, facts)
        after, last_index = MemberLog(facts.directory, is_etcds=True), facts.last_index
        yield from (
            later for later in self._later.entries(last_index, after) if later.entry.index > last_index
        )
        if after.last_index > last_index:
            facts.last_term = after.last_term
            facts.last_index = after.last_index
            facts.commit = after.commit
