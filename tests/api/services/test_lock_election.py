"""Lock and Election: queue order, cleanup after a client leaves, and lost leases."""

import threading

import pytest

from miniraft.common.tasks import InlineFuture
from miniraft.pb import election_pb2 as election
from miniraft.pb import lock_pb2 as lock
from miniraft.pb.rpc_pb2 import LeaseGrantRequest, LeaseRevokeRequest, PutRequest
from tests.storage.keyspace.helpers import compact, delete_keys
from tests.support.client_api import failure_of
from tests.support.http_client import encoded
from tests.support.patience import PATIENCE_SECONDS
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


SIMILAR_NAMES = (b"job2", b"job.", b"job0", b"job", b"jo", b"job22")  # "." and "0" are the neighbours of "/"


class Locks:
    """Calls both services over gRPC, as clients with leases."""

    def __init__(self, api):
        self.api = api
        self._last_lease = 0xA0

    def lease(self):
        self._last_lease += 1
        self.api.do(self.api.service.member.keyspace.leases.grant, self._last_lease, 60)
        return self._last_lease

    def revoke_lease(self, lease_id):
        keyspace = self.api.service.member.keyspace

        def end():
            lease = keyspace.leases.find(lease_id)
            delete_keys(keyspace, lease.keys)
            keyspace.leases.remove(lease)

        self.api.do(end)

    def lock(self, name, lease=0, **options):
        """Asks for a lock; returns the future."""
        return self.api.begin("Lock/Lock", lock.LockRequest(name=name, lease=lease), **options)

    def unlock(self, key):
        return self.api.call("Lock/Unlock", lock.UnlockRequest(key=key))

    def campaign(self, name, lease, value):
        """Stands for election; returns the future."""
        request = election.CampaignRequest(name=name, lease=lease, value=value)
        return self.api.begin("Election/Campaign", request)

    def resign(self, leader):
        self.api.call("Election/Resign", election.ResignRequest(leader=leader))

    def leader(self, name):
        """Returns the leader's key, value and so on."""
        return self.api.call("Election/Leader", election.LeaderRequest(name=name)).kv

    def wait_for_waiters(self, count):
        """Waits until `count` calls are waiting."""
        until(lambda: self.api.watches("stream_count") == count)


@pytest.fixture
def locks(api):
    return Locks(api)


# Locks -----------------------------------------------------------------------------------------
def test_a_free_lock_is_taken_at_once_and_named_after_the_lease(api, locks):
    lease = locks.lease()
    taken = locks.lock(b"mine", lease).result()
    assert taken.key == b"mine/a1"
    assert taken.header.revision == 2
    assert api.keys() == [b"mine/a1"]


def test_the_same_lease_gets_the_lock_again_at_once(locks):
    lease = locks.lease()
    first = locks.lock(b"mine", lease).result()
    again = locks.lock(b"mine", lease).result()
    assert again.key == first.key
    assert again.header.revision == 2  # nothing was written


def test_without_a_lease_a_60_second_lease_is_granted(api, locks):
    taken = locks.lock(b"mine").result()
    (lease,) = api.do(lambda: list(api.service.member.keyspace.leases))
    assert taken.key == b"mine/%x" % lease.id
    assert lease.ttl_seconds == 60


def test_an_unknown_lease_is_refused(locks):
    assert failure_of(locks.lock(b"mine", 0x77)) == ("UNKNOWN", "etcdserver: requested lease not found")


def test_unlock_passes_the_lock_to_the_next_waiter(api, locks):
    leases = [locks.lease() for _ in range(3)]
    first = locks.lock(b"l", leases[0]).result()
    second = locks.lock(b"l", leases[1])
    until(lambda: len(api.keys()) == 2)
    third = locks.lock(b"l", leases[2])
    locks.wait_for_waiters(2)
    assert not second.done()
    locks.unlock(first.key)
    taken = second.result()
    assert (taken.key, taken.header.revision) == (b"l/a2", 5)
    assert not third.done()
    locks.unlock(taken.key)
    assert third.result().key == b"l/a3"
    assert api.watches("stream_count") == 0


def test_a_waiter_takes_one_read_index_before_it_gets_the_lock(api, locks):
    """A member that is behind may learn of the release long before it learns that the lease has expired."""
    first, lease = locks.lock(b"l", locks.lease()).result(), locks.lease()
    waiting = locks.lock(b"l", lease)
    locks.wait_for_waiters(1)
    assert api.service.read_index_rounds == 0
    caught_up = InlineFuture()
    api.service.read_index = lambda: caught_up
    locks.unlock(first.key)
    locks.revoke_lease(lease)
    api.do(caught_up.resolve, None)
    assert failure_of(waiting) == ("UNKNOWN", "mutex: session is expired")


