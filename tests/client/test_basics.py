"""Every client feature, with Client and AsyncClient, against miniraft and two versions of etcd."""

import asyncio
import contextlib
import errno
import inspect
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from miniraft.client import (
    KEEP,
    AlreadyExistsError,
    AsyncClient,
    Client,
    ClosedError,
    CompactedError,
    EtcdError,
    InvalidRequestError,
    LeaseExpiredError,
    NotFoundError,
    PermissionDeniedError,
    PutResult,
    RefusedError,
    RequestTooLargeError,
    UnauthenticatedError,
    UnsupportedError,
    delete,
    get,
    get_range,
    key,
    key_range,
    prefix,
    put,
    rpcs,
    transaction,
)
from miniraft.client import messages as pb
from tests.support.free_ports import free_port
from tests.support.server_under_test import PROGRAMS, running_server
from tests.support.waiting import until

WAIT_SECONDS = 20


@pytest.fixture(scope="module", params=PROGRAMS)
def server(request, tmp_path_factory):
    """One member; its address and the name of its program."""
    directory = tmp_path_factory.mktemp(request.param)
    with running_server(directory, "--bcrypt-cost=4", program=PROGRAMS[request.param]()) as address:
        yield address, request.param


@pytest.fixture(params=[Client, AsyncClient])
def run(request, server):
    """Runs a scenario, a coroutine function, with a client of either kind."""
    address, _ = server

    def run(scenario, *args):
        async def main():
            async with opened(request.param(address)) as client:
                await done(client.delete(prefix("")))
                await scenario(client, *args)

        asyncio.run(main())

    return run


async def done(result):
    """Awaits the result of an AsyncClient; returns that of a Client as it is."""
    return await result if inspect.isawaitable(result) else result


@contextlib.asynccontextmanager
async def opened(handle):
    if handle._connection.runtime.blocking:
        with handle:
            yield handle
    else:
        async with handle:
            yield handle


@pytest.mark.real_time
def test_keys(run):
    async def scenario(client):
        first = await done(client.put("a", "1"))
        second = await done(client.put("a", b"2", previous=True))
        assert (first.previous, second.previous.text) == (None, "1")
        assert second.revision == first.revision + 1
        pair = await done(client.get("a"))
        assert pair == (b"a", b"2", first.revision, second.revision, 2, 0)
        assert (await done(client.get("a", revision=first.revision))).text == "1"
        assert await done(client.get("b")) is None
        await done(client.put("b", "3"))
        await done(client.put("c", "4"))
        everything = await done(client.get_range(prefix(""), limit=2))
        assert [pair.key for pair in everything] == [b"a", b"b"]
        assert (everything.total, everything.more, everything.revision) == (3, True, second.revision + 2)
        newest = await done(client.get_range(key_range("a"), sort_by="mod", descending=True, keys_only=True))
        assert [(pair.key, pair.value) for pair in newest] == [(b"c", b""), (b"b", b""), (b"a", b"")]
        assert (await done(client.get_range(key_range("a", "c"), count_only=True))).total == 2
        gone = await done(client.delete(key_range("b"), previous=True))
        assert (gone.deleted, [pair.text for pair in gone.previous]) == (2, ["3", "4"])

    run(scenario)


@pytest.mark.real_time
def test_transactions(run):
    async def scenario(client):
        buy = {
            "if_": [key("stock").value == "1", key("buyer").missing, prefix("ban/").version == 0],
            "then": [put("stock", "0", previous=True), get("stock"), transaction(then=[delete("nothing")])],
            "else_": [get_range(prefix(""))],
        }
        refused = await done(client.transaction(**buy))
        assert (refused.succeeded, bool(refused), refused.results) == (False, False, ((),))
        await done(client.put("stock", "1"))
        sold = await done(client.transaction(**buy))
        assert sold
        previous, now, nested = sold.results
        assert (previous.previous.text, now.text, nested.results[0].deleted) == ("1", "0", 0)
        revision = (await done(client.get("stock"))).mod_revision
        assert sold.revision == revision
        for condition, holds in (
            (key("stock").mod_revision == revision, True),
            (key("stock").create_revision < revision, True),
            (key("stock").version > 2, False),
            (key("stock").lease != 0, False),
            (key("stock").exists, True),
            (key("stock").value > "0", False),
        ):
            assert (await done(client.transaction(if_=[condition]))).succeeded is holds

    run(scenario)


