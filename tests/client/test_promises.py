"""The client's guarantees, with three real members that are killed, paused, partitioned and restarted."""

import threading
import time

import pytest

from miniraft.client import (
    CompactedError,
    LeaseExpiredError,
    OutcomeUnknownError,
    UnavailableError,
    key,
    prefix,
    put,
)
from tests.client.clusters import on_each_cluster
from tests.support.patience import PATIENCE_SECONDS
from tests.support.requirements import needs_linux
from tests.support.waiting import until

pytestmark = needs_linux("its partitions use netlink and /proc")


def in_thread(work, *args):
    """Runs `work` in a thread; `join` returns what it returned or raises what it raised."""
    outcome = {}

    def run():
        try:
            outcome["result"] = work(*args)
        except BaseException as error:  # noqa: BLE001 - `join` raises it
            outcome["error"] = error

    def join():
        thread.join(PATIENCE_SECONDS)
        assert not thread.is_alive(), "the thread hangs"
        if "error" in outcome:
            raise outcome["error"]
        return outcome["result"]

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return join


@on_each_cluster
def test_reads_continue_and_no_write_is_applied_twice(cluster, client):
    """While the leader is killed and the next one paused."""
    outcomes = {}
    done = threading.Event()

    def write():
        writer = client.within(1.0)
        while not done.is_set():
            name = b"write/%05d" % len(outcomes)
            try:
                writer.put(name, "once")
                outcomes[name] = "done"
            except OutcomeUnknownError:
                outcomes[name] = "unknown"
            except UnavailableError:
                outcomes[name] = "not done"

    join = in_thread(write)
    until(lambda: "done" in outcomes.values())
    written = next(name for name, outcome in list(outcomes.items()) if outcome == "done")
    first = cluster.leader()
    cluster.kill(first)
    assert client.get(written).text == "once"
    second = cluster.wait_for_leader(other_than=first)
    cluster.start(first)
    cluster.put("restarted", "")
    cluster.pause(second)
    assert client.get(written).text == "once"
    cluster.wait_for_leader(other_than=second)
    before = len(outcomes)
    until(lambda: "done" in list(outcomes.values())[before:])
    done.set()
    join()
    cluster.heal()

    found = {pair.key: pair for pair in client.get_range(prefix("write/"))}
    assert {pair.version for pair in found.values()} == {1}, "a write was applied twice"
    assert {name for name, outcome in outcomes.items() if outcome == "done"} <= found.keys()
    assert not found.keys() & {name for name, outcome in outcomes.items() if outcome == "not done"}


@on_each_cluster
def test_an_idempotent_write_gets_its_answer(cluster, client):
    """While the leader is killed."""
    leader = cluster.leader()
    patient = client.within(PATIENCE_SECONDS).idempotent()
    for number in range(50):
        if number == 25:
            cluster.kill(leader)
        patient.put(f"idempotent/{number}", "")
    assert client.get_range(prefix("idempotent/")).total == 50


@on_each_cluster
def test_a_watch_misses_and_repeats_nothing(cluster, client):
    """While the member that serves it is killed, paused and partitioned, one after the other."""
    with client.watch(prefix("seen/")) as watch:
        served_by = []

        def follow():
            events = []
            while not events or events[-1].key != b"seen/end":
                events += watch.read(PATIENCE_SECONDS)
            return events

        join = in_thread(follow)
        number = 0
        for fault in (cluster.pause, cluster.cut_off, cluster.kill):
            cluster.heal()
            member = cluster.name_of(watch._endpoint)
            served_by.append(member)
            fault(member)
            for _ in range(5):
                number += 1
                cluster.put(f"seen/{number}", "a")
                both = [put(f"seen/{number}", "b"), put("seen/twin", str(number))]
                cluster.retry(lambda client, both=both: client.transaction(then=both))
            until(
                lambda: watch._created and cluster.name_of(watch._endpoint) != served_by[-1],
                lambda after=f"{fault.__name__} {member}": (
                    f"after {after}: {watch._endpoint} {watch.trouble}"
                ),
            )
        last = cluster.put("seen/end", "")
        events = join()
    first = events[0].revision
    with client.watch(prefix("seen/"), start=first) as history:
        expected = []
        while not expected or expected[-1].revision < last:
            expected += history.read(PATIENCE_SECONDS)
    assert events == expected
    assert events[0].key == b"seen/1"


