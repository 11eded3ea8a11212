"""Which copy a member with a damaged keyspace installs. Its directory and its transport are mocks."""

from unittest.mock import AsyncMock, Mock

import pytest

from miniraft.member.identity.ids import DirectoryIdentity
from miniraft.member.identity.introduction import Record
from miniraft.member.identity.stale_directories import is_stale
from miniraft.member.position import APPLIED_INDEX_KEY
from miniraft.member.start.bootstrap import BootstrapError
from miniraft.server.config.settings import ServerConfig
from miniraft.server.start import replacement
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket, StoreDamaged
from tests.support.peer_ends import CLUSTER_ID, member
from tests.support.waiting import run_with_timeout

pytestmark = pytest.mark.real_time


IDENTITY = DirectoryIdentity(100, 0, True)


class Member:
    """Member 1 of three. Its log has the entries 11 to 20."""

    def __init__(self, root):
        self.wal, self.server, self.directory = Mock(), Mock(), Mock(root=root)
        recovered = Mock(metadata=(CLUSTER_ID, 1), snapshot=Mock(index=10), last_index=20)
        recovered.hard_state.commit, recovered.entries = 12, []
        self.store = self.directory.open_damaged_keyspace.return_value = MemoryStore()
        self.directory.open_log.return_value = self.wal, recovered
        self.directory.read_identity.return_value = IDENTITY
        self.transport = Mock(close=AsyncMock())

    def connect(self, local, events, *_):
        self.transport.local, self.events = local, events
        return self.transport

    def replace_keyspace(self, on_question):
        self.transport.ask = AsyncMock(side_effect=lambda peer, *_: on_question(peer) or b"")
        damage = StoreDamaged("db", "a wrong checksum")
        run_with_timeout(
            replacement.replace_keyspace(ServerConfig(), self.directory, None, self.server, damage)
        )


@pytest.fixture
def damaged(tmp_path, monkeypatch, logged):
    damaged = Member(tmp_path)
    monkeypatch.setattr(replacement, "PeerTransport", damaged.connect)
    monkeypatch.setattr(replacement, "store_identity", Mock())
    monkeypatch.setattr(replacement, "stored_members", lambda _: [member(1), member(2), member(3)])
    return damaged


def test_the_first_copy_that_reaches_the_start_of_the_log_is_installed(damaged):
    copies = {index: Mock(snapshot=Mock(index=index)) for index in (9, 10, 11)}

    def send(peer):
        for index in {2: [9], 3: [10, 11]}[peer]:
            damaged.events.on_snapshot_received(copies[index], copies[index].file)

    damaged.replace_keyspace(send)
    damaged.directory.install.assert_called_once_with(copies[10].file, copies[10].snapshot, damaged.wal)
    assert [index for index, copy in copies.items() if copy.file.unlink.called] == [9, 11]
    assert all(end.called for end in (damaged.transport.close, damaged.server.stop, damaged.wal.close))


def test_peers_can_recognise_and_reject_its_directory_meanwhile(damaged):
    with pytest.raises(BootstrapError, match="another directory"):
        damaged.replace_keyspace(lambda _: damaged.events.on_rejected("another directory"))
    assert damaged.transport.local.peer_urls == ServerConfig().initial_advertise_peer_urls
    recognition = damaged.transport.local.recognition
    own = recognition.introduce(2)
    assert (own.directory, own.last_index, own.has_leader, len(own.records)) == (IDENTITY, 20, False, 3)
    recognition.store_identity(IDENTITY)
    replacement.store_identity.assert_called_once_with(damaged.directory, IDENTITY)


@pytest.mark.parametrize(
    ("position", "held_index"),
    [((15).to_bytes(8), 15), ((10).to_bytes(8), 12), ((9).to_bytes(8), 12), (b"bad", 12), (b"", 12)],
    ids=["applied", "committed", "before the log", "unreadable", "no keyspace"],
)
def test_uncommitted_entries_do_not_hide_that_its_directory_is_stale(damaged, position, held_index):
    if position:
        damaged.store.put(Bucket.META, APPLIED_INDEX_KEY, position)
    with pytest.raises(BootstrapError):
        damaged.replace_keyspace(lambda _: damaged.events.on_rejected("enough"))
    own = damaged.transport.local.recognition.introduce(2)
    for published in (held_index, held_index + 1):
        witness = own._replace(member_id=2, records=(Record(1, True, IDENTITY.id, published),))
        assert is_stale(own, witness) == (published > held_index)


def test_no_copy_is_fetched_without_a_log(damaged):
    damaged.directory.has_log.return_value = False
    with pytest.raises(StoreDamaged):
        damaged.replace_keyspace(Mock(side_effect=AssertionError))


def test_a_removed_member_stops_asking_for_a_copy(damaged):
    with pytest.raises(BootstrapError, match="removed"):
        damaged.replace_keyspace(lambda peer: damaged.events.on_removed(peer, "removed"))


@pytest.mark.parametrize(("members", "error"), [([member(1)], StoreDamaged), ([], BootstrapError)])
def test_a_member_that_knows_no_other_does_not_wait_for_a_copy(damaged, monkeypatch, members, error):
    monkeypatch.setattr(replacement, "stored_members", lambda _: members)
    with pytest.raises(error, match="a wrong checksum"):
        damaged.replace_keyspace(Mock(side_effect=AssertionError))
