"""What a member waits for before it serves clients. The member and the time are simulated."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from miniraft.server.config.settings import ServerConfig
from miniraft.server.start import readiness

pytestmark = pytest.mark.real_time


CONFIG = ServerConfig(name="m1")
OWN_ENTRY = "cluster.member.return_value"
# For each attribute of a member: a value with which it is ready, and one with which it is not
CONDITIONS = {
    "is_caught_up": (True, False),
    "raft.leader": (2, 0),
    "raft.recovery": (None, "from a stale copy"),
    "recognition.directory.is_established": (True, False),
    "recognition.directory.id": (7, 8),
    f"{OWN_ENTRY}.directory_id": (7, 0),
    f"{OWN_ENTRY}.name": (CONFIG.name, ""),
    f"{OWN_ENTRY}.client_urls": (CONFIG.advertise_client_urls, ()),
}


@pytest.fixture
def node(monkeypatch):
    async def next_events(timeout_seconds):
        node.now_seconds += min(timeout_seconds, 0.25)

    node = Mock(now_seconds=0, next_events=next_events)
    node.member.configure_mock(**{name: ready for name, (ready, _) in CONDITIONS.items()})
    node.member.recognition.may_be_expected = False
    node.stopped.done = lambda: node.now_seconds >= 2
    monkeypatch.setattr(readiness, "time", SimpleNamespace(monotonic=lambda: node.now_seconds))
    return node


@pytest.mark.parametrize("condition", CONDITIONS)
def test_a_member_does_not_serve_while_any_condition_is_missing(node, condition):
    assert readiness.is_ready(node, CONFIG)
    node.member.configure_mock(**{condition: CONDITIONS[condition][1]})
    assert not asyncio.run(readiness.wait_until_ready(node, CONFIG))


@pytest.mark.parametrize(
    ("is_new", "has_known_address", "wait_seconds"), [(True, True, 0.4), (True, False, 0), (False, True, 0)]
)
def test_a_member_alone_on_a_new_directory_waits_for_a_peer(node, is_new, has_known_address, wait_seconds):
    node.member.recognition.may_be_expected = is_new
    node.member.recognition.directory.is_established = not is_new
    assert asyncio.run(readiness.wait_until_ready(node, CONFIG, has_known_address=has_known_address))
    assert node.now_seconds == wait_seconds


@pytest.mark.parametrize(
    ("is_learner", "is_stopped", "wait_seconds"), [(True, False, 10), (True, True, 0), (False, False, 0)]
)
def test_a_learner_waits_ten_seconds_for_its_promotion(node, is_learner, is_stopped, wait_seconds):
    node.member.is_learner = is_learner
    node.stopped.done = lambda: is_stopped
    asyncio.run(readiness.wait_for_promotion(node))
    assert node.now_seconds == wait_seconds
