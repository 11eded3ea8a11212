"""`history` and `revert`, on miniraft and on etcd 3.4 and 3.5."""

import asyncio
import itertools
import pickle
import random
import threading
import tracemalloc

import pytest

from miniraft.client import (
    AsyncClient,
    Client,
    CompactedError,
    InvalidRequestError,
    OtherHistoryError,
    delete,
    prefix,
    put,
    rpcs,
)
from miniraft.client.transport.interfaces import ConnectionFailure
from miniraft.client.transport.sockets import SocketGrpc
from miniraft.client.undo.changes import Changes
from miniraft.errors import Code
from tests.support.patience import PATIENCE_SECONDS
from tests.support.server_under_test import FAST_ELECTION, PROGRAMS, running_server

pytestmark = pytest.mark.real_time


ALL = ["miniraft", *(pytest.param(name, marks=pytest.mark.programs) for name in ("etcd", "etcd-3.4"))]
_numbers = itertools.count()


def running(directory, program, *flags):
    return running_server(directory, *FAST_ELECTION, *flags, program=PROGRAMS[program]())


@pytest.fixture(scope="module", params=ALL)
def program(request):
    return request.param


@pytest.fixture(scope="module")
def address(program, tmp_path_factory):
    with running(tmp_path_factory.mktemp("member"), program) as address:
        yield address


@pytest.fixture
def client(address):
    with Client(address, timeout=PATIENCE_SECONDS) as client:
        yield client


@pytest.fixture
def p():
    """A prefix that no other test uses."""
    return f"t{next(_numbers)}/"


def state(client, p, revision=0):
    return {pair.key: (pair.value, pair.lease) for pair in client.scan(prefix(p), revision=revision)}


def fill(client, p, count, value="v"):
    """Returns the revision after it."""
    for first in range(0, count, 100):
        puts = [put(f"{p}{n:05}", value) for n in range(first, min(first + 100, count))]
        revision = client.transaction(then=puts).revision
    return revision


def scramble(client, p, seed, count):
    chance = random.Random(seed)
    for _ in range(count):
        a, b = (p.encode() + bytes([n]) for n in chance.sample([0, 10, 27, 97, 98, 200, 255], 2))
        match chance.randrange(5):
            case 0:
                client.delete(prefix(p) if chance.random() < 0.2 else a)
            case 1:
                client.transaction(then=[put(a, chance.randbytes(3)), delete(b)])
            case 2:
                client.put("elsewhere", "x")
            case _:
                client.put(a, chance.choice([b"", b"same", chance.randbytes(5)]))
    return client.put("elsewhere", "x").revision


def brief(changes):
    return [
        (change.revision, change.key.decode(), None if change.deleted else change.text) for change in changes
    ]


