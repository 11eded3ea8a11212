"""Fixtures for the tests of the server."""

import pytest

from miniraft.server.reporting import log


@pytest.fixture
def logged(monkeypatch):
    """The events that are logged during the test, as (level, message, fields)."""
    events = []
    monkeypatch.setattr(
        log, "event", lambda level, message, **fields: events.append((level, message, fields))
    )
    return events