def test_a_transaction_explains_arguments_of_the_wrong_type():
    for mistake, message in (
        ({"if_": [key("stock") == "1"]}, 'value == "7", not bool: False'),
        ({"then": [PutResult(7, None)]}, "client.put sends it immediately.*not PutResult"),
        ({"else_": ["stock"]}, "not str: 'stock'"),
    ):
        with pytest.raises(TypeError, match=message):
            transaction(**mistake)


@pytest.mark.real_time
def test_a_watch(run):
    async def scenario(client):
        async with opened(client.watch(prefix("w/"), previous=True)) as watch:
            await done(client.put("w/1", "a"))
            await done(client.transaction(then=[put("w/1", "b"), put("w/2", "c"), put("x", "")]))
            await done(client.delete(prefix("w/")))
            created = await done(watch.next(WAIT_SECONDS))
            assert (created.key, created.text, created.created, created.previous) == (b"w/1", "a", True, None)
            changed = await done(watch.next(WAIT_SECONDS))
            assert (changed.text, changed.previous.text, changed.created) == ("b", "a", False)
            assert watch.revision == created.revision  # it advances only after a whole transaction
            rest = [await done(watch.next(WAIT_SECONDS)) for _ in range(3)]
            assert [(event.key, event.deleted) for event in rest] == [
                (b"w/2", False),
                (b"w/1", True),
                (b"w/2", True),
            ]
            assert watch.revision == rest[-1].revision
            with pytest.raises(TimeoutError, match="nothing changed within"):
                await done(watch.next(0.01))
            await done(client.put("w/3", "d"))
            assert [event.text for event in await done(watch.read(WAIT_SECONDS))] == ["d"]
        assert await done(watch.next()) is None
        async with opened(client.watch("w/1", start=created.revision, puts=False)) as deletions:
            assert (await done(deletions.next(WAIT_SECONDS))).deleted

    run(scenario)


@pytest.mark.real_time
def test_loops_over_a_watch_end_when_it_is_closed(server):
    address, _ = server

    async def follow():
        async with AsyncClient(address) as client, client.watch("loop") as watch:
            await client.put("loop", "a")
            texts = []
            async for event in watch:
                texts.append(event.text)
                closing = asyncio.create_task(watch.close())  # runs while the loop waits for the next event
            await closing
            return texts

    assert asyncio.run(follow()) == ["a"]
    with Client(address) as client, client.watch("loop") as watch:
        client.put("loop", "b")
        texts = []
        for event in watch:
            texts.append(event.text)
            watch.close()
        assert texts == ["b"]


@pytest.mark.real_time
def test_closing_a_client_whose_member_has_just_disconnected(server, monkeypatch):
    """`shutdown` then fails with ENOTCONN."""
    shut_down = socket.socket.shutdown

    def shut_down_too_late(connection, how):
        shut_down(connection, how)
        raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")

    monkeypatch.setattr(socket.socket, "shutdown", shut_down_too_late, raising=False)
    client = Client(server[0])
    with ThreadPoolExecutor() as threads, client.watch("quiet") as watch:
        client.put("quiet", "1")
        watch.next(WAIT_SECONDS)
        waiting = threads.submit(watch.next)
        until(lambda: any(link._is_waiting for link in client._connection.transport._links.values()))
        client.close()
        assert isinstance(waiting.exception(WAIT_SECONDS), ClosedError)


@pytest.mark.real_time
def test_closing_a_client_ends_its_pending_calls(server):
    address, _ = server
    client = Client(address)
    lease = client.lease(100)
    lease.__enter__()
    watch = client.watch("a")
    watch.__enter__()

    def read():
        while True:
            client.get("a")

    with ThreadPoolExecutor() as threads:
        running = [threads.submit(work) for work in (read, read, read, watch.next)]
        time.sleep(0.1)
        client.close()
        for future in running:
            assert isinstance(future.exception(WAIT_SECONDS), ClosedError)
    with pytest.raises(ClosedError):
        client.put("a", "1")

    async def main():
        client = AsyncClient(address)
        watch = client.watch("a")
        await watch.__aenter__()
        waiting = asyncio.ensure_future(watch.next())
        await asyncio.sleep(0.01)
        await client.close()
        with pytest.raises(ClosedError):
            await waiting
        with pytest.raises(ClosedError):
            await client.get("a")

    asyncio.run(main())


