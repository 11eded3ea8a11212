"""In-place migration: converts a stopped etcd's data directory into miniraft's.

`reading` opens etcd's files, `conversion` decides without I/O what the new directory holds, `obstacles`
refuses what would not work afterwards, `directory` replaces the files, and `start` is what `miniraft` calls.
"""


class MigrationError(Exception):
    """etcd's directory cannot be migrated. The message says why, and what to do."""
