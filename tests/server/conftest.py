"""Fixtures for the tests of the server."""

import asyncio
import logging

import pytest

from miniraft.common.advice import Words
from miniraft.server.reporting import log
from miniraft.server.server import start_server
from miniraft.server.start import presence
from tests.support.servers import single_config


@pytest.fixture
def logged(monkeypatch):
    """The events that reach the log during the test, at any level, as (level, message, fields)."""
    events = []

    class Collector(logging.Handler):
        def emit(self, record):
            if isinstance(record.msg, log.LogEvent):
                events.append((record.msg.level, record.msg.message, record.msg.fields))

    monkeypatch.setattr(log, "_words", Words())
    logger, collector = logging.getLogger("miniraft"), Collector()
    level = logger.level
    logger.setLevel(logging.DEBUG)
    logger.addHandler(collector)
    yield events
    logger.removeHandler(collector)
    logger.setLevel(level)


@pytest.fixture
def short_first_attempt(monkeypatch):
    """A starting member soon says that it waits for a silent peer."""
    monkeypatch.setattr(presence, "_FIRST_TIMEOUT_MS", 50)


@pytest.fixture
def short_waits(monkeypatch, short_first_attempt):
    """A forced start gives up on a silent peer after one short attempt."""
    monkeypatch.setattr(presence, "WAIT_SECONDS", 0)
    monkeypatch.setattr(presence, "DNS_WAIT_SECONDS", 0)


@pytest.fixture
def on_loop():
    """Runs a coroutine on the test's event loop, which stands still between two calls."""
    with asyncio.Runner() as runner:
        yield runner.run


@pytest.fixture
def start_member(on_loop, tmp_path):
    """Starts a cluster of one on that loop, and stops it after the test."""
    servers = []

    def start(*, unsafe_no_fsync=True, **flags):
        config = single_config(tmp_path, unsafe_no_fsync=unsafe_no_fsync, **flags)
        servers.append(on_loop(start_server(config)))
        return servers[-1]

    yield start
    for server in servers:
        on_loop(server.stop(hand_over=False))