# history ------------------------------------------------------------------------------------
def test_the_history_is_what_a_watcher_saw(client, p):
    with client.watch(prefix(p), previous=True) as watch:
        scramble(client, p, 1, 60)
        last = client.put(f"{p}last", "").revision
        seen = []
        while not seen or seen[-1].revision < last:
            seen += watch.read(PATIENCE_SECONDS)
    client.put("elsewhere", "x")
    assert list(client.history(prefix(p), previous=True)) == seen
    middle = seen[len(seen) // 2].revision
    later = [change for change in seen if change.revision >= middle and change.key.endswith(b"a")]
    assert list(client.history(prefix(p), start=middle, previous=True, where=lambda k: k[-1] == 97)) == later
    assert list(client.history(prefix(p), start=last + 5)) == []


def test_it_ends_if_nothing_ever_changed_and_not_before_an_old_change(tmp_path, program):
    """etcd 3.4 answers a progress request at once, and sends old events up to 100 ms later."""
    with running(tmp_path, program) as address, Client(address, timeout=PATIENCE_SECONDS) as client:
        assert list(client.history("a")) == []
        client.put("a", "1")
        client.delete("a")
        client.put("b", "1")
        for _ in range(3):
            assert brief(client.history("a")) == [(2, "a", "1"), (3, "a", None)]
        assert list(client.history("never")) == []


@pytest.mark.slow
def test_more_revisions_than_one_response_has(client, p):
    written = [client.put(p, str(n)).revision for n in range(2003)]
    client.put("elsewhere", "x")
    assert [change.revision for change in client.history(p)] == written


def test_it_ends_at_the_revision_at_which_it_began(client, p):
    first = client.put(p, "1").revision
    client.put("elsewhere", "x")
    with client.history(p) as changes:
        client.put(p, "2")
        assert (brief(changes), changes.revision) == ([(first, p, "1")], first + 1)


def test_what_a_compaction_leaves(client, p, program):
    client.put(f"{p}b", "overwritten")
    b, a = client.put(f"{p}b", "old").revision, client.put(f"{p}a", "old").revision
    client.put(f"{p}gone", "1")
    cut = client.delete(f"{p}gone").revision
    new = client.put(f"{p}b", "new").revision
    client.compact(cut, physical=True)
    with client.history(prefix(p)) as changes:
        assert changes.compact_revision == cut
        deletion = [] if program == "etcd-3.4" else [(cut, f"{p}gone", None)]  # kept since 3.4.34
        assert brief(changes) == [(a, f"{p}a", "old"), (b, f"{p}b", "old"), *deletion, (new, f"{p}b", "new")]
    assert brief(client.history(f"{p}a")) == [(a, f"{p}a", "old")]
    client.compact(new, physical=True)
    assert brief(client.history(f"{p}b")) == [(new, f"{p}b", "new")], "a put at that revision comes once"


def test_a_compaction_that_overtakes_it_is_an_error(client, p):
    client.put(p, "1")
    with client.history(p) as changes:
        client.compact(client.put(p, "2").revision)
        with pytest.raises(CompactedError):
            list(changes)


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_response_that_is_too_large_is_refused_even_if_fragments_were_asked_for(
    address, client, p, kind, monkeypatch
):
    """etcd ignores `fragment` if it finds the events before it has confirmed the watch."""
    monkeypatch.setattr("miniraft.client.undo.changes._MAX_RESPONSE_BYTES", 100_000)
    asked, request_of = [], Changes._request

    def never_in_fragments(changes):
        request = request_of(changes)
        asked.append((request.create_request.fragment, changes._max_response_bytes))
        request.create_request.fragment = False
        return request

    monkeypatch.setattr(Changes, "_request", never_in_fragments)
    revision = client.put(p, b"x" * 300_000).revision

    async def read():
        async with AsyncClient(address, timeout=PATIENCE_SECONDS) as other:
            return [event async for event in other.history(p)]

    found = list(client.history(p)) if kind is Client else asyncio.run(read())
    assert [(event.revision, len(event.value)) for event in found] == [(revision, 300_000)]
    assert asked == [(False, 100_000), (True, 100_000), (True, 200_000), (True, 400_000)]


@pytest.mark.slow
def test_large_values_need_little_memory_and_survive_lost_streams(client, p):
    """One revision spans several responses, and the stream is lost after each."""
    value = b"x" * 500_000
    before = [client.put(f"{p}{n:02}", value).revision for n in range(80)][-1]
    deleted = client.delete(prefix(p)).revision
    client.put("elsewhere", "x")
    found, lost = [], 0
    tracemalloc.start()
    try:
        with client.history(prefix(p), previous=True) as changes:
            for event in changes:
                found.append((event.deleted, event.key, len((event.previous or event.pair).value)))
                if event.revision == deleted and changes._replay and lost < 3:
                    changes._replay.stream.cancel()
                    lost += 1
        assert client.revert(prefix(p), before).written == 80
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert found == [(gone, f"{p}{n:02}".encode(), len(value)) for gone in (False, True) for n in range(80)]
    assert lost == 3
    assert peak_bytes < 40 * len(value)
    client.compact(client.delete(prefix(p)).revision)


# revert -------------------------------------------------------------------------------------
@pytest.mark.parametrize("seed", range(3))
def test_a_revert_and_its_undoing(client, p, seed):
    past = scramble(client, p, seed, 25)
    scramble(client, p, seed + 100, 25)
    present = state(client, p)
    result = client.revert(prefix(p), past)
    assert result
    assert state(client, p) == state(client, p, past) != present
    assert client.plan_revert(prefix(p), past).steps == ()
    assert client.revert(prefix(p), result.undo_revision).written == result.written
    assert state(client, p) == present


def test_an_undo_touches_only_what_the_revert_has_written(client, p):
    past = client.transaction(then=[put(p + name, "old") for name in "abc"]).revision
    client.transaction(then=[delete(f"{p}a"), put(f"{p}b", "bad"), put(f"{p}c", "bad")])
    result = client.revert(prefix(p), past)
    client.transaction(then=[put(p + name, "theirs") for name in "cd"])
    undone = result.undo()
    assert (undone.written, undone.conflicts) == (2, (f"{p}c".encode(),))
    assert [value for value, _ in state(client, p).values()] == [b"bad", b"theirs", b"theirs"]
    assert pickle.loads(pickle.dumps(result)) == tuple(result) == (result.undo_revision, 3, (), (), ())

    nothing = client.revert(prefix(p), client.put(f"{p}e", "1").revision)
    client.put(f"{p}f", "theirs")
    assert nothing.undo().written == 0


def test_the_plan_and_only_deleted(client, p):
    for name in ("z-owner", "a-owned", "changed", "same"):
        past = client.put(p + name, "1").revision
    client.transaction(then=[delete(f"{p}z-owner"), delete(f"{p}a-owned"), put(f"{p}same", "1")])
    client.transaction(then=[put(f"{p}changed", "2"), put(f"{p}new", "2")])
    steps = [
        (step.action, step.key.decode().removeprefix(p)) for step in client.plan_revert(prefix(p), past).steps
    ]
    assert steps == [("create", "z-owner"), ("create", "a-owned"), ("change", "changed"), ("delete", "new")]
    assert client.revert(prefix(p), past, only_deleted=True).written == 2
    assert [value for value, _ in state(client, p).values()] == [b"1", b"2", b"2", b"1", b"1"]


def test_keys_that_change_after_the_plan_are_left_alone(client, p):
    past = client.transaction(then=[put(p + name, "old") for name in "abc"]).revision
    client.transaction(then=[delete(f"{p}a"), put(f"{p}b", "bad"), delete(f"{p}c"), put(f"{p}d", "bad")])
    plan = client.plan_revert(prefix(p), past)
    client.transaction(then=[put(p + name, "theirs") for name in "abd"])
    result = plan.apply()
    assert not result
    assert (result.written, result.conflicts) == (1, tuple(f"{p}{name}".encode() for name in "abd"))
    assert [value for value, _ in state(client, p).values()] == [b"theirs", b"theirs", b"old", b"theirs"]


def test_an_interrupted_revert_is_finished_by_another(client, p):
    def interrupt(done, _total):
        if done:
            raise KeyboardInterrupt

    past = fill(client, p, 300)
    client.delete(prefix(p))
    plan = client.plan_revert(prefix(p), past)
    assert not plan.is_atomic
    with pytest.raises(KeyboardInterrupt):
        plan.apply(progress=interrupt)
    assert len(state(client, p)) == 128
    assert client.revert(prefix(p), past).written == 172
    assert state(client, p) == state(client, p, past)
    assert client.revert(prefix(p), plan.apply().undo_revision).written == 300, "from its first attempt on"


def test_a_lost_response_is_no_conflict(client, p, monkeypatch):
    async def lose_one(self, endpoint, path, *rest):
        answer = await call(self, endpoint, path, *rest)
        if path == rpcs.TXN.path and not lost:
            lost.append(answer)
            raise ConnectionFailure(Code.UNAVAILABLE, "the connection was closed")
        return answer

    past = client.put(f"{p}a", "1").revision
    client.transaction(then=[delete(f"{p}a"), put(f"{p}b", "1")])
    call, lost = SocketGrpc.call, []
    monkeypatch.setattr(SocketGrpc, "call", lose_one)
    result = client.revert(prefix(p), past)
    assert (len(lost), bool(result), result.written, client.get(f"{p}a").version) == (1, True, 2, 1)


def test_leases(client, p):
    alive, ended, ending = (int(client.leases.grant(1000)) for _ in range(3))
    leases = {"alive": alive, "ended": ended, "ending": ending}
    past = client.transaction(
        then=[put(p + name, "1", lease=lease) for name, lease in leases.items()]
    ).revision
    client.delete(prefix(p))
    client.leases.revoke(ended)
    plan = client.plan_revert(prefix(p), past)
    assert plan.expired == (f"{p}ended".encode(),)
    client.leases.revoke(ending)
    assert plan.apply().expired == (f"{p}ended".encode(), f"{p}ending".encode())
    assert list(state(client, p).values()) == [(b"1", alive)]
    assert client.revert(prefix(p), past, drop_leases=True)
    assert list(state(client, p).values()) == [(b"1", alive), (b"1", 0), (b"1", 0)]
    assert client.plan_revert(prefix(p), past, drop_leases=True).steps == ()


def test_many_leases_are_checked_by_several_threads_but_progress_stays_in_the_callers(client, p):
    leases = {f"{p}{n:02}".encode(): int(client.leases.grant(1000)) for n in range(50)}
    past = client.transaction(then=[put(name, "", lease=lease) for name, lease in leases.items()]).revision
    client.delete(prefix(p))
    expired = list(leases)[::7]
    for name in expired:
        client.leases.revoke(leases[name])
    threads = set()
    plan = client.plan_revert(prefix(p), past, progress=lambda *_: threads.add(threading.current_thread()))
    assert (sorted(plan.expired), len(plan.steps)) == (expired, len(leases) - len(expired))
    assert threads == {threading.current_thread()}


def test_revisions_that_are_not_there(client, p):
    past = client.put(p, "1").revision
    cut = client.delete(p).revision
    plan = client.plan_revert(p, past)
    client.compact(cut)
    for attempt in (plan.apply, lambda: client.revert(p, past)):
        with pytest.raises(CompactedError, match=f"the oldest available is {cut}"):
            attempt()
    with pytest.raises(InvalidRequestError, match=f"the newest is {cut}"):
        client.revert(p, cut + 1)
    with pytest.raises(ValueError, match="at least 1"):
        client.revert(p, 0)
    assert client.get(p) is None


def test_a_server_with_lower_limits(tmp_path, program):
    """The largest value fits a put, but no transaction."""
    with (
        running(tmp_path, program, "--max-txn-ops=5", "--max-request-bytes=10000") as address,
        Client(address, timeout=PATIENCE_SECONDS) as client,
    ):
        large = "large" * 200
        client.put(large, "x" * 8500)
        for number in range(20):
            past = client.put(f"k{number}", "x" * 300 * number).revision
        client.delete(prefix(""))
        result = client.revert(prefix(""), past)
        assert (result.written, result.too_large) == (20, (large.encode(),))
        assert state(client, "k") == state(client, "k", past)


def test_a_source_must_have_this_clusters_past(tmp_path):
    with (
        running(tmp_path / "live", "miniraft") as live_address,
        running(tmp_path / "twin", "miniraft") as twin_address,
        Client(live_address, timeout=PATIENCE_SECONDS) as live,
        Client(twin_address, timeout=PATIENCE_SECONDS) as twin,
    ):
        for client in (live, twin):
            client.put("app/a", "1")
            client.put("witness", "same")
        live.put("name", "live")
        twin.put("name", "twin")
        live.compact(live.delete("app/a").revision)
        assert not live.plan_revert("app/a", 2, source=twin).is_source_confirmed
        plan = live.plan_revert("app/a", 3, source=twin)
        assert plan.is_source_confirmed
        for keys in ("app/a", "name"):
            with pytest.raises(OtherHistoryError, match="other changes of b'name' up to revision 4"):
                live.revert(keys, 0, source=twin)
        fill(twin, "more", 201)
        with pytest.raises(OtherHistoryError, match="revision 7, but the cluster is at 5"):
            live.revert("app/a", 0, source=twin)
        assert plan.apply().written == 1
        assert live.revert("name", 4, source=twin, allow_other_history=True)
        assert [value for value, _ in state(live, "").values()] == [b"1", b"twin", b"same"]


def test_with_asyncio(address, p):
    async def work():
        async with AsyncClient(address, timeout=PATIENCE_SECONDS) as client:
            past = (await client.put(p, "1")).revision
            await client.delete(p)
            assert await client.revert(p, past)
            await client.put("elsewhere", "x")
            assert [event.deleted async for event in client.history(p)] == [False, True, False]
            with pytest.raises(TypeError, match="an AsyncClient"):
                await client.revert(p, past, source=Client(address))

    asyncio.run(work())