@pytest.mark.real_time
def test_a_forked_child_opens_its_own_connections(server):
    """Like the workers of a web server that creates its client before forking."""
    program = """if True:
        import os, sys
        from miniraft.client import Client

        client = Client(sys.argv[1], timeout=5)
        client.put("forked", "0")
        for child in range(3):
            if os.fork() == 0:
                client.put("forked", str(child))
                os._exit(0)
            assert os.wait()[1] == 0
        client.put("forked", "parent")
        print(client.get("forked").version)
    """
    address, _ = server
    with Client(address) as client:
        client.delete("forked")
    result = subprocess.run(
        [sys.executable, "-c", program, address], capture_output=True, text=True, check=False
    )
    assert (result.stdout, result.stderr) == ("5\n", "")


@pytest.mark.real_time
def test_a_forked_child_does_not_close_its_parents_connections(server):
    """Uses a raw stream, because a watch would reconnect and hide the failure."""
    program = """if True:
        import os, sys, time
        from asyncio import run
        from threading import Thread
        from miniraft.client.transport.certificates import TlsFiles, make_context
        from miniraft.client.transport.sockets import SocketGrpc
        from miniraft.pb.rpc_pb2 import WatchRequest, WatchResponse

        transport = SocketGrpc(TlsFiles((None, None, None), make_context))
        stream = transport.open("http://" + sys.argv[1], "/etcdserverpb.Watch/Watch", ())
        run(stream.send(WatchRequest(create_request={"key": b"forked"}).SerializeToString()))
        assert WatchResponse.FromString(run(stream.receive(None))).created
        received = []
        thread = Thread(target=lambda: received.append(run(stream.receive(2))))
        thread.start()
        while not stream._link._is_waiting:
            time.sleep(0.001)
        if os.fork() == 0:
            run(transport.close())
            os._exit(0)
        assert os.wait()[1] == 0
        put = b"\\x0a\\x06forked"
        run(transport.call("http://" + sys.argv[1], "/etcdserverpb.KV/Put", put, (), 5))
        thread.join()
        print(len(WatchResponse.FromString(received[0]).events))
    """
    address, _ = server
    command = [sys.executable, "-W", "ignore", "-c", program, address]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.stdout, result.stderr) == ("1\n", "")


@pytest.mark.real_time
def test_cancelling_the_wait_for_an_event_loses_nothing(server):
    address, _ = server

    async def scenario():
        async with AsyncClient(address) as client, client.watch("late") as watch:
            for _ in range(3):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(watch.next(), 0.01)
            await client.put("late", "a")
            assert (await watch.next(WAIT_SECONDS)).text == "a"

    asyncio.run(scenario())


@pytest.mark.real_time
def test_leases(run):
    async def scenario(client):
        lease = await done(client.leases.grant(100))
        await done(client.put("leased", "1", lease=lease))
        await done(client.put("leased", KEEP, lease=KEEP))
        status = await done(client.leases.status(lease, keys=True))
        assert (status.id, status.granted_ttl, status.keys) == (lease, 100, (b"leased",))
        assert await done(client.leases.renew(lease)) == 100
        assert lease in await done(client.leases.list())
        await done(client.leases.revoke(lease))
        assert await done(client.get("leased")) is None
        for lost in (client.leases.revoke, client.leases.renew):
            with pytest.raises(LeaseExpiredError):
                await done(lost(lease))
        async with opened(client.lease(100, 4711)) as mine:
            assert (mine.id, mine.lost, await done(mine.wait_lost(0))) == (4711, False, False)
            with pytest.raises(AlreadyExistsError):
                await done(client.leases.grant(100, 4711))
        assert mine.lost
        campaign = client.election("chief").campaign("me")
        for never_entered in (client.lease(100), client.lock("door"), campaign):
            assert await done(never_entered.wait_lost(WAIT_SECONDS))

    run(scenario)