@on_each_cluster
def test_a_watch_resumes_after_a_restart_of_the_program(cluster, client):
    """The leader is killed in between."""
    with type(client)(cluster.endpoints) as first, first.watch(prefix("kept/")) as watch:
        cluster.put("kept/1", "")
        cluster.put("kept/2", "")
        assert watch.next(PATIENCE_SECONDS).key == b"kept/1"
        revision = watch.revision  # the second event may have arrived, but was not consumed
    cluster.kill(cluster.leader())
    cluster.put("kept/3", "")
    with client.watch(prefix("kept/"), start=revision + 1) as watch:
        assert [watch.next(PATIENCE_SECONDS).key for _ in range(2)] == [b"kept/2", b"kept/3"]


@on_each_cluster
def test_a_compacted_watch_reports_the_revision_to_resume_from(cluster, client):
    with client.watch(prefix("gap/")) as watch:
        client.put("gap/1", "seen")
        assert watch.next(PATIENCE_SECONDS).text == "seen"
        cluster.kill(cluster.name_of(watch._endpoint))
        cluster.put("gap/2", "missed")
        last = cluster.put("gap/3", "kept")
        cluster.client.compact(last)
        cluster.catch_up()  # or the watch gets the event from a member that has not compacted yet
        with pytest.raises(CompactedError, match="compacted") as gap:
            watch.next(PATIENCE_SECONDS)
        assert gap.value.revision == last
        assert watch.next() is None
    with client.watch(prefix("gap/"), start=gap.value.revision) as watch:
        assert watch.next(PATIENCE_SECONDS).text == "kept"
    pairs = client.get_range(prefix("gap/"))
    assert [pair.text for pair in pairs] == ["seen", "missed", "kept"]
    with client.watch(prefix("gap/"), start=pairs.revision + 1) as watch:
        client.put("gap/4", "new")
        assert watch.next(PATIENCE_SECONDS).text == "new"


@on_each_cluster
def test_a_lease_outlives_the_leader(cluster, client):
    with client.lease(6) as lease:
        client.put("leased", "1", lease=lease)
        leader = cluster.leader()
        cluster.pause(leader)
        cluster.wait_for_leader(other_than=leader)
        until(lambda: lease.remaining < 5.5)
        until(lambda: lease.remaining > 5.5)  # the next leader has renewed it
        assert client.get("leased").lease == lease.id
    assert client.get("leased") is None


@on_each_cluster
def test_a_lease_that_nobody_renews_is_reported_lost(cluster, client):
    """test_lease_timing.py checks that the report is not late."""
    with client.lease(2) as lease:
        for name in list(cluster.processes)[:2]:
            cluster.pause(name)
        assert lease.wait_lost(PATIENCE_SECONDS)
        with pytest.raises(LeaseExpiredError, match="could not be renewed"):
            lease.check()
        cluster.heal()


@on_each_cluster
def test_a_lock_has_one_holder_at_a_time(cluster, client):
    """While the leader is killed."""
    inside, tokens = [], []

    def work(worker):
        for _ in range(3):
            with client.lock("resource", ttl=5) as lock:
                inside.append(worker)
                assert inside == [worker]
                holder = put("holder", str(worker))
                assert client.idempotent().transaction(if_=[lock.held], then=[holder])
                tokens.append(lock.token)
                inside.remove(worker)

    joins = [in_thread(work, worker) for worker in range(3)]
    until(lambda: len(tokens) >= 2)
    cluster.kill(cluster.leader())
    for join in joins:
        join()
    assert len(tokens) == 9
    assert tokens == sorted(set(tokens)), "a later holder had a smaller token"


@on_each_cluster
def test_the_lock_of_a_client_that_died_is_free_after_its_ttl(cluster, client):
    dead = type(client)(cluster.endpoints)
    lock = dead.lock("orphan", ttl=2)
    lock.acquire()
    with pytest.raises(TimeoutError), client.lock("orphan", timeout=0.1):
        pass
    dead.close()
    with client.lock("orphan", timeout=PATIENCE_SECONDS) as next_lock:
        assert next_lock.token > lock.token
        assert lock.wait_lost(PATIENCE_SECONDS)
        assert not client.transaction(if_=[lock.held], then=[put("late write", "")])


