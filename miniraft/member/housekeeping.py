"""A member's own proposals: its name and client URLs, the cluster version, alarms, compactions.

Like any proposal they can be lost, and no client is waiting to retry them. They are therefore proposed
again until they have been applied; applying them twice is harmless.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.member.alarms import alarm_request
from miniraft.member.commands import RequestKind
from miniraft.member.compaction import auto_compaction
from miniraft.member.effects import AlarmChanged, CompactionDue
from miniraft.pb.log_pb2 import PublishMember, SetClusterVersion
from miniraft.pb.rpc_pb2 import CompactionRequest
from miniraft.version import CLUSTER_VERSION

if TYPE_CHECKING:
    from collections.abc import Iterable

    from miniraft.member.config import MemberConfig
    from miniraft.member.effects import Note
    from miniraft.member.membership import Cluster
    from miniraft.member.writes import WriteRequests
    from miniraft.raft.raft import Raft
    from miniraft.storage.keyspace.keyspace import Keyspace


class Housekeeping:
    """Makes these proposals when they are due."""

    def __init__(self, config: MemberConfig, writes: WriteRequests) -> None:
        self._config = config
        self._propose = writes.add_own
        self._auto_compaction = auto_compaction(
            config.auto_compaction_period_ms, config.auto_compaction_revisions
        )
        self._publish_at_ms = 0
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
        """Proposes an auto-compaction if one is due, and returns the note about it."""
        leads = raft.leader == raft.member_id
        target = self._auto_compaction.due(now_ms, keyspace.revision, keyspace.compact_revision, leads)
        if not target:
            return None
        self._propose(RequestKind.COMPACT, CompactionRequest(revision=target).SerializeToString())
        return CompactionDue(target, keyspace.revision)

    def tick(self, raft: Raft, cluster: Cluster, now_ms: int) -> None:
        """Makes the other proposals. Each is retried once per request timeout."""
        if not raft.leader:
            return
        retry_at_ms = now_ms + self._config.request_timeout_ms
        leads = raft.leader == raft.member_id
        if leads and cluster.version != self.common_version and now_ms >= self._version_at_ms:
            self._version_at_ms = retry_at_ms
            message = SetClusterVersion(version=self.common_version)
            self._propose(RequestKind.SET_CLUSTER_VERSION, message.SerializeToString())
        if self._needs_publishing(cluster) and now_ms >= self._publish_at_ms:
            self._publish_at_ms = retry_at_ms
            self._propose(RequestKind.PUBLISH_MEMBER, self._publish_request())
        if self._pending_alarms and now_ms >= self._alarms_at_ms:
            self._alarms_at_ms = retry_at_ms
            for alarm in sorted(self._pending_alarms):
                self._propose(RequestKind.ALARM, alarm_request(raft.member_id, alarm))

    def _needs_publishing(self, cluster: Cluster) -> bool:
        config, own = self._config, cluster.member(self._config.member_id)
        return own is not None and (own.name, own.client_urls) != (config.name, config.client_urls)

    def _publish_request(self) -> bytes:
        config = self._config
        message = PublishMember(
            member_id=config.member_id,
            name=config.name,
            client_urls=list(config.client_urls),
            incarnation=config.incarnation,
        )
        return message.SerializeToString()
