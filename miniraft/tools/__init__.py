"""The tools for operators.

For a running cluster:
    backup/   saves verified snapshots, and deletes old ones
    doctor/   diagnoses a cluster, or its logs
    du/       shows disk usage by prefix
    undo/     `history` and `revert`
    ls, top   list keys; show the busiest clients

For files:
    migrate/  `etcdutl-py`, and in-place migration from etcd
    open/     serves a backup, read-only
    replay/   replays a write-ahead log, for `open` and `rescue`
    rescue/   recovers data from damaged data directories
"""