def test_keys_outside_the_lock_prefix_are_ignored(api, locks):
    api.put(b"l")
    api.put(b"l.more/a")
    api.put(b"l0")
    assert locks.lock(b"l", locks.lease()).result().key == b"l/a1"


def test_locks_whose_names_are_prefixes_of_each_other_are_independent(api, locks):
    held = [locks.lock(name, locks.lease()).result().key for name in SIMILAR_NAMES]
    assert api.keys() == sorted(held)


def test_revoking_the_lease_frees_the_lock(locks):
    one, two = locks.lease(), locks.lease()
    locks.lock(b"l", one).result()
    waiting = locks.lock(b"l", two)
    locks.wait_for_waiters(1)
    locks.revoke_lease(one)
    assert waiting.result().key == b"l/a2"


def test_a_waiter_that_lost_its_lease_does_not_get_the_lock(api, locks):
    """Found in etcd by Jepsen: a waiter that wakes up must check that its own key still exists."""
    one, two = locks.lease(), locks.lease()
    first = locks.lock(b"l", one).result()
    waiting = locks.lock(b"l", two)
    locks.wait_for_waiters(1)
    locks.revoke_lease(two)
    assert failure_of(waiting) == ("UNKNOWN", "mutex: session is expired")
    assert api.keys() == [first.key]


def test_a_waiter_deleted_together_with_the_holder_does_not_get_the_lock(api, locks):
    """One transaction deletes both keys."""
    first = locks.lock(b"l", locks.lease()).result()
    waiting = locks.lock(b"l", locks.lease())
    locks.wait_for_waiters(1)
    api.do(delete_keys, api.service.member.keyspace, [first.key, b"l/a2"])
    assert failure_of(waiting) == ("UNKNOWN", "mutex: session is expired")


def test_a_waiter_whose_key_was_recreated_does_not_get_the_lock(api, locks):
    one, two = locks.lease(), locks.lease()
    first = locks.lock(b"l", one).result()
    waiting = locks.lock(b"l", two)
    locks.wait_for_waiters(1)

    def recreate_and_unlock():
        delete_keys(api.service.member.keyspace, [b"l/a2"])
        api.service.member.keyspace.put(PutRequest(key=b"l/a2"))
        delete_keys(api.service.member.keyspace, [first.key])

    api.do(recreate_and_unlock)
    assert failure_of(waiting) == ("UNKNOWN", "mutex: session is expired")


def test_a_cancelled_waiter_leaves_nothing_behind(api, locks):
    one, two = locks.lease(), locks.lease()
    first = locks.lock(b"l", one).result()
    waiting = locks.lock(b"l", two)
    locks.wait_for_waiters(1)
    waiting.cancel()
    until(lambda: api.keys() == [first.key])
    locks.wait_for_waiters(0)
    assert api.waiting_count() == 0


def test_a_deadline_ends_the_wait_and_deletes_the_key(api, locks):
    locks.lock(b"l", locks.lease()).result()
    waiting = locks.lock(b"l", locks.lease(), timeout=0.1)
    assert failure_of(waiting)[0] == "DEADLINE_EXCEEDED"
    until(lambda: api.keys() == [b"l/a1"])
    assert api.watches("stream_count") == 0


def test_a_stopping_server_ends_the_wait(api, locks):
    locks.lock(b"l", locks.lease()).result()
    waiting = locks.lock(b"l", locks.lease())
    locks.wait_for_waiters(1)
    api.do(api.application.stop)
    assert failure_of(waiting) == ("UNAVAILABLE", "etcdserver: server stopped")
    assert api.keys() == [b"l/a1"]
    assert failure_of(locks.lock(b"l", locks.lease())) == ("UNAVAILABLE", "etcdserver: server stopped")


def test_unlocking_what_is_not_locked_is_fine(api, locks):
    assert locks.unlock(b"l/77").header.revision == 1
    assert api.failure("Lock/Unlock", lock.UnlockRequest()) == ("UNKNOWN", "etcdserver: key is not provided")


def test_a_compaction_in_the_meantime_does_no_harm(api, locks):
    first = locks.lock(b"l", locks.lease()).result()
    waiting = locks.lock(b"l", locks.lease())
    locks.wait_for_waiters(1)
    api.put(b"other", count=5)
    api.do(compact, api.service.member.keyspace, 7)
    assert not waiting.done()
    locks.unlock(first.key)
    assert waiting.result().key == b"l/a2"


