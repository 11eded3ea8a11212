"""Warnings of what will trouble a member later."""

import google_crc32c

from miniraft.server import upkeep


def test_checksums_in_pure_python(logged, monkeypatch):
    upkeep.warn_of_slow_checksums()
    assert not logged
    monkeypatch.setattr(google_crc32c, "implementation", "python")
    upkeep.warn_of_slow_checksums()
    ((level, message, _),) = logged
    assert (level, message.partition(":")[0]) == ("warn", "checksums run in pure Python")
