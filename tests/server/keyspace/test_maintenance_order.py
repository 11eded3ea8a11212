"""What a defragmentation, a hash and a backup wait for, and what they release. The store is a mock."""

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock, MagicMock

import pytest

from miniraft.datadir.space import OutOfSpaceError
from miniraft.errors import EtcdError
from miniraft.server.bridge import Background
from miniraft.server.keyspace.maintenance import ClientSnapshot, Maintenance
from tests.support.servers import as_asyncio
from tests.support.waiting import eventually, run_with_timeout

pytestmark = pytest.mark.real_time


@pytest.fixture
def parts(logged):
    """Those of a member whose compaction is unfinished."""
    parts = MagicMock()
    parts.member.keyspace.configure_mock(compact_revision=5, finished_compaction=4)
    parts.committer.configure_mock(shortage=None, exclusive=nullcontext, hash_slots=nullcontext())
    parts.committer.configure_mock(flush=AsyncMock(), in_thread=AsyncMock(), hash=AsyncMock())
    return parts


@pytest.fixture
def maintenance(parts):
    return Maintenance(parts.member, parts.committer, parts.directory, parts.metrics)


@pytest.mark.parametrize("is_disk_full", [False, True])
def test_a_defragmentation_waits_for_a_compaction_unless_the_disk_is_full(parts, maintenance, is_disk_full):
    async def scenario():
        defragmented = as_asyncio(maintenance.defragment())
        await asyncio.sleep(0)
        assert parts.member.store.is_drop_awaited is True, "or the compaction would wait for a backup"
        assert not parts.committer.in_thread.called
        if is_disk_full:
            parts.committer.shortage = parts.committer.flush.side_effect = OutOfSpaceError()
        else:
            parts.member.keyspace.finished_compaction = 5
        await defragmented

    run_with_timeout(scenario())
    assert parts.committer.flush.called
    assert parts.committer.store.use_defragmented().close_when_unused.called
    assert parts.metrics.is_defragmenting is False


def test_a_stop_finishes_a_hash_and_ends_a_defragmentation_that_waits(parts, maintenance):
    async def scenario():
        defragmented, hashed = maintenance.defragment(), maintenance.hash_store()
        await maintenance.close()
        with pytest.raises(EtcdError, match="the member is stopping"):
            defragmented.result()
        assert hashed.result() is parts.committer.hash.return_value

    run_with_timeout(scenario())
    assert [name for name, *_ in parts.committer.method_calls] == ["flush", "hash"]


@pytest.mark.parametrize("is_reading", [False, True])
def test_a_backup_is_closed_whenever_its_client_leaves(is_reading):
    is_exported, closed = asyncio.Event(), []

    async def pieces():
        try:
            yield b"first", 1
            await is_exported.wait()
            yield b"second", 0
        finally:
            closed.append(True)

    async def scenario():
        backup = ClientSnapshot(pieces(), Background())
        await as_asyncio(backup.next())
        if is_reading:
            backup.next()
            await asyncio.sleep(0)
        backup.close()
        is_exported.set()
        await eventually(lambda: closed)

    run_with_timeout(scenario())