def test_concurrent_clients_hold_the_lock_one_at_a_time(api, locks):
    holders, order = [], []

    def work():
        taken = locks.lock(b"l", 0).result()
        holders.append(taken.key)
        assert len(holders) == 1
        order.append(taken.key)
        holders.remove(taken.key)
        locks.unlock(taken.key)

    threads = [threading.Thread(target=work) for _ in range(12)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE_SECONDS)
    assert len(set(order)) == 12
    assert api.keys() == []


# Elections -------------------------------------------------------------------------------------
def test_the_first_candidate_wins_and_is_the_leader(locks):
    lease = locks.lease()
    won = locks.campaign(b"e", lease, b"one").result()
    assert (won.leader.name, won.leader.key, won.leader.rev, won.leader.lease) == (b"e", b"e/a1", 2, lease)
    leader = locks.leader(b"e")
    assert (leader.key, leader.value, leader.lease) == (b"e/a1", b"one", lease)


def test_nobody_leads_before_an_election(api):
    asking = election.LeaderRequest(name=b"e")
    assert api.failure("Election/Leader", asking) == ("UNKNOWN", "election: no leader")


def test_elections_whose_names_are_prefixes_of_each_other_are_independent(api, locks):
    for name in SIMILAR_NAMES:
        asking = election.LeaderRequest(name=name)
        assert api.failure("Election/Leader", asking) == ("UNKNOWN", "election: no leader")
        locks.campaign(name, locks.lease(), name).result()
        observed = api.responses("Election/Observe", asking)
        assert next(observed).kv.value == locks.leader(name).value == name
        observed.cancel()


def test_an_election_ignores_nested_elections_and_other_keys_below_its_name(api, locks):
    asking = election.LeaderRequest(name=b"e")
    observed = api.responses("Election/Observe", asking)
    locks.wait_for_waiters(1)
    api.call("KV/Put", PutRequest(key=b"e/settings"))
    for number in range(20):
        locks.campaign(b"e/%d" % number, locks.lease(), b"nested").result()
    assert api.failure("Election/Leader", asking) == ("UNKNOWN", "election: no leader")
    won = locks.campaign(b"e", locks.lease(), b"one").result()
    assert next(observed).kv.value == locks.leader(b"e").value == b"one"
    observed.cancel()
    locks.wait_for_waiters(0)
    locks.campaign(b"e/later", locks.lease(), b"nested").result()
    waiting = locks.campaign(b"e", locks.lease(), b"two")
    locks.wait_for_waiters(1)
    assert not waiting.done()
    locks.resign(won.leader)
    assert waiting.result().leader.key == locks.leader(b"e").key


def test_a_candidate_whose_key_has_its_lease_in_decimal_leads(api, locks):
    """Node's client names its key so."""
    lease = api.call("Lease/LeaseGrant", LeaseGrantRequest(ID=7587888888888888888, TTL=60)).ID
    api.call("KV/Put", PutRequest(key=b"e/%d" % lease, value=b"node", lease=lease))
    waiting = locks.campaign(b"e", locks.lease(), b"two")
    locks.wait_for_waiters(1)
    assert locks.leader(b"e").value == b"node"
    api.call("Lease/LeaseRevoke", LeaseRevokeRequest(ID=lease))
    assert waiting.result().leader.key == locks.leader(b"e").key


def test_a_successor_waits_until_the_leader_resigns(locks):
    won = locks.campaign(b"e", locks.lease(), b"one").result()
    waiting = locks.campaign(b"e", locks.lease(), b"two")
    locks.wait_for_waiters(1)
    assert not waiting.done()
    locks.resign(won.leader)
    successor = waiting.result()
    assert successor.leader.key == b"e/a2"
    assert locks.leader(b"e").value == b"two"


def test_campaigning_again_with_another_value_proclaims_it(locks):
    lease = locks.lease()
    first = locks.campaign(b"e", lease, b"one").result()
    again = locks.campaign(b"e", lease, b"two").result()
    assert again.leader == first.leader
    pair = locks.leader(b"e")
    assert (pair.value, pair.version, pair.lease) == (b"two", 2, lease)


