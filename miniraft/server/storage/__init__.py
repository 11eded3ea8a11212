"""The former paths of modules that are now in `miniraft.datadir`. Nothing in miniraft imports these."""

import sys

from miniraft.datadir import committed_state, disk, lmdb_file, log_writer, store_committer, syncs, uncommitted

for _module in (committed_state, disk, lmdb_file, log_writer, store_committer, syncs, uncommitted):
    sys.modules[f"{__name__}.{_module.__name__.rpartition('.')[2]}"] = _module
