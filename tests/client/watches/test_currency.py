"""A watch or mirror is current, or says that it is not."""

import asyncio
import contextlib

import pytest

from miniraft import errors
from miniraft.client import PermissionDeniedError, UnavailableError, prefix
from miniraft.client import messages as pb
from miniraft.client.rpcs import AUTHENTICATE, PUT, RANGE, WATCH
from miniraft.client.transport.interfaces import RpcFailure
from miniraft.client.watches import currency
from miniraft.client.watches.continuity import Continuity
from miniraft.testing import SimulatedEtcd
from tests.client import virtual
from tests.client.tap import ALL, DROP, fail, hang, now, pending, tapped
from tests.client.watches.helpers import DENIED, idle, refuse, write


def write_except_at(cluster, behind, *keys):
    applied = {member: cluster.applied[member] for member in behind}
    write(cluster, *keys)
    cluster.applied.update(applied)


# A member that gets no entries --------------------------------------------------------------
@pytest.mark.parametrize("version", ["3.5.13", "3.4.23"])
@pytest.mark.parametrize("is_busy", [False, True])
def test_a_mirror_leaves_a_member_that_answers_but_is_behind(version, is_busy):
    async def main(runtime):
        cluster = virtual.VirtualCluster(1)
        cluster.version = version
        async with virtual.client(cluster, runtime).mirror(prefix("w/")) as mirror:
            await asyncio.sleep(20)
            (stream,) = cluster.streams
            write_except_at(cluster, [stream.member], "w/a")
            for _ in range(13):
                await asyncio.sleep(1)
                if is_busy:
                    write_except_at(cluster, [stream.member], "other")
            assert (list(mirror), mirror.trouble) == ([b"w/a"], "")

    virtual.run(main, 1)


def test_a_member_that_is_always_a_little_behind_is_kept():
    async def main(runtime):
        cluster = virtual.VirtualCluster(1)
        cluster.notifies = False
        async with virtual.client(cluster, runtime).mirror(prefix("w/")) as mirror:
            await asyncio.sleep(1)
            streams = set(cluster.streams)
            for _ in range(60):
                cluster.write("other")
                cluster.applied = dict.fromkeys(virtual.ADDRESSES, max(cluster.revision - 3, 1))
                await asyncio.sleep(1)
                assert (cluster.streams, mirror.trouble) == (streams, "")

    virtual.run(main, 1)


@pytest.mark.parametrize("is_restored", [False, True])
def test_the_trouble_lasts_while_each_new_stream_leads_to_a_member_that_is_behind(is_restored):
    async def main(runtime):
        cluster = virtual.VirtualCluster(1)
        async with virtual.client(cluster, runtime).mirror(prefix("w/")) as mirror:
            write_except_at(cluster, virtual.ADDRESSES, "w/a")
            await asyncio.sleep(13)
            for _ in range(30):
                await asyncio.sleep(1)
                assert "the member is at revision 1, but the cluster has reached 2" in mirror.trouble
            if is_restored:  # so no member will ever reach that revision
                cluster.restore(1)
            cluster.applied = dict.fromkeys(virtual.ADDRESSES, cluster.revision)
            await asyncio.sleep(7)
            assert (len(mirror), mirror.trouble) == (0 if is_restored else 1, "")

    virtual.run(main, 1)


@tapped
async def test_raw_responses_leave_a_member_that_is_behind(client, tap, operator):
    async def stay_behind(response):
        response.header.revision = 1
        return DROP if response.events and len(tap.streams(WATCH)) == 1 else None

    tap.on_response[WATCH] = stay_behind
    async with client.watch_responses(pb.WatchCreateRequest(key=b"a")) as responses:
        await operator.put("a", "1")
        async with asyncio.timeout(13):
            while not (await responses.next()).events:
                pass
    assert tap.reconnections == 1


@tapped
async def test_a_watch_that_was_not_read_for_a_while_is_not_taken_for_behind(client, tap, operator):
    async with client.watch("a") as watch:
        for value in "123":
            await operator.put("a", value)
        for value in "123":
            await asyncio.sleep(10)
            assert (await watch.next(1)).text == value
        assert (len(tap.streams(WATCH)), watch.trouble) == (1, "")


@tapped
async def test_a_proxy_that_hides_the_members_revision_is_not_left(client, tap, operator):
    async def as_the_grpc_proxy(response):
        response.ClearField("header")

    async with client.watch("a") as watch:
        tap.on_response[WATCH] = as_the_grpc_proxy
        await operator.put("other", "")
        await idle(watch, 30)
        assert (len(tap.streams(WATCH)), watch.trouble) == (1, "")


@tapped
async def test_a_mirror_says_when_nothing_confirms_it_and_goes_on(client, tap, operator):
    async with client.mirror("a") as mirror:
        tap.on_request[RANGE] = hang
        await asyncio.sleep(12)
        assert mirror.trouble.startswith("the cluster does not confirm that it is current: ")
        await mirror.wait_for((await operator.put("a", "1")).revision, 1)
        tap.heal()
        await asyncio.sleep(6)
        assert (len(tap.streams(WATCH)), mirror.trouble) == (1, "")