def test_only_the_leader_proclaims(api, locks):
    won = locks.campaign(b"e", locks.lease(), b"one").result()
    api.call("Election/Proclaim", election.ProclaimRequest(leader=won.leader, value=b"more"))
    assert locks.leader(b"e").value == b"more"
    locks.resign(won.leader)
    late = election.ProclaimRequest(leader=won.leader, value=b"x")
    assert api.failure("Election/Proclaim", late) == ("UNKNOWN", "election: not leader")
    assert api.keys() == []


def test_resigning_twice_is_fine_and_touches_no_successor(api, locks):
    lease = locks.lease()
    won = locks.campaign(b"e", lease, b"one").result()
    locks.resign(won.leader)
    locks.campaign(b"e", lease, b"again").result()
    locks.resign(won.leader)
    assert api.keys() == [b"e/a1"]


@pytest.mark.parametrize("method", ["Proclaim", "Resign"])
def test_a_request_without_its_leader_is_refused(api, method):
    request = getattr(election, f"{method}Request")()
    assert api.failure(f"Election/{method}", request) == ("UNKNOWN", '"leader" field must be provided')


def test_a_candidate_that_lost_its_lease_does_not_win(api, locks):
    one, two = locks.lease(), locks.lease()
    won = locks.campaign(b"e", one, b"one").result()
    waiting = locks.campaign(b"e", two, b"two")
    locks.wait_for_waiters(1)
    locks.revoke_lease(two)
    assert failure_of(waiting) == ("UNKNOWN", "election: not leader")
    assert api.keys() == [won.leader.key]


def test_a_cancelled_campaign_deletes_its_key(api, locks):
    won = locks.campaign(b"e", locks.lease(), b"one").result()
    waiting = locks.campaign(b"e", locks.lease(), b"two")
    locks.wait_for_waiters(1)
    waiting.cancel()
    until(lambda: api.keys() == [won.leader.key])


def test_observers_see_each_leader_and_each_of_its_values(api, locks):
    def observe():
        """Yields each value and the revision that goes with it."""
        responses = api.responses("Election/Observe", election.LeaderRequest(name=b"e"))
        try:
            for response in responses:
                yield response.kv.value, response.header.revision
        finally:
            responses.cancel()

    one, two = locks.lease(), locks.lease()
    seen = []
    observer = threading.Thread(target=lambda: seen.append(next(early)))
    early, late = observe(), observe()
    observer.start()
    locks.wait_for_waiters(1)  # nobody leads yet
    won = locks.campaign(b"e", one, b"one").result()
    observer.join(PATIENCE_SECONDS)
    assert seen == [(b"one", 2)]
    api.call("Election/Proclaim", election.ProclaimRequest(leader=won.leader, value=b"more"))
    assert next(early) == (b"more", 3)
    successor = locks.campaign(b"e", two, b"two")
    until(lambda: len(api.keys()) == 2)
    locks.revoke_lease(one)
    assert next(early) == (b"two", 5)
    assert next(late) == (b"two", 5)
    locks.resign(successor.result().leader)
    locks.campaign(b"e", two, b"three").result()
    assert next(early)[0] == b"three"
    assert api.service.read_index_rounds == 3  # the start of each observer, the successor's turn, and no more
    early.close()
    late.close()
    locks.wait_for_waiters(0)
    assert api.waiting_count() == 0


# By JSON ---------------------------------------------------------------------------------------
def test_locks_by_json(api, locks):
    taken = api.post("/v3/lock/lock", {"name": encoded(b"l"), "lease": str(locks.lease())})
    assert (taken.status, taken.json["key"]) == (200, encoded(b"l/a1"))
    assert api.post("/v3/lock/unlock", {"key": taken.json["key"]}).status == 200
    assert api.keys() == []


def test_elections_by_json(api, locks):
    campaign = {"name": encoded(b"e"), "lease": locks.lease(), "value": encoded(b"v")}
    won = api.post("/v3/election/campaign", campaign)
    assert won.status == 200
    leader = won.json["leader"]
    assert leader == {"name": encoded(b"e"), "key": encoded(b"e/a1"), "rev": "2", "lease": "161"}
    assert api.post("/v3/election/proclaim", {"leader": leader, "value": encoded(b"w")}).status == 200
    name = {"name": encoded(b"e")}
    assert api.post("/v3/election/leader", name).json["kv"]["value"] == encoded(b"w")
    assert api.post("/v3/election/resign", {"leader": leader}).status == 200
    failed = api.post("/v3/election/leader", name)
    assert (failed.status, failed.json["code"], failed.json["message"]) == (500, 2, "election: no leader")
    assert api.post("/v3/election/resign", {}).json["error"] == '"leader" field must be provided'