@pytest.mark.real_time
def test_locks_elections_and_mirrors(run):
    async def scenario(client):
        async with opened(client.lock("door")) as lock:
            assert await done(client.transaction(if_=[lock.held], then=[put("mirrored/a", "1")]))
            with pytest.raises(TimeoutError, match="'door' was not free"):
                async with opened(client.lock("door", timeout=0)):
                    pass
            with pytest.raises(ValueError, match="make a new one for each thread or task"):
                await done(lock.acquire())
        async with opened(client.lock("door", timeout=0)):  # that mistake did not keep it locked
            pass
        async with opened(lock):
            pass
        assert not await done(client.transaction(if_=[lock.held]))
        election = client.election("chief")
        async with opened(election.campaign("me")) as leadership, opened(election.observe()) as leaders:
            assert (await done(leaders.next(WAIT_SECONDS))).text == "me"
            await done(leadership.proclaim("still me"))
            assert (await done(leaders.next(WAIT_SECONDS))).text == "still me"
        with pytest.raises(LeaseExpiredError):
            await done(leadership.proclaim("too late"))
        async with opened(client.mirror(prefix("mirrored/"))) as mirror:
            assert ("mirrored/a" in mirror, len(mirror), mirror["mirrored/a"].text) == (True, 1, "1")
            written = await done(client.put("mirrored/b", "2"))
            await done(mirror.wait_for(written.revision, WAIT_SECONDS))
            assert sorted(mirror) == [b"mirrored/a", b"mirrored/b"]

    run(scenario)


@pytest.mark.real_time
def test_a_range_of_the_past_has_the_revision_of_its_pairs(run):
    async def scenario(client):
        first = (await done(client.put("past", "1"))).revision
        last = (await done(client.put("past", "2"))).revision
        assert (await done(client.get_range("past", revision=first))).revision == first
        assert (await done(client.get_range("past"))).revision == last

    run(scenario)


@pytest.mark.real_time
def test_releasing_a_lock_and_resigning(run):
    async def scenario(client):
        lock, successor = client.lock("door"), client.lock("door", timeout=0)
        await done(lock.acquire())
        await done(lock.release())
        await done(successor.acquire())
        await done(client.delete(successor.key))
        with pytest.raises(LeaseExpiredError, match="lost before it was released"):
            await done(successor.release())
        election = client.election("chief")
        async with opened(election.campaign("me")) as leadership:
            await done(leadership.resign())
            assert leadership.lost
            assert await done(election.leader()) is None

    run(scenario)


@pytest.mark.real_time
def test_cluster_and_maintenance_calls(run, server):
    async def scenario(client):
        (member,) = await done(client.cluster.members())
        status = await done(client.maintenance.status())
        assert status.leader == status.member_id == member.id
        assert (await done(client.maintenance.hash_keyspace())).revision == status.revision
        assert await done(client.maintenance.alarms()) == ()
        await done(client.maintenance.defragment())
        await done(client.cluster.move_leader(member.id))
        with pytest.raises(EtcdError):
            await done(client.cluster.remove(1))
        pieces = []
        async with opened(client.maintenance.snapshot()) as snapshot:
            while piece := await done(snapshot.next()):
                pieces.append(piece)
        assert len(b"".join(pieces)) % 512 == 32
        healthy = await done(client.call(rpcs.HEALTH_CHECK, pb.HealthCheckRequest()))
        assert healthy.status == pb.HealthCheckResponse.SERVING

    run(scenario)


@pytest.mark.real_time
def test_a_learner_that_has_not_started_can_be_updated_but_not_promoted(run):
    async def scenario(client):
        learner = await done(client.cluster.add([f"http://127.0.0.1:{free_port()}"], learner=True))
        try:
            urls = (f"http://127.0.0.1:{free_port()}",)
            with pytest.raises(RefusedError, match="in sync with leader"):
                await done(client.cluster.promote(learner.id))
            members = await done(client.cluster.update(learner.id, urls))
            assert [member.peer_urls for member in members if member.id == learner.id] == [urls]
        finally:
            await done(client.cluster.remove(learner.id))

    run(scenario)


@pytest.mark.real_time
def test_disarming_an_alarm(run):
    async def scenario(client):
        await done(client.call(rpcs.ALARM, pb.AlarmRequest(action="ACTIVATE", memberID=7, alarm="NOSPACE")))
        (alarm,) = await done(client.maintenance.alarms())
        await done(client.maintenance.disarm(alarm))
        assert alarm == (7, "NOSPACE")
        assert await done(client.maintenance.alarms()) == ()

    run(scenario)


