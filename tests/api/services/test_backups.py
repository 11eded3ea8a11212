"""At most four backups are sent at a time, and only a client that reads nothing loses its place.

A member catches up before it sends one, unless it is asked for its data as it is.
"""

from unittest.mock import Mock

import pytest

from miniraft.api.direct import DirectStreamCall
from miniraft.common.tasks import InlineFuture
from miniraft.errors import TimedOut
from miniraft.pb.rpc_pb2 import SnapshotRequest, SnapshotResponse
from tests.api.direct_client import Client


@pytest.fixture
def client(monkeypatch):
    monkeypatch.setattr(DirectStreamCall, "waits_for_client", property(lambda call: not call.has_capacity))
    return Client()


def five_backups(client):
    path = "/etcdserverpb.Maintenance/Snapshot"
    return [client.stream(path, SnapshotRequest(), SnapshotResponse, max_unread=1)[0] for _ in range(5)]


def test_a_backup_has_its_place_while_it_is_created_and_frees_it_when_cancelled(client):
    file = Mock(next=InlineFuture)
    client.host.open_snapshot = opened = Mock(return_value=file)
    first, *_ = five_backups(client)
    client.host.pass_time(20_000)
    assert (opened.call_count, client.errors) == (4, [])
    first.cancel()
    client.host.pass_time(1000)
    assert (opened.call_count, file.close.call_count) == (5, 1)


def test_a_backup_is_ended_ten_seconds_after_its_last_read(client):
    *sent, _ = five_backups(client)
    client.host.pass_time(9000)
    for backup in sent:
        backup.read()
    client.host.pass_time(9999)
    assert client.errors == []
    client.host.pass_time(1)
    assert len(client.errors) == 1


@pytest.mark.parametrize("has_quorum", [True, False])
def test_a_backup_is_sent_only_by_a_member_that_is_current(client, has_quorum):
    read_index = InlineFuture()
    client.service.read_index = lambda: read_index
    client.host.open_snapshot = opened = Mock(return_value=Mock(next=InlineFuture))
    client.stream("/etcdserverpb.Maintenance/Snapshot", SnapshotRequest(), SnapshotResponse)
    assert not opened.called
    if has_quorum:
        read_index.resolve(None)
        assert (opened.call_count, client.errors) == (1, [])
    else:
        read_index.fail(TimedOut())
        assert (opened.call_count, len(client.errors)) == (0, 1)
        assert "--consistency=s" in str(client.errors[0])
