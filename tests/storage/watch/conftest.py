"""Fixtures for the watch tests."""

import pytest

from miniraft.storage.watch import stream as stream_module


@pytest.fixture
def small_streams(monkeypatch):
    """Streams that are full after four messages."""
    monkeypatch.setattr(stream_module, "MAX_MESSAGES", 4)
