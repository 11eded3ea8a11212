"""`miniraft open`: serves the history of an etcd or miniraft cluster from its files, read-only.

`databases` reads a backup, `opening` replays a log on it, and `serving` serves the result through etcd's API.
The other modules do no I/O. `continuity`, `evidence` and `verdict` decide whether the backup and the log
belong together, and `description` reports that to the user. If there is no backup and the log does not go
back to the first entry, `partial` builds an approximate history from the log's requests.

The result is served by a member that has elected itself and is never driven again, so every tool is written
once, against etcd's API. Clients recognise a partial history by that member's name.

A member that fell far behind, or joined later, received a snapshot instead of entries, so its WAL has a gap
there. A restore begins a new WAL, and a migration from etcd copies at most 5,000 applied entries into it.

Trailing uncommitted entries are skipped and counted. An idle miniraft member records a commit in its WAL only
with the next write, so a copy of `wal` alone may omit the last write.

In a snapshot of a revision that is older than the backup, a key's lease that had ended by the time of the
backup is recreated with a 60 s TTL.
"""
