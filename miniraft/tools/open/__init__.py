"""`miniraft open`: serves the history of an etcd or miniraft cluster from its files, read-only.

`databases` reads a backup, `opening` replays a log on it, and `serving` serves the result through etcd's API.
The other modules do no I/O. `continuity`, `evidence` and `verdict` decide whether the backup and the log
belong together, and `description` reports that to the user. If there is no backup and the log does not go
back to the first entry, `partial` builds an approximate history from the log's requests.

The result is served by a member that has elected itself and is never driven again, so every tool is written
once, against etcd's API. Clients recognise a partial history by that member's name.
"""
