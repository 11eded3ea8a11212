"""Plain data that describes what the damaged files still hold, and what is in doubt.

- A *record* is one put or deletion in the bucket `key`. Its *place* is its revision and its position within
  that revision, as one number. Its *mark* is a hash of key and value, which finds the same put in the log.
- A *state* is a database as one commit left it. A file has several, because old pages remain in it.
- A *gap* is a span of places whose records are lost, or of log indexes whose entries are lost.
- A *loose* record is one found by scanning all pages of a file, whether or not a tree reaches them.
- A *doubt* is a note for the user about something that may be missing or wrong in the rescued keyspace.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from miniraft.etcd_files.log.membership import Membership
    from miniraft.raft.entry import Entry

# A place in the bucket `key` is a number: the revision, and below it the position within that revision.
_SUB_BITS = 64
END = 1 << 127  # after every place
Span = tuple[int, int]  # of places or log indexes: the first, and the one after the last


def first_place(revision: int) -> int:
    """Returns the place of a revision's first change."""
    return revision << _SUB_BITS


def revision_at(place: int) -> int:
    """Returns the revision that a place belongs to."""
    return place >> _SUB_BITS


def without(spans: Iterable[Span], removed: Iterable[Span]) -> list[Span]:
    """Returns the parts of `spans` that are not in `removed`. Both are ascending and do not overlap."""
    left = []
    cuts = [*removed]
    position = 0
    for first, end in spans:
        start = first
        while position < len(cuts) and cuts[position][0] < end:
            cut_start, cut_end = cuts[position]
            if start < cut_start:
                left.append((start, cut_start))
            start = max(start, cut_end)
            if cut_end > end:
                break
            position += 1
        if start < end:
            left.append((start, end))
    return left


def span_with(spans: list[Span], number: int) -> Span | None:
    """Returns the span that contains `number`, or None. `spans` must be ascending."""
    position = bisect_right(spans, (number, 2 * END)) - 1
    return spans[position] if position >= 0 and number < spans[position][1] else None


def overlaps(spans: list[Span], other: Span) -> bool:
    """Whether `other` overlaps any of `spans`, which must be ascending."""
    position = bisect_right(spans, (other[1] - 1, 2 * END)) - 1
    return position >= 0 and other[0] < spans[position][1]


def mark_of(key: bytes, value: bytes) -> int:
    """Returns the hash by which a put in a log is matched with its record in a database."""
    return hash((key, value))


class Record(NamedTuple):
    """One change of a key, as the bucket `key` stores it."""

    place: int
    stored_key: bytes
    key: bytes
    pair: bytes
    mark: int  # 0 for a deletion
    has_zeros: bool  # a sector of the file within its value is all zeros


@dataclass(eq=False)
class State:
    """A database as one commit left it. Invariant: outside `gaps`, none of its records is lost."""

    file: str
    which: str  # "last commit", "previous commit", ...
    # The index of the last log entry that the database contains.
    index: int
    # The term of that entry, or 0 for etcd 3.4, which does not store it.
    term: int
    # A compaction has begun up to this revision, so records may have been dropped.
    compacted: int
    # A compaction has finished up to this revision, so all records that it drops are gone.
    finished: int
    # The highest revision that can be read.
    revision: int
    gaps: list[Span]
    # The contents of each intact bucket, except `key`.
    buckets: dict[Bucket, dict[bytes, bytes]]
    # Yields the records from a given revision on. It may begin a little earlier.
    records: Callable[[int], Iterator[Record]]
    # The last few puts, oldest first.
    last_puts: list[Record] = field(default_factory=list)
    has_checksums: bool = False
    is_last_commit: bool = False
    # Whether a meta page leads to this state. Otherwise it was found by scanning the file.
    is_reached: bool = True
    # If this state was made by leaving out the newest revisions of another, that other state.
    rewound_from: State | None = None

    @property
    def has_lost_end(self) -> bool:
        """Whether the state's newest revisions are lost, so that its last revision is unknown."""
        return bool(self.gaps) and self.gaps[-1][1] == END

    @property
    def covered(self) -> list[Span]:
        """The spans of places up to the state's revision in which no record is lost."""
        return without([(0, first_place(self.revision + 1))], self.gaps)


@dataclass(eq=False)
class Database:
    """A `db` file or a snapshot."""

    file: str
    states: list[State]  # the newest first
    # Sentences that describe the damage to the last commit.
    damage: list[str]
    # Yields the loose records within the given spans of places, in ascending order.
    loose: Callable[[list[Span]], Iterator[Record]]
    # The highest revision of any loose record.
    loose_revision: int


@dataclass(eq=False)
class MemberLog:
    """What is known of one member's log, once it has been read."""

    directory: str
    is_etcds: bool
    cluster_id: int = 0
    member_id: int = 0
    first_index: int = 0
    last_index: int = 0
    last_term: int = 0
    commit: int = 0
    # The indexes of the snapshots that the log records.
    snapshots: list[int] = field(default_factory=list)
    # Sentences that describe the damage before the log's end.
    damage: list[str] = field(default_factory=list)
    bad_end: str = ""  # why later entries may be missing
    last_v2_write_index: int = 0
    # Whether the log has an entry from after the bootstrap's term, which shows that a leader was elected.
    has_elected: bool = False
    is_restored: bool = False  # it begins with a restore
    is_from_start: bool = False  # it begins with an empty cluster
    # The cluster's version, such as 3.4, if an entry sets it.
    version: str = ""
    # The copy of a segment that etcd made before repairing it, if that was read in place of the segment.
    broken_file: str = ""
    # A copy from before a repair that has committed entries which the member has since replaced.
    abandoned_file: str = ""
    # How many voters miniraft's log names at its last segment's snapshot. etcd's log names none there.
    voter_count: int = 0
    has_lost_end: bool = False  # etcd has truncated an unreadable end, and the member has written more since


