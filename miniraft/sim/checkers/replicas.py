"""Checks that the applied index determines all replicated state: leases, users, roles, alarms and members.

Each member is compared with the others at the same index, and with what it would load from its own store
after a restart. `raft_checker.py` compares the keys, by their hash. No store that is committed or copied may
hold a part of a later write, even if no crash follows that would show it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.member.auth.users import AuthStore
from miniraft.member.maintenance.alarms import Alarms
from miniraft.member.membership.member_list import Cluster
from miniraft.sim.world import Observer, Violation
from miniraft.storage.keyspace.encoding import revision_key
from miniraft.storage.leases import Lessor
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from miniraft.member.auth.permissions import UserPermissions
    from miniraft.member.effects import Effects
    from miniraft.member.member import Member
    from miniraft.sim.checkers.model import Model
    from miniraft.sim.cluster.server import SimServer
    from miniraft.storage.store import Store

_INTERVAL_ENTRIES = 16  # all members are compared at its multiples, or after the batch that contains one
_SAMPLED_KEYS = (b"a", b"key0", b"key1", b"key3")

_State = dict[str, object]


class ReplicaChecker(Observer):
    """Checks the members of a run at intervals, and after each start and snapshot."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self._states: dict[int, tuple[str, _State]] = {}  # by applied index: the first server, and its state
        self._checked: dict[SimServer, tuple[Store, int]] = {}  # the store and the interval of its last check

    def drained(self, server: SimServer, member: Member, effects: Effects) -> None:  # noqa: ARG002
        position = (member.store, server.applied_index // _INTERVAL_ENTRIES)
        if self._checked.get(server) != position and not member.store.is_changing:
            self._checked[server] = position
            self.check(server, member)

    def stored(self, server: SimServer, store: Store, index: int) -> None:
        if server.may_differ or not 0 < index <= self._model.last_index:
            return
        revision = self._model.state(index).revision
        if any(store.scan(Bucket.KEY, revision_key(revision + 1))):
            raise Violation(
                f"replicas: {server.name} commits or copies half a write: at entry {index} its store has"
                f" changes after revision {revision}"
            )

    def check(self, server: SimServer, member: Member) -> None:
        """Raises Violation if a member's replicated state differs from its store, a peer's or the model's."""
        store = server.persistence.store
        index = server.applied_index
        if not index or store.is_changing or server.may_differ or store.holds_damage:
            return
        if member.authorization.leases is not member.keyspace.leases:
            raise Violation(f"{server.name} checks permissions against the leases of another keyspace")
        state = _state(member.keyspace.leases, member.authorization.users, member.alarms, member.cluster)
        stored = _state(Lessor(store), AuthStore(store), Alarms(store), Cluster(store))
        _compare(server, state, "its store", stored)
        state["attached keys"] = {key: lease.id for lease in member.keyspace.leases for key in lease.keys}
        state["compaction"] = max(member.keyspace.compact_revision, 0)
        _compare(server, state, *self._states.setdefault(index, (server.name, state)))
        _compare(server, state, "the model", self._expected(index))

    def _expected(self, index: int) -> _State:
        state = self._model.state(index)
        pairs = self._model.pairs(b"\0", b"\0", state.revision)
        return {
            "attached keys": {pair.key: pair.lease for pair in pairs if pair.lease},
            "compaction": state.compacted,
            "alarms": state.alarms,
            "authentication": (state.users.enabled, state.users.revision),
        }


def _state(leases: Lessor, users: AuthStore, alarms: Alarms, cluster: Cluster) -> _State:
    return {
        "leases": {lease.id: (lease.ttl_seconds, lease.remaining_ttl_seconds) for lease in leases},
        "authentication": (users.enabled, users.revision),
        "users": {name: users.user(name) for name in users.users()},
        "roles": {name: [*users.role_permissions(name)] for name in users.roles()},
        "permissions": {name: _allowed(users.permissions(name)) for name in users.users()},
        "alarms": alarms.all(),
        "members": (cluster.members(), cluster.version),
    }


def _allowed(permissions: UserPermissions | None) -> list[tuple[bool, bool]]:
    """Returns whether a user may read and write each of a few sample keys, by the member's cache."""
    if permissions is None:
        return []
    return [(permissions.may_read(key, b""), permissions.may_write(key, b"")) for key in _SAMPLED_KEYS]


def _compare(server: SimServer, state: _State, source: str, expected: _State) -> None:
    for part, value in expected.items():
        if state[part] != value:
            raise Violation(
                f"replicas: at entry {server.applied_index} {server.name} has the {part} {state[part]},"
                f" but {source} has {value}"
            )
