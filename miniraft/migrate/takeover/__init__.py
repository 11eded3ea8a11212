"""Takes over the data directory of an etcd 3.4 to 3.7.

`wal` and `membership` read etcd's formats, `entries` translates log entries, and `conversion` decides what
the new directory holds. None of them does I/O: `etcd_files` reads the files, `obstacles` refuses what
would not work afterwards, `directory` replaces the files, and `start` is what the `miniraft` command calls.
"""


class TakeoverError(Exception):
    """etcd's directory cannot be taken over. The message says why, and what to do."""


class UnusableError(Exception):
    """etcd's files are damaged, incomplete or of an unknown format. The message says where and how."""