@on_each_cluster
def test_a_block_whose_lock_was_lost_raises(cluster, client):
    def work():
        with client.lock("stolen") as lock:
            client.leases.revoke(int(lock.key.rpartition(b"/")[2], 16))

    with pytest.raises(LeaseExpiredError, match="was lost before it was released"):
        work()


@on_each_cluster
def test_an_election_gets_a_new_leader_when_one_dies(cluster, client):
    election = client.election("chief")
    with election.observe() as observation:
        first = type(client)(cluster.endpoints)
        first.election("chief").campaign("first", ttl=2).__enter__()
        assert observation.next(PATIENCE_SECONDS).text == "first"

        def succeed():
            with election.campaign("second") as leadership:
                seen = [observation.next(PATIENCE_SECONDS).text]
                leadership.proclaim("second, busy")
                return [*seen, observation.next(PATIENCE_SECONDS).text, election.leader().text]

        join = in_thread(succeed)
        cluster.pause(cluster.leader())
        first.close()
        assert join() == ["second", "second, busy", "second, busy"]
    assert election.leader() is None


@on_each_cluster
def test_a_mirror_follows_through_failures(cluster, client):
    cluster.put("mirrored/old", "1")
    with client.mirror(prefix("mirrored/")) as mirror:
        assert mirror["mirrored/old"].text == "1"
        cluster.cut_off(cluster.leader())
        cluster.put("mirrored/new", "2")
        cluster.retry(lambda client: client.delete("mirrored/old"))
        revision = cluster.put("mirrored/new", "3")
        mirror.wait_for(revision, PATIENCE_SECONDS)
        assert {name: pair.text for name, pair in mirror.items()} == {b"mirrored/new": "3"}


@on_each_cluster
def test_a_mirror_fills_the_gap_that_a_compaction_left(cluster, client):
    member = cluster.leader()
    cluster.put("mirrored/old", "1")
    with client.at(cluster.client_url(member)).mirror(prefix("mirrored/")) as mirror:
        cluster.kill(member)
        cluster.put("mirrored/new", "2")
        cluster.retry(lambda client: client.delete("mirrored/old"))
        cluster.client.compact(cluster.put("other", ""))
        cluster.catch_up()
        cluster.start(member)
        until(lambda: {name: pair.text for name, pair in mirror.items()} == {b"mirrored/new": "2"})


@on_each_cluster
def test_expired_and_forgotten_tokens_are_renewed(cluster, client):
    """Tokens of the test servers expire after one second, and a restarted member forgets them."""
    client.auth.add_user("root", "secret")
    client.auth.grant_role("root", "root")
    client.auth.enable()
    with type(client)(cluster.endpoints, user="root", password="secret") as root:
        try:
            with root.watch("watched") as watch:
                root.put("watched", "1")
                time.sleep(2.2)
                root.put("watched", "2")
                member = cluster.name_of(watch._endpoint)
                cluster.kill(member)
                cluster.start(member)
                assert root.at(cluster.client_url(member)).within(PATIENCE_SECONDS).get("watched").text == "2"
                root.put("watched", "3")
                assert [watch.next(PATIENCE_SECONDS).text for _ in range(3)] == ["1", "2", "3"]
        finally:
            root.auth.disable()
            client.auth.delete_user("root")
    assert client.transaction(if_=[key("watched").value == "3"])


@on_each_cluster
def test_a_revert_and_a_history_outlive_their_member(cluster, client):
    def kill_once(done, _total):
        if done and not killed:
            killed.append(cluster.name_of(client._connection.endpoints.current))
            cluster.kill(killed[0])

    client, killed = client.within(PATIENCE_SECONDS), []
    names = [f"undo/{number:03}".encode() for number in range(300)]
    for first in range(0, 300, 100):
        puts = [put(name, "1") for name in names[first : first + 100]]
        past = client.transaction(then=puts).revision
    client.delete(prefix("undo/"))
    result = client.revert(prefix("undo/"), past, progress=kill_once)
    assert (bool(result), result.written, len(killed)) == (True, 300, 1)

    cluster.heal()
    with client.history(prefix("undo/"), start=past + 1) as changes:
        cluster.kill(cluster.name_of(client._connection.endpoints.current))
        found = [(event.key, event.pair.version) for event in iter(changes.next, None)]
    assert found == [(name, version) for version in (0, 1) for name in names]
