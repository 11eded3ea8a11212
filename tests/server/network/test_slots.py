"""Which connections count as extra ones, and when they are closed. Time and connections are simulated."""

import asyncio
import weakref
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from miniraft.server.network import descriptors
from miniraft.server.network.descriptors import ClientSlots, Shares


class FullMember:
    """All regular slots are taken."""

    def __init__(self, monkeypatch):
        self.limit = 64
        self.now_seconds = 0
        monkeypatch.setattr(descriptors, "time", SimpleNamespace(monotonic=lambda: self.now_seconds))
        self.slots = ClientSlots(lambda: self.limit)
        self.regular = [self.slots.take(1) for _ in range(Shares.of(self.limit).regular)]

    def connect(self, latest_path=""):
        assert self.slots.admit_connection()
        slot = self.slots.take(1)
        connection = slot.connection = Mock(is_draining=False, latest_path=latest_path)
        connection.drain = lambda: setattr(connection, "is_draining", True)
        return slot

    def admits_at(self, now_seconds):
        self.now_seconds = now_seconds
        return self.slots.admit_connection()


@pytest.fixture
def member(monkeypatch, logged):
    return FullMember(monkeypatch)


def test_a_member_reserves_up_to_384_descriptors():
    assert [Shares.of(limit).regular for limit in (1024, 65_536)] == [640, 65_536 - 384]


def test_extra_connections_are_closed_gracefully_and_after_30_seconds_by_force_except_backups(member, logged):
    assert logged == []
    paths = ("/etcdserverpb.KV/Range", "/etcdserverpb.Maintenance/Snapshot", "/v3/maintenance/snapshot")
    connections = [member.connect(path).connection for path in paths]
    silent = member.slots.take(1)
    silent.arrival = Mock()
    assert [fields["cause"] for _, _, fields in logged] == ["open-files"]
    assert not member.admits_at(0.1)
    assert not any(connection.is_draining for connection in connections)
    assert not member.admits_at(1)
    assert all(connection.is_draining for connection in connections)
    assert silent.arrival.cancel.called
    for now_seconds, aborted in ((29.9, []), (30, connections[:1])):
        assert not member.admits_at(now_seconds)
        assert [connection for connection in connections if connection.transport.abort.called] == aborted
    member.slots.shrink(member.regular[0], 0)
    assert member.admits_at(30)


def test_a_slot_that_shrinks_frees_each_descriptor_once(member):
    for descriptors_left in (0, 0, 1):  # a connection may close before the end of its handshake is reported
        member.slots.shrink(member.regular[0], descriptors_left)
    for _ in range(1 + Shares.of(member.limit).spare):
        member.connect()
    assert not member.slots.admit_connection()


def test_a_closed_extra_connection_is_forgotten(member):
    slot = weakref.ref(member.slots.take(1))
    member.slots.shrink(slot(), 0)
    assert slot() is None


@pytest.mark.real_time
def test_the_oldest_extra_connection_gets_a_slot_that_becomes_free(member):
    async def scenario():
        closed, older, newer = (member.connect() for _ in range(3))
        for slot in (closed, member.regular[0]):
            member.slots.shrink(slot, 0)
        member.slots.shrink(newer, 1)  # as after a TLS handshake
        assert member.slots.may_stay(older.connection.remote)
        assert not member.slots.may_stay(newer.connection.remote)
        await asyncio.sleep(0)
        assert (older.connection.is_draining, newer.connection.is_draining) == (False, True)

    asyncio.run(scenario())
