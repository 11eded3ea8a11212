"""Clients that write keys, leases and users through all voters, and tell the model what they were told."""

import contextlib
import itertools
import threading
import zlib
from random import Random

import grpc

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.lifecycle.model import ABSENT, KeyState, Record
from tests.lifecycle.security import PASSWORD

ROLE = "insider"
PROBE = b"~probe"  # a key that the model does not know; it sorts after all others
_CLIENTS = 2
_TIMEOUT_SECONDS = 2
_PAUSE_SECONDS = 0.2  # between the writes of a client that is not in a hurry, or has just failed
_LEASE_TTL_SECONDS = 100_000  # none expires
_LIMITS = {"key": 120, "lease": 6, "user": 4}  # all are read from every member after every action


class Traffic:
    """Writes slowly, to save CPU time, except while `hurry` asks for more."""

    def __init__(self, cluster, model, seed):
        self.acknowledged = 0
        self.min_value_bytes = 0
        self._cluster, self._model = cluster, model
        self._random = Random(seed)
        self._numbers = itertools.count(1)
        self._changed = threading.Condition()
        self._hurry_until = self._in_flight = 0
        self._is_paused, self._is_closed = True, False
        self._error = None
        self._threads = [threading.Thread(target=self._run, daemon=True) for _ in range(_CLIENTS)]
        for thread in self._threads:
            thread.start()

    def hurry(self, writes):
        """Writes at full speed until this many more are acknowledged. Returns a test of whether they are."""
        with self._changed:
            goal = self.acknowledged + writes
            self._hurry_until = goal
            self._changed.notify_all()
        return lambda: self.acknowledged >= goal

    def resume(self):
        with self._changed:
            self._is_paused = False
            self._changed.notify_all()

    @contextlib.contextmanager
    def paused(self):
        """No client is waiting for an answer meanwhile."""
        with self._changed:
            self._is_paused = True
            self._changed.wait_for(lambda: not self._in_flight)
        if self._error:
            raise self._error
        yield
        self.resume()

    @contextlib.contextmanager
    def avoiding(self, *members):
        with self.paused():
            for member in members:
                member.is_avoided = True
        yield
        for member in members:
            member.is_avoided = False

    def close(self):
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        for thread in self._threads:
            thread.join()

    def _run(self):
        has_failed = False
        while True:
            with self._changed:
                if has_failed or self.acknowledged >= self._hurry_until:
                    self._changed.wait(_PAUSE_SECONDS)
                self._changed.wait_for(lambda: self._is_closed or not self._is_paused)
                if self._is_closed:
                    return
                self._in_flight += 1
            try:
                has_failed = not self._write()
            except Exception as error:  # noqa: BLE001 (`paused` raises it)
                self._error, has_failed = error, True
            with self._changed:
                self._in_flight -= 1
                self.acknowledged += not has_failed
                if self._is_paused:
                    self._changed.notify_all()

    def _write(self):
        """Sends one write; returns whether it was acknowledged."""
        members = self._cluster.serving_voters()
        if not members:
            return False
        with self._model.lock:
            member = self._random.choice(members)
            (choose,) = self._random.choices(
                (self._key, self._two_keys, self._lease, self._user), (6, 2, 1, 1)
            )
            rpc, request, changes = choose()
            self._model.send(changes)
        try:
            response = member.call(rpc, request, _TIMEOUT_SECONDS)
        except grpc.RpcError:
            return False
        self._model.acknowledge(changes, response.header.revision)
        return True

    # Each of these returns an RPC, its request, and the states that it leads to.
    def _key(self):
        record, state = self._pick("key")
        if state is not ABSENT and self._random.random() < 0.2:
            return rpcs.DELETE_RANGE, pb.DeleteRangeRequest(key=record.name.encode()), {record: ABSENT}
        return rpcs.PUT, *self._put(record, state)

    def _two_keys(self):
        puts = [self._put(*picked) for picked in dict([self._pick("key"), self._pick("key")]).items()]
        request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put, _ in puts])
        return rpcs.TXN, request, {record: state for _, change in puts for record, state in change.items()}

    def _lease(self):
        """Grants a lease, attaches a key to it, or revokes it with that key."""
        record, state = self._pick("lease")
        lease, key = int(record.name), Record("key", f"leased/{record.name}")
        if state is ABSENT:
            request = pb.LeaseGrantRequest(ID=lease, TTL=_LEASE_TTL_SECONDS)
            return rpcs.LEASE_GRANT, request, {record: "granted"}
        if not self._model.knows(key):
            return rpcs.PUT, *self._put(key, ABSENT, lease)
        if key in self._model.certain("key"):
            return rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease), {record: ABSENT, key: ABSENT}
        return self._key()

    def _user(self):
        """Adds a user, grants it a role, or deletes it."""
        record, roles = self._pick("user")
        if roles is ABSENT:
            return rpcs.USER_ADD, pb.AuthUserAddRequest(name=record.name, password=PASSWORD), {record: ()}
        if not roles:
            request = pb.AuthUserGrantRoleRequest(user=record.name, role=ROLE)
            return rpcs.USER_GRANT_ROLE, request, {record: (ROLE,)}
        return rpcs.USER_DELETE, pb.AuthUserDeleteRequest(name=record.name), {record: ABSENT}

    def _pick(self, kind):
        """Returns a record and its state: a new one, unless there are many already."""
        existing = [item for item in self._model.certain(kind).items() if item[0].name.isdigit()]
        if len(existing) <= self._random.randrange(_LIMITS[kind]):
            return Record(kind, str(next(self._numbers))), ABSENT
        return self._random.choice(existing)

    def _put(self, record, state, lease=0):
        size = self.min_value_bytes + self._random.choices((10, 300, 5000), (6, 3, 1))[0]
        value = self._random.randbytes(size)
        after = KeyState(zlib.crc32(value), 1 if state is ABSENT else state.version + 1, lease)
        return pb.PutRequest(key=record.name.encode(), value=value, lease=lease), {record: after}