class Logged(NamedTuple):
    """An entry of the cluster's log, in miniraft's encoding."""

    entry: Entry
    is_committed: bool
    is_etcds: bool


@dataclass(eq=False)
class Log:
    """The logs of all members merged into one, with a summary of its entries."""

    # Yields the entries from a given index on. It may begin earlier, and there may be gaps.
    entries: Callable[[int], Iterator[Logged]]
    # The spans of consecutive indexes that the log has.
    runs: list[Span] = field(default_factory=list)
    # The first index of each term, with that term.
    terms: list[tuple[int, int]] = field(default_factory=list)
    last_committed: int = 0
    uncommitted_count: int = 0
    # Maps a put's mark to its first log index, which is negated if the same put occurs again.
    puts: dict[int, int] = field(default_factory=dict)
    # The indexes of the entries that may make a revision.
    writes: array[int] = field(default_factory=lambda: array("Q"))
    # The indexes of the entries that contain a put.
    any_puts: array[int] = field(default_factory=lambda: array("Q"))
    # The indexes of the puts that only a missing permission or an alarm can have refused.
    sure_puts: array[int] = field(default_factory=lambda: array("Q"))
    # The indexes of the entries that change authentication or alarms.
    rule_changes: array[int] = field(default_factory=lambda: array("Q"))
    kept_values: set[bytes] = field(default_factory=set)  # keys that were put with `ignore_value`
    # The entries that change the member list, or a member's name or URLs.
    member_changes: list[Entry] = field(default_factory=list)
    # The first index at which two members have contradicting entries, or 0.
    conflict_index: int = 0
    is_migrated: bool = False

    @property
    def last_index(self) -> int:
        """The index of the last entry; 0 if the log is empty."""
        return self.runs[-1][1] - 1 if self.runs else 0

    def has(self, after: int, last: int) -> bool:
        """Whether the log has every entry with an index above `after`, up to and including `last`."""
        run = span_with(self.runs, last)
        return after >= last or (run is not None and run[0] <= after + 1)

    def term_at(self, index: int) -> int:
        """Returns the term of a committed entry, or 0."""
        if index > self.last_committed or not span_with(self.runs, index):
            return 0
        return self.terms[bisect_right(self.terms, (index, END)) - 1][1]


def count_between(indexes: array[int], after: int, last: int) -> int:
    """Returns how many of the ascending `indexes` are above `after` and at most `last`."""
    return max(0, bisect_right(indexes, last) - bisect_right(indexes, after))


@dataclass(eq=False)
class SalvagedData:
    """What could be read from one member's data directory: its databases, log and .snap files."""

    name: str  # the path that the user gave
    is_etcds: bool
    # The member's own database, followed by the snapshots that it has received.
    databases: list[Database]
    has_database: bool
    log: MemberLog | None
    # Maps each of etcd's .snap files to its index, or to -1 if it is damaged.
    snap_files: dict[str, int]
    # The member list in each .snap file, by the file's index.
    memberships: dict[int, Membership] = field(default_factory=dict)
    # The members that the newest .snap file lists without a peer URL.
    unplaced_ids: tuple[int, ...] = ()
    # Whether the newest .snap file has keys of etcd's v2 API.
    has_v2_keys: bool = False
    is_blank: bool = False  # it has never had a leader's entry, nor any data
    is_in_use: bool = False
    # The user who owns the files. It is empty if they were unpacked from an archive.
    owner: str = ""

    @property
    def id(self) -> int:
        """The member's id; 0 without a log, because a database does not name its member."""
        return self.log.member_id if self.log else 0

    @property
    def states(self) -> list[State]:
        """The states of all the member's databases."""
        return [state for database in self.databases for state in database.states]

    @property
    def version(self) -> str:
        """The version of its cluster, such as 3.5; empty if no file has it."""
        stored = (state.buckets.get(Bucket.CLUSTER, {}).get(b"clusterVersion", b"") for state in self.states)
        return max([self.log.version if self.log else "", *(key[:3].decode("latin-1") for key in stored)])

    @property
    def is_one_file(self) -> bool:
        """Whether the user has named a database, and no log for it."""
        return self.log is None and any(database.file == self.name for database in self.databases)


@dataclass(eq=False)
class Evidence:
    """Everything that was read: the members' directories, the backups, and the merged log."""

    members: list[SalvagedData]
    backups: list[Database]
    log: Log

    @property
    def version(self) -> str:
        """The latest version of the cluster that any member shows."""
        return max((member.version for member in self.members), default="")


class CaveatKind(StrEnum):
    """What a doubt means for the keys."""

    LOST_KEYS = "lost-keys"  # keys that were last written in these revisions may be missing
    LOST_CHANGES = "lost-changes"  # any key that was changed in these revisions may be wrong
    ANYTHING = "anything"
    LEASES = "leases"
    USERS = "users"


class Caveat(NamedTuple):
    """Something that may be missing or wrong."""

    kind: CaveatKind
    sentence: str
    first_revision: int = 0
    last_revision: int = 0  # 0: there is no bound
