"""A member's own proposals: what it publishes about itself, the cluster version, alarms, compactions.

Like any proposal they can be lost, and no client is waiting to retry them. They are therefore proposed
again until they have been applied; applying them twice is harmless.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.common.version import CLUSTER_VERSION
from miniraft.member.commands import RequestKind
from miniraft.member.effects import AlarmChanged, CompactionDue
from miniraft.member.maintenance.alarms import alarm_request
from miniraft.member.maintenance.compaction import auto_compaction
from miniraft.pb.log_pb2 import PublishMember, SetClusterVersion
from miniraft.pb.rpc_pb2 import CompactionRequest

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.member.config import MemberConfig
    from miniraft.member.effects import Note
    from miniraft.member.membership.member_list import Cluster, MemberInfo
    from miniraft.member.writes import WriteRequests
    from miniraft.raft.raft import Raft
    from miniraft.storage.keyspace.keyspace import Keyspace

_HELD_INDEX_INTERVAL_MS = 60_000  # between two reports of it, while clients write
_FIRST_REGISTRATION_WAIT_MS = 500


class OwnProposals:
    """Makes a member's own proposals when they are due, and repeats them until they are applied."""

    def __init__(self, config: MemberConfig, writes: WriteRequests, start_index: int) -> None:
        """Sets up auto-compaction as configured. `start_index` is the commit index at the member's start."""
        self._config = config
        self._start_index = start_index
        # The last index that the store has made durable since the start. `Member` sets it.
        self.stored_index = 0
        # This member's own entry in the member list, as last seen.
        self._own: MemberInfo | None = None
        self._own_since = (0, 0)  # the time and the revision when it last changed
        self._propose = writes.add_own
        self._auto_compaction = auto_compaction(
            config.auto_compaction_period_ms, config.auto_compaction_revisions
        )
        self._publish_at_ms = 0
        self._registration_wait_ms = _FIRST_REGISTRATION_WAIT_MS
        self._version_at_ms = 0
        self._alarms_at_ms = 0
        self._pending_alarms: set[int] = set()  # to be raised
        self.common_version = CLUSTER_VERSION  # the highest that all members are known to support

    def raise_alarm(self, alarm: int) -> None:
        """Proposes an alarm for this member until it has been raised."""
        self._pending_alarms.add(alarm)

    def applied(self, notes: Iterable[Note]) -> None:
        """Stops proposing the alarms that these notes report as raised."""
        own_id = self._config.member_id
        for note in notes:
            if isinstance(note, AlarmChanged) and note.is_raised and note.alarm.member_id == own_id:
                self._pending_alarms.discard(note.alarm.type)
                self._alarms_at_ms = 0

    def compact_if_due(self, raft: Raft, keyspace: Keyspace, now_ms: int) -> CompactionDue | None:
        """Proposes an auto-compaction if one is due; returns a note about it for the log, else None."""
        leads = raft.leader == raft.member_id
        target = self._auto_compaction.due(now_ms, keyspace.revision, keyspace.compact_revision, leads)
        if not target:
            return None
        self._propose(RequestKind.COMPACT, CompactionRequest(revision=target).SerializeToString())
        return CompactionDue(target, keyspace.revision)

    def tick(self, raft: Raft, cluster: Cluster, revision: int, now_ms: int) -> bool:
        """Proposes the cluster version, this member's attributes and its alarms, where they are due.

        Each is repeated after at most a request timeout. Returns whether anything was proposed.
        """
        if not raft.leader:
            return False
        due: list[tuple[int, bytes]] = []
        retry_at_ms = now_ms + self._config.request_timeout_ms
        leads = raft.leader == raft.member_id
        if leads and cluster.version != self.common_version and now_ms >= self._version_at_ms:
            self._version_at_ms = retry_at_ms
            message = SetClusterVersion(version=self.common_version)
            due.append((RequestKind.SET_CLUSTER_VERSION, message.SerializeToString()))
        own = cluster.member(raft.member_id)
        if own != self._own:
            self._own = own
            self._own_since = (now_ms, revision)
            self._publish_at_ms = 0
        if now_ms >= self._publish_at_ms and self._needs_publishing(raft, revision, now_ms):
            self._publish_at_ms = retry_at_ms if self._is_registered() else now_ms + self._next_wait_ms()
            due.append((RequestKind.PUBLISH_MEMBER, self._publish_request()))
        if self._pending_alarms and now_ms >= self._alarms_at_ms:
            self._alarms_at_ms = retry_at_ms
            alarms = sorted(self._pending_alarms)
            due += [(RequestKind.ALARM, alarm_request(raft.member_id, alarm)) for alarm in alarms]
        for kind, request in due:
            self._propose(kind, request)
        return bool(due)

    def _is_registered(self) -> bool:
        config, own = self._config, self._own
        wanted = (config.name, config.client_urls, config.directory.id)
        return own is not None and (own.name, own.client_urls, own.directory_id) == wanted

    def _next_wait_ms(self) -> int:
        """Returns how long to wait before this member tries to register its name and URLs again.

        It serves no client until they are registered, and a first attempt is easily lost: the first leader of
        a restored cluster, for example, raises its term just then. So the first wait is short. Later ones
        double, so that a member that needs minutes to catch up does not fill the log with its attempts.
        """
        wait_ms = min(self._registration_wait_ms, self._config.request_timeout_ms)
        self._registration_wait_ms = 2 * wait_ms
        return wait_ms

    def _needs_publishing(self, raft: Raft, revision: int, now_ms: int) -> bool:
        own = self._own
        if own is None:
            return False
        if not self._is_registered():
            return True
        # The held index lets peers recognise a stale copy of the directory: one made before this start, or
        # some time ago while the member ran.
        if not own.directory_id or len(raft.config.members) == 1:
            return False
        if own.held_index <= self._start_index < self.stored_index:
            return True
        since_ms, revision_then = self._own_since
        return revision != revision_then and now_ms >= since_ms + _HELD_INDEX_INTERVAL_MS

    def _publish_request(self) -> bytes:
        config = self._config
        message = PublishMember(
            member_id=config.member_id,
            name=config.name,
            client_urls=list(config.client_urls),
            incarnation=config.directory.id,
            held_index=self.stored_index if config.directory.id else 0,
        )
        return message.SerializeToString()
