"""A member's settings, and the limits on client requests."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING

from miniraft.member.identity.ids import DirectoryIdentity
from miniraft.storage.thresholds import DEFAULT_THRESHOLDS, Thresholds

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.member.commands import Command
    from miniraft.raft.state import RaftConfig
    from miniraft.storage.store import Store


MAX_COST_PER_REQUEST_BYTE = 64  # even an empty put takes space: see PUT_OVERHEAD_BYTES
_UNCOMPRESSED_PER_QUOTA = 8  # Kubernetes's objects shrink to about half
_MIN_RESPONSE_BYTES = 256 * 1024 * 1024  # allowed by default, however small the quota is
_MAX_MESSAGE_BYTES = 2**31 - 1  # of protobuf, and the most that etcd sends


@dataclass(frozen=True)
class Limits:
    """Limits on client requests. The defaults are etcd's."""

    max_request_bytes: int = 1572864
    # The limit on the key-value pairs in one response. With 0, it is derived from the quota.
    max_response_bytes: int = 0
    max_txn_operations: int = 128
    # With more entries committed but not applied, writes fail with TooManyRequests.
    max_unapplied_entries: int = 5000
    # With more bytes applied but not committed to the store, writes fail with TooManyRequests.
    max_unstored_bytes: int = 256 * 1024 * 1024
    quota_backend_bytes: int = 0  # 0: 2 GiB; negative: no quota
    # The quota for data before compression. 0 means a multiple of the backend's; a negative one means none.
    quota_uncompressed_bytes: int = 0

    @cached_property
    def effective_quota_bytes(self) -> int:
        """The quota in force, as reported in Status.dbSizeQuota; negative: none."""
        return self.quota_backend_bytes or 2147483648

    @cached_property
    def effective_uncompressed_quota_bytes(self) -> int:
        """The quota in force on the data as clients read it, and as backups hold it; negative: none."""
        return self.quota_uncompressed_bytes or max(-1, _UNCOMPRESSED_PER_QUOTA * self.effective_quota_bytes)

    @property
    def effective_max_response_bytes(self) -> int:
        """The limit on the size of a response. By default it allows any range that fits into the quota."""
        quota_bytes = self.effective_quota_bytes if self.quota_backend_bytes >= 0 else _MAX_MESSAGE_BYTES
        return self.max_response_bytes or min(max(quota_bytes, _MIN_RESPONSE_BYTES), _MAX_MESSAGE_BYTES)

    def exceeds_a_quota(self, store: Store, cost_bytes: int) -> bool:
        """Whether the store, with so many more bytes, reaches the quota or the uncompressed quota."""
        if 0 <= self.effective_quota_bytes <= store.size_bytes() + cost_bytes:
            return True
        return 0 <= self.effective_uncompressed_quota_bytes <= store.uncompressed_bytes() + cost_bytes

    @cached_property
    def max_cost_bytes(self) -> int:
        """An upper bound on what a single request counts against the quota."""
        return MAX_COST_PER_REQUEST_BYTE * self.max_request_bytes


@dataclass(frozen=True, slots=True)
class MemberConfig:
    """A member's identity, timeouts and limits. The defaults are etcd's.

    Raises ValueError if a value is out of range.
    """

    cluster_id: int
    raft: RaftConfig
    name: str = ""
    client_urls: tuple[str, ...] = ()  # published to the cluster: --advertise-client-urls
    directory: DirectoryIdentity = field(default_factory=DirectoryIdentity)
    tick_ms: int = 100
    alone_wait_ms: int = 0  # a sole voter waits this long for a peer that knows its data to be stale
    commit_time_ms: int = 5000  # time allowed for a commit, in addition to two elections
    read_retry_ms: int = 500  # an unanswered read index request is retried after this time
    snapshot_count: int = 10000  # applied entries between two log compactions
    catchup_entries: int = 5000  # applied entries that a log compaction keeps for slow followers
    catchup_bytes: int = 64 * 1024 * 1024  # upper limit on the size of those entries
    max_learners: int = 1
    lease_checkpoints: bool = True  # record the remaining TTL of leases in the log, for the next leader
    prefers_revocations: bool = False  # accept lease revocations when other requests are rejected as too many
    auto_compaction_period_ms: int = 0  # history kept by periodic compaction; 0: off
    auto_compaction_revisions: int = 0  # revisions kept by revision compaction; 0: off
    # The revisions that one step of a compaction drops, which takes a few milliseconds.
    compaction_batch_revisions: int = 1000
    token_ttl_ms: int = 300_000  # idle time after which a simple token expires
    max_buffered_bytes: int = 256 * 1024 * 1024  # size of all unanswered proposals
    limits: Limits = field(default_factory=Limits)
    thresholds: Thresholds = field(default_factory=lambda: DEFAULT_THRESHOLDS)
    commands: Sequence[Command] = ()  # those that clients may send; must be the same on every member

    def __post_init__(self) -> None:
        if self.cluster_id <= 0:
            raise ValueError(f"cluster_id {self.cluster_id} must be positive")
        if min(self.tick_ms, self.snapshot_count, self.max_buffered_bytes, self.token_ttl_ms) < 1:
            raise ValueError("tick_ms, snapshot_count, max_buffered_bytes, token_ttl_ms must be positive")
        if min(self.catchup_entries, self.catchup_bytes) < 0:
            raise ValueError("catchup_entries, catchup_bytes must not be negative")

    @property
    def member_id(self) -> int:
        """This member's id."""
        return self.raft.member_id

    @property
    def election_timeout_ms(self) -> int:
        """The minimum time without a leader after which a follower starts an election."""
        return self.raft.election_ticks * self.tick_ms

    @property
    def min_lease_ttl_seconds(self) -> int:
        """The shortest lease TTL: 1.5 times the election timeout, rounded up to whole seconds."""
        return -(-3 * self.election_timeout_ms // 2000)

    @property
    def request_timeout_ms(self) -> int:
        """How long a request may take: the time for a commit plus two elections."""
        return self.commit_time_ms + 2 * self.election_timeout_ms
