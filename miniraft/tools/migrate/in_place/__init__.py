"""Takes over the data directory of an etcd.

`reading` opens etcd's files, `conversion` decides without I/O what the new directory holds, `obstacles`
refuses what would not work afterwards, `directory` replaces the files, and `start` is what `miniraft` calls.
"""


class MigrationError(Exception):
    """etcd's directory cannot be taken over. The message says why, and what to do."""
