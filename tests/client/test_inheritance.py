"""What a forked child does with its parent's objects. Only the process id changes, so no fork is needed."""

import asyncio
import os

import pytest

from miniraft.client import ClosedError, LeaseExpiredError
from miniraft.client.rpcs import AUTHENTICATE, LEASE_GRANT, LEASE_KEEP_ALIVE, LEASE_REVOKE, RANGE
from miniraft.testing import SimulatedEtcd
from tests.client.tap import delay, hang, now, once, pending, tapped


@pytest.fixture
def become_child(monkeypatch):
    child_id = os.getpid() + 1
    return lambda: monkeypatch.setattr(os, "getpid", lambda: child_id)


@tapped
async def test_a_child_may_guard_writes_with_a_lock_but_does_not_release_it(client, operator, become_child):
    async with client.lock("L") as lock:
        become_child()
        with pytest.raises(LeaseExpiredError, match="forked from"):
            lock.check()
        assert await client.transaction(if_=[lock.held])
    assert await operator.get(lock.key)


@tapped
async def test_a_child_renews_only_the_leases_that_it_has_opened(client, tap, become_child):
    own = client.lease(3)
    async with client.lease(300):
        await asyncio.sleep(1)
        become_child()
        async with own:
            assert not await own.wait_lost(4)
    assert {request.message.ID for request in tap.sent(LEASE_KEEP_ALIVE, LEASE_REVOKE)} == {own.id}


@tapped
async def test_waits_and_grants_in_progress_raise_in_the_child(client, tap, become_child):
    tap.on_response[LEASE_GRANT] = delay(2)
    async with client.mirror("a") as mirror:
        calls = client.lease(60).__aenter__(), mirror.wait_for(100, 2)
        waits = [await pending(call, 0.5) for call in calls]
        become_child()
        for wait in waits:
            with pytest.raises(ClosedError, match="belongs to the parent"):
                await wait
        assert "belongs to the parent" in mirror.trouble


@tapped
async def test_a_child_does_not_wait_for_its_parents_login(tap, become_child):
    client = tap.client(user="ann", password="x")
    tap.on_request[AUTHENTICATE] = once(hang)
    await pending(client.get("a"))
    become_child()
    await client.within(1).get("a")


@tapped
async def test_a_child_does_not_wait_for_its_parents_check_of_a_watch(client, tap, operator, become_child):
    async with client.watch("a") as watch:
        tap.on_request[RANGE] = once(hang)
        tap.break_streams()
        await operator.put("a", "1")
        with pytest.raises(TimeoutError):
            await watch.next(1)
        become_child()
        assert (await watch.next(1)).text == "1"


@tapped
async def test_a_child_does_not_wait_for_its_parents_clean_up(client, tap, become_child):
    tap.on_request[LEASE_REVOKE] = hang
    async with client.within(1).lock("L"):
        pass
    become_child()
    began = now()
    await client.close()
    assert now() == began


def test_an_open_mirror_reloads_at_the_childs_first_lookup(become_child):
    with SimulatedEtcd() as etcd:
        client = etcd.client
        unopened = client.mirror("a")
        with client.mirror("a") as closed:
            pass
        with client.mirror("a") as mirror:
            revision = client.put("other", "").revision
            become_child()
            assert mirror.revision == revision > closed.revision
            client.put("other", "")
            assert (mirror.revision, unopened.revision) == (revision, 0)
            mirror.wait_for(client.put("a", "1").revision, 1)
            assert mirror["a"].text == "1"
