"""Recognises a data directory whose keyspace and log come from different histories.

A restore makes a whole directory, but people copy only its `db` into the old one, copy all of it over the old
one, or keep the old --wal-dir. A member that replayed the old log on the backup would repeat the deletion
that was to be undone, and would run each transaction against data that it has never seen.

Usually the log has another term at the keyspace's position, which `member/start/fit.py` checks at every
start. This module has the cases in which the terms agree, or in which the files would seem to be damaged.
Every restored keyspace begins at the same position, and stays there until a leader has been elected.
"""

from __future__ import annotations

from contextlib import closing, suppress
from typing import TYPE_CHECKING

from miniraft.common.advice import Advice, Cause, Fix
from miniraft.common.procedures import RESTORE_RECIPE
from miniraft.datadir import layout
from miniraft.datadir.identity import is_restored_lineage, read_identity, restored_lineage
from miniraft.datadir.keyspace.lmdb_file import check_structure
from miniraft.datadir.keyspace.lmdb_store import LmdbStore
from miniraft.member.membership.member_list import Cluster
from miniraft.member.position import FIRST_TERM, load_position
from miniraft.member.start.bootstrap import RESTORED_INDEX
from miniraft.member.start.revision_bump import is_marked_by_force
from miniraft.storage.keyspace.encoding import FINISHED_COMPACTION_KEY, SCHEDULED_COMPACTION_KEY
from miniraft.storage.log.records import MAGIC_BYTES
from miniraft.storage.log.segment import segments_in
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from pathlib import Path

    from miniraft.storage.log.recovery import RecoveredLog


def explain_hidden_log(root: Path, wal: Path) -> str:
    """Returns an error if --wal-dir hides a log, and has none for this keyspace; otherwise nothing. Blocks.

    Beside a log of the program that wrote the keyspace, the hidden one may be an old copy. This changes
    nothing and needs no lock, so it comes before every kind of start, also before a migration from etcd.
    """
    try:
        hidden = layout.hidden_log(root, wal)
        if hidden is None or (any(wal.glob("*.wal")) and _is_own_log(wal) == layout.is_own_directory(root)):
            return ""
    except OSError:
        return ""  # the start reports that, if it needs the file
    return Advice(
        Cause("mixed-histories"),
        f"--wal-dir={wal} has no log for the data in {root}, but there is one in {hidden}. That happens "
        "after a restore without --wal-dir. Nothing was changed",
        Fix(". "),
        "If you have just restored this member, move the data directory and that --wal-dir aside, and "
        f"restore again with --wal-dir: see {RESTORE_RECIPE}. Otherwise check --wal-dir, and that its disk "
        "is mounted",
    )


def _is_own_log(wal: Path) -> bool:
    """Whether miniraft, and not etcd, has written a segment in this directory."""
    for segment in wal.glob("*.wal"):
        with segment.open("rb") as file:
            if file.read(len(MAGIC_BYTES)) == MAGIC_BYTES:
                return True
    return False


def explain_refused_log(root: Path, wal: Path) -> str:
    """Returns what shows that a log is unreadable because another was copied over it, if anything. Blocks."""
    sequences = [segment.sequence for segment in segments_in(path.name for path in wal.iterdir())]
    if len(set(sequences)) < len(sequences) or (len(sequences) > 1 and _holds_restored_keyspace(root)):
        return f"{wal} has the files of two logs"
    return ""


def explain_gap(root: Path, recovered: RecoveredLog) -> str:
    """Returns what shows that a keyspace ends before its log because of a restore, if anything. Blocks.

    A damaged keyspace would be replaced by another member's, which would undo the restore without a word.
    """
    if recovered.snapshot.index > RESTORED_INDEX and _holds_restored_keyspace(root):
        return (
            f"the keyspace has just been restored, but the log begins after entry {recovered.snapshot.index}"
        )
    return ""


def find_mixture(root: Path, wal: Path, recovered: RecoveredLog, store: LmdbStore) -> str:
    """Returns what shows that the keyspace is not the one for this log; empty if nothing does. Blocks."""
    try:
        identity = read_identity(root)
    except (OSError, ValueError):
        return ""  # the start reports that, unless it is forced

    # The restored directory was started before its keyspace was copied.
    cluster, member_id = Cluster(store), recovered.metadata.member_id
    own = cluster.member(member_id)
    if identity.is_established and own is not None and own.directory_id not in (0, identity.id):
        return "the keyspace was written in another data directory"
    was_initial = recovered.snapshot.term == FIRST_TERM and member_id in recovered.snapshot.config.voters
    if was_initial and cluster.members() and own is None and not cluster.is_removed(member_id):
        return "the keyspace is that of a cluster in which the log's member has never been"

    # If the old directory was restored too, its log begins at the same position. A keyspace can also be there
    # beside its own log's entries, if the member has stopped before it has stored the first of them.
    if not _is_just_restored(store) or not recovered.entries:
        return ""
    if hidden := layout.hidden_log(root, wal):
        return f"the keyspace was restored with the log in {hidden}, but --wal-dir is {wal}"
    if is_restored_lineage(identity.lineage):
        if not _may_have_been_compacted(store) and restored_lineage(store) != identity.lineage:
            return "the keyspace was restored from another backup than the log"
    elif identity.lineage and recovered.snapshot.index == RESTORED_INDEX and not is_marked_by_force(store):
        return "the keyspace has just been restored, but the log is that of a forced cluster"
    return ""


def _holds_restored_keyspace(root: Path) -> bool:
    """Whether the keyspace file, which must be closed, is intact and has applied nothing since a restore."""
    with suppress(OSError, ValueError):
        check_structure(layout.keyspace_file(root))
        with closing(LmdbStore(layout.keyspace_file(root))) as store:
            return _is_just_restored(store)
    return False


def _is_just_restored(store: LmdbStore) -> bool:
    position = load_position(store)
    return (position.index, position.term) == (RESTORED_INDEX, FIRST_TERM)


def _may_have_been_compacted(store: LmdbStore) -> bool:
    """Whether the compaction that --bump-revision N schedules is done. 0.12.0 did that before any entry."""
    scheduled = store.get(Bucket.META, SCHEDULED_COMPACTION_KEY)
    if scheduled is None or scheduled != store.get(Bucket.META, FINISHED_COMPACTION_KEY):
        return False
    return store.get(Bucket.KEY, scheduled) == b""