@pytest.mark.real_time
def test_each_kind_of_failure_has_its_class(run, server):
    async def scenario(client):
        revision = (await done(client.put("a", "1"))).revision
        await done(client.put("a", "2"))
        await done(client.compact(revision + 1))
        for failing, error in (
            (lambda: client.get("a", revision=revision), CompactedError),
            (lambda: client.get("a", revision=revision + 100), InvalidRequestError),
            (lambda: client.put("", "a"), InvalidRequestError),
            (lambda: client.put("a", "a", lease=99), LeaseExpiredError),
            (lambda: client.put("a", b"a" * 1_600_000), RequestTooLargeError),
            (lambda: client.auth.user_roles("nobody"), NotFoundError),
            (client.auth.enable, RefusedError),
        ):
            with pytest.raises(error):
                await done(failing())
        if server[1] == "etcd-3.4":
            with pytest.raises(UnsupportedError):
                await done(client.auth.enabled())

    run(scenario)


@pytest.mark.real_time
def test_users_and_permissions(run, server):
    address, _ = server

    async def scenario(client):
        auth = client.auth
        await done(auth.add_role("reader"))
        await done(auth.permit("reader", prefix("open/"), "READ"))
        (permission,) = await done(auth.permissions("reader"))
        assert (permission.access, permission.keys.start, permission.keys.end) == ("READ", b"open/", b"open0")
        for user, role in (("root", "root"), ("ann", "reader")):
            await done(auth.add_user(user, "secret"))
            await done(auth.grant_role(user, role))
        assert await done(auth.users()) == ("ann", "root")
        await done(auth.enable())
        with contextlib.ExitStack() as clients:
            ann = clients.enter_context(Client(address, user="ann", password="secret"))
            root = clients.enter_context(Client(address, user="root", password="secret"))
            try:
                assert ann.get("open/a") is None
                with pytest.raises(PermissionDeniedError):
                    ann.put("open/a", "1")
                with pytest.raises(PermissionDeniedError), ann.watch("closed", start=1):
                    pass
                with pytest.raises(UnauthenticatedError):
                    await done(client.get("open/a"))
                with pytest.raises(UnauthenticatedError), Client(address, user="ann", password="x") as wrong:
                    wrong.get("open/a")
                root.auth.change_password("ann", "new")
            finally:
                root.auth.disable()
        for user in ("root", "ann"):
            await done(auth.delete_user(user))
        await done(auth.delete_role("reader"))

    run(scenario)


@pytest.mark.real_time
def test_revoking_permissions_and_roles(run):
    async def scenario(client):
        auth = client.auth
        await done(auth.add_role("writer"))
        await done(auth.permit("writer", "a", "READ"))
        await done(auth.permit("writer", prefix("a"), "WRITE"))
        await done(auth.forbid("writer", prefix("a")))
        assert [permission.access for permission in await done(auth.permissions("writer"))] == ["READ"]
        await done(auth.add_user("bob", "secret"))
        await done(auth.grant_role("bob", "writer"))
        await done(auth.revoke_role("bob", "writer"))
        assert await done(auth.user_roles("bob")) == ()
        await done(auth.delete_user("bob"))
        await done(auth.delete_role("writer"))

    run(scenario)


@pytest.mark.real_time
def test_generic_streams(run, server):
    async def scenario(client):
        health = client.stream(rpcs.HEALTH_WATCH, pb.HealthCheckRequest())
        async with opened(health) as answers:
            assert (await done(answers.next(WAIT_SECONDS))).status == pb.HealthCheckResponse.SERVING
        await done(client.put("a", "1"))
        if server[1] == "miniraft":  # and etcd from 3.7 on
            async with opened(client.stream(rpcs.RANGE_STREAM, pb.RangeRequest(key=b"a"))) as answers:
                assert (await done(answers.next(WAIT_SECONDS))).range_response.kvs[0].value == b"1"

    run(scenario)


@pytest.mark.real_time
def test_raw_watch_responses(run):
    async def scenario(client):
        revision = (await done(client.put("a", "1"))).revision
        request = pb.WatchCreateRequest(key=b"a", start_revision=revision)
        async with opened(client.watch_responses(request)) as responses:
            assert (await done(responses.next(WAIT_SECONDS))).created
            assert (await done(responses.next(WAIT_SECONDS))).events[0].kv.value == b"1"
            await done(client.put("b", "2"))
            await done(responses.ask_for_progress())
            while not (progress := await done(responses.next(WAIT_SECONDS))).header.revision > revision:
                assert not progress.events
                await done(responses.ask_for_progress())
        await done(client.compact(revision + 1))
        async with opened(client.watch_responses(request)) as responses:
            while not (last := await done(responses.next(WAIT_SECONDS))).canceled:
                assert last.created
            assert last.compact_revision == revision + 1
            assert await done(responses.next(WAIT_SECONDS)) is None

    run(scenario)