@tapped
async def test_a_watch_whose_key_may_no_longer_be_read_ends_and_spoils_no_other(client, tap):
    """etcd keeps serving such a watch."""
    async with client.watch("secret") as forbidden, client.mirror("a") as mirror:
        tap.on_request[RANGE] = fail(errors.PermissionDenied, when=lambda read: read.key == b"secret")
        tap.on_request[WATCH] = lambda request: (
            refuse(DENIED)(request) if request.create_request.key == b"secret" else asyncio.sleep(0)
        )
        with pytest.raises(PermissionDeniedError):
            await forbidden.next(7)
        await asyncio.sleep(6)
        assert mirror.trouble == ""


# The cost -----------------------------------------------------------------------------------
@pytest.mark.parametrize("count", [30, pytest.param(1000, marks=pytest.mark.slow)])
@tapped
async def test_idle_watches_cost_a_few_requests_in_each_interval_however_many_they_are(
    client, tap, operator, count
):
    """Messages on streams count too."""
    intervals = 8
    tap.on_response[WATCH] = lambda response: asyncio.sleep(0, None if response.created else DROP)
    async with contextlib.AsyncExitStack() as stack:
        watches = [await stack.enter_async_context(client.watch(f"w/{n}", start=2)) for n in range(count)]
        reading = asyncio.gather(*(watch.next() for watch in watches))
        await asyncio.sleep(2 * currency.READ_INTERVAL_SECONDS)
        tap.requests.clear()
        await asyncio.sleep(intervals * currency.READ_INTERVAL_SECONDS)
        assert len(tap.sent(RANGE)) == intervals
        assert len(tap.requests) <= 8 * intervals
        assert not any(watch.trouble for watch in watches)
        # The calls do not grow with the watches in a cluster that is written to either.
        await operator.put("other", "")
        tap.requests.clear()
        await asyncio.sleep(2 * currency.READ_INTERVAL_SECONDS)
        assert [request.rpc for request in tap.requests if request.rpc != WATCH] == [RANGE] * 2
    await reading


# Behind a load balancer ---------------------------------------------------------------------
@pytest.mark.parametrize(
    "hook", [fail(errors.NoLeader), fail(errors.TimedOut), hang], ids=["no leader", "timed out", "silent"]
)
@pytest.mark.parametrize("rpc", [RANGE, PUT])
@tapped
async def test_requests_with_short_timeouts_get_a_new_connection_at_a_cut_off_member(client, tap, rpc, hook):
    tap.on_request[ALL] = hook
    hasty, began = client.within(0.3), now()
    while not tap.reconnections:
        assert now() - began < 2
        with pytest.raises(errors.EtcdError):
            await (hasty.get("a") if rpc is RANGE else hasty.put("a", ""))
        await asyncio.sleep(0.1)


@tapped
async def test_short_elections_cost_no_connection_and_many_watches_share_a_new_one(client, tap):
    for _ in range(3):
        tap.on_request[ALL] = fail(errors.NoLeader)
        reading = await pending(client.get("a"), 0.5)
        tap.heal()
        await reading
        await asyncio.sleep(5)
    assert tap.reconnections == 0
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(20):
            await stack.enter_async_context(client.mirror("a"))
        await asyncio.sleep(0.5)
        tap.on_request[WATCH] = fail(errors.NoLeader)
        tap.break_streams()
        await asyncio.sleep(4)
        assert 2 <= tap.reconnections <= 4


# A token that gets no answer ----------------------------------------------------------------
@pytest.mark.parametrize(("token", "logins"), [("letters.812", 2), ("a.signed.token", 0)])
@tapped
async def test_silence_causes_few_logins_and_the_token_stays_if_they_fail(tap, token, logins):
    client = tap.client(user="ann", password="x", token=token, timeout=2)
    refusal = RpcFailure(errors.AuthFailed.code, errors.AuthFailed.message)
    tap.on_request = {RANGE: hang, AUTHENTICATE: fail(refusal)}
    for _ in range(25):
        with pytest.raises(errors.EtcdError):
            await client.get("a")
    assert (len(tap.sent(AUTHENTICATE)), client._connection.login.token) == (logins, token)


# A watch that is not entered ----------------------------------------------------------------
def test_a_blocking_watch_begins_when_it_is_made():
    with SimulatedEtcd() as etcd:
        etcd.client.put("a", "before")
        watch = etcd.client.watch("a")
        etcd.client.put("a", "after")
        assert watch.next(5).text == "after"


def test_a_blocking_watch_that_could_not_begin_says_so_when_it_is_read(monkeypatch):
    async def be_unavailable(*_):
        raise UnavailableError(errors.NoLeader.code, errors.NoLeader.message)

    with SimulatedEtcd() as etcd:
        monkeypatch.setattr(Continuity, "read_header", be_unavailable)
        watch = etcd.client.watch("a")
        monkeypatch.undo()
        etcd.client.put("a", "missed")
        with pytest.raises(UnavailableError):
            watch.next(5)


@tapped
async def test_an_async_watch_that_would_miss_changes_asks_to_be_entered(client, operator):
    watch = client.watch("a")
    await operator.put("a", "missed")
    for read in watch.next, watch.read, watch.__anext__:
        with pytest.raises(ValueError, match="async with"):
            await read()
    async with watch:
        await operator.put("a", "1")
        assert (await watch.next(1)).text == "1"


@tapped
async def test_a_new_async_watch_needs_no_with(client, operator):
    async def first_in_a_loop():
        async for event in client.watch("a"):
            return event
        return None

    polled = client.watch("a")
    waiting = asyncio.gather(first_in_a_loop(), client.watch("a").next())
    await idle(polled, 1)
    await operator.put("a", "1")
    assert [event.text for event in (*await waiting, await polled.next(1))] == ["1"] * 3
