"""`miniraft rescue`: saves what is left in damaged data directories of etcd or miniraft.

    files ─► reading/ ─► evidence ─► judging/ ─► plans ─► building ─► report, advice, a snapshot

`reading/` finds the states of each database and the entries of each log, however damaged. `judging/` does no
I/O: it says what is wrong, keeps divergent histories apart, and chooses a base state. `building` fills that
state's gaps from the other states, and replays the log on it. Whatever cannot be proven becomes a `Caveat`.
`evidence` defines the terms.

A result is complete only if there is no doubt. If a plan ends with one, the next is tried.
Intact files can still be stale: `judging/majorities` says whether other members may have more, and
`judging/replacing` stops a restore over a directory that has newer data. `tests/tools/rescue/generator.py`
checks that the doubts cover every difference from the true keyspace.

The WAL gives everything if it goes back to the beginning or to a backup. Otherwise it gives the writes after
the database, and those that a damaged page held; reading continues after a gap, and covers the first 256 MiB
of each segment. After a power cut, the database's previous commit and the WAL give what the last commit has
lost. Other members and backups give records for the gaps, and a second copy of each value. Unreachable pages
of the B-tree come last. They may be old, so the report lists their keys.

Where the files disagree or have gaps, these rules apply:

- Directories with divergent histories, such as from before and after a restore, are refused. A divergent
  backup is skipped and reported.
- Trailing WAL entries are kept even without proof of commit, because they may have been acknowledged.
- After a WAL gap, transactions are assumed to have succeeded, and the report lists their keys.
- A lost lease is recreated for an hour.
- A sector of zeros in a value without a second copy is listed, even if a client wrote it.
- An incomplete last record looks like corruption, so the result may be incomplete. That stays so after etcd
  has truncated the record, until the member gets another write.
- A write that must have succeeded, and is not in the database, shows that the disk has lost synced pages. But
  a write with a lease, a complex condition or a user other than root may have been refused, so its absence
  proves nothing.

On a disk that loses synced pages, `rescue` can miss two kinds of loss. If the last writes are lost, the
database may look intact, and it can take a complete WAL or another member to show the loss. And if there is
no WAL, and the database's last two commits are both corrupt, keys that were last written before the last
compaction may be missing without being reported.
"""


class RescueError(Exception):
    """Nothing can be saved. The message says why, and what to do."""
