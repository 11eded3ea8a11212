"""The former path of `miniraft.datadir.lmdb_store`."""

from miniraft.datadir import lmdb_store
from miniraft.datadir.disk import sync_folder
from miniraft.datadir.lmdb_commit import LOOP_BUDGET_SECONDS, LmdbCommit
from miniraft.datadir.lmdb_store import MAX_LAYER_OPERATIONS

__all__ = ["LOOP_BUDGET_SECONDS", "MAX_LAYER_OPERATIONS", "LmdbCommit", "LmdbStore"]


class LmdbStore(lmdb_store.LmdbStore):
    """A store that replaces its own file, which `DataDirectory` does for a member's."""

    def write_defragmented(self) -> None:
        """Replaces the file with a copy that has no unused pages; `use_defragmented` follows."""
        copy = self._path.with_name(self._path.name + ".defragmented.tmp")
        copy.unlink(missing_ok=True)
        self.prepare_defragmented(copy)
        copy.replace(self._path)
        sync_folder(self._path.parent)
