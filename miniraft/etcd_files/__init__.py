"""etcd's files: whatever reads or writes them does it through this package.

    bolt/      the database file: a strict reader, and a writer
    salvage/   the reader of single pages, for files that the strict one refuses
    log/       the write-ahead log, its entries, and the members that they record
    snapshot/  the keyspace in a snapshot or a database, etcd's or miniraft's: import, export and status

`directory.py` finds the files in a data directory, `packed.py` finds them in archives, and `versions.py` says
which releases of etcd are known.
"""


class UnusableError(Exception):
    """etcd's files are damaged, incomplete or of an unknown format. The message says where and how."""


class FilesError(Exception):
    """The files that a user has named cannot be used. The message is one line."""

    def __init__(self, cause: str, remedy: str = "", *, is_damage: bool = False) -> None:
        super().__init__(f"{cause}. {remedy}" if remedy else cause)
        self.cause = cause
        self.remedy = remedy
        self.is_damage = is_damage  # so that `miniraft rescue` may help
