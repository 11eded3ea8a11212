"""The term and the configuration with which a compacted log starts."""

from types import SimpleNamespace

import pytest

from miniraft.member.maintenance.compaction import LogCompactor
from miniraft.raft.state import SnapshotMetadata


@pytest.mark.parametrize(("index", "term", "voters"), [(4, 1, "old"), (5, 2, "new"), (6, 2, "new")])
def test_a_change_counts_from_its_own_entry_on(index, term, voters):
    config = SimpleNamespace(snapshot_count=1, catchup_entries=1, catchup_bytes=1000)
    log = SimpleNamespace(compacted_index=0, size_bytes=lambda *_: 0, first_within=lambda *_: 1)
    compactor = LogCompactor(config, 0, SnapshotMetadata(0, 1, "old"))
    compactor.applied(5, 2, "new")
    expected = SnapshotMetadata(index, term, voters)
    assert compactor.committed(index, log).available == expected
    assert compactor.committed(index + 1, log).first == expected
