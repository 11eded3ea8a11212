"""Checks when leases expire, as `docs/reference/reliability.md` promises it:

- A lease does not expire while a renewal waits that was sent an election timeout before its deadline, unless
  the member that has the renewal is cut off from a working leader.
- Under one working leader, an abandoned lease expires within its TTL, an election timeout and a second.

A leader works if it runs, and reaches a quorum that follows it. That is sampled at short intervals.

A leader notices the loss of its quorum only after half an election timeout, and leases age until then. So a
quorum that lasts 20 ms, without the member that has the renewal, cuts that member off for 520 ms. Such a
quorum may lie between two samples, and is therefore also looked for after each step of a leader.
"""

from __future__ import annotations

from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from miniraft.member.maintenance.alarms import CORRUPT
from miniraft.sim.cluster.network import MAX_LATE_DELAY_US
from miniraft.sim.world import Violation

if TYPE_CHECKING:
    from collections.abc import Iterator

    from miniraft.sim.cluster.server import SimServer
    from miniraft.sim.world import World

_SAMPLE_US = 100_000
_ELECTION_TIMEOUT_US = 1_000_000
_REVOCATION_US = 1_000_000  # until the leader notices an expiry, and its entry is applied
_MAX_CUT_OFF_US = 200_000  # a member also needs a moment to learn of a new leader
_UNNOTICED_LOSS_US = _ELECTION_TIMEOUT_US // 2  # of a leader's quorum
_AFTER_RESPONSE_US = 300_000  # an expiry so soon after the response was decided before it
_MAX_LOST_SHARE = 0.05  # of messages; links that lose more may count as cut


@dataclass(slots=True, eq=False)
class _Renewal:
    lease_id: int
    server: SimServer
    is_in_time: bool
    cut_off_us: int = 0
    cut_off_from: SimServer | None = None  # the leader that has worked last, since the last sample
    is_acknowledged: bool = False  # set by the client

    @property
    def is_guaranteed(self) -> bool:
        return self.is_in_time and self.cut_off_us <= _MAX_CUT_OFF_US


class LeaseTimeChecker:
    """Checks that the simulated clients' leases expire neither during a renewal nor too late."""

    def __init__(self, world: World) -> None:
        self._world = world
        options = world.options
        self._has_good_links = options.drop_share + options.late_share <= _MAX_LOST_SHARE
        self._late_us = MAX_LATE_DELAY_US if options.late_share else 0  # a renewal may still arrive
        self._renewals: dict[_Renewal, None] = {}  # unanswered
        self._ttls_us: dict[int, int] = {}  # of the existing leases
        self._used_us: dict[int, int] = {}  # when each was granted, or its last renewal ended
        self._kept_until_us: dict[int, int] = {}
        self._steady_since_us = 0
        self._last_entry = (0, 0)  # term and index, at the working leader's last sample

    def start(self) -> None:
        """Schedules the next periodic check of the leader and the leases."""
        self._world.scheduler.after(_SAMPLE_US, self._sample)

    @contextmanager
    def renewing(self, lease_id: int, server: SimServer, deadline_us: int) -> Iterator[_Renewal]:
        """Tracks a renewal as pending while the `with` block runs.

        `deadline_us` is the time until which the lease was promised; 0 exempts the renewal from the check.
        """
        margin_us = _ELECTION_TIMEOUT_US * (1 + self._world.options.clock_drift)
        is_in_time = self._world.scheduler.now_us + margin_us <= deadline_us
        renewal = _Renewal(lease_id, server, is_in_time and self._has_good_links)
        self._renewals[renewal] = None
        try:
            yield renewal
        finally:
            del self._renewals[renewal]
            if renewal.is_acknowledged and renewal.is_guaranteed:
                self._kept_until_us[lease_id] = self._world.scheduler.now_us + _AFTER_RESPONSE_US
            self._used_us[lease_id] = self._world.scheduler.now_us

    def granted(self, lease_id: int, ttl_us: int) -> None:
        """Records that a grant was applied."""
        self._ttls_us[lease_id] = ttl_us
        self._used_us[lease_id] = self._world.scheduler.now_us

    def ended(self, lease_id: int, *, has_expired: bool) -> None:
        """Records that a lease was revoked. Raises Violation if it expired despite a renewal in time."""
        del self._ttls_us[lease_id]
        is_waiting = any(renewal.lease_id == lease_id and renewal.is_guaranteed for renewal in self._renewals)
        is_kept = is_waiting or self._world.scheduler.now_us < self._kept_until_us.get(lease_id, 0)
        if has_expired and is_kept:
            raise Violation(f"lease {lease_id} expires while its renewal waits")

    def stepped(self, server: SimServer) -> None:
        """Records which renewals are cut off from this server, if it is a working leader."""
        if not (self._renewals and server.leads and self._is_working_leader(server)):
            return
        followers = [other for other in self._world.servers if self._follows(other, server)]
        for renewal in self._renewals:
            renewal.cut_off_from = None if renewal.server in followers else server

    def _sample(self) -> None:
        self.start()
        now_us = self._world.scheduler.now_us
        leader = next(filter(self._is_working_leader, self._world.servers), None)
        if leader is not None:
            self.stepped(leader)
        for renewal in self._renewals:
            self._used_us[renewal.lease_id] = now_us
            # No lease ages under a leader that has crashed or stepped down, as it does in a transfer.
            if renewal.cut_off_from is not None and renewal.cut_off_from.leads:
                renewal.cut_off_us += _UNNOTICED_LOSS_US if leader is None else _SAMPLE_US
            renewal.cut_off_from = None
        if not self._is_steady(leader):
            self._steady_since_us = now_us
        for lease_id, ttl_us in self._ttls_us.items():
            idle_us = now_us - max(self._steady_since_us, self._used_us[lease_id] + self._late_us)
            bound_us = (ttl_us + _ELECTION_TIMEOUT_US + _REVOCATION_US) * (
                1 + self._world.options.clock_drift
            )
            if idle_us > bound_us:
                raise Violation(f"lease {lease_id} of {ttl_us / 1e6} s outlives {idle_us / 1e6} s of disuse")

    def _is_steady(self, leader: SimServer | None) -> bool:
        """Whether the cluster has worked undisturbed since the last sample, so that leases must expire.

        The leader must be the same, and have applied all entries that it had at that sample. The links must
        be good, and no member may be paused. The alarm CORRUPT suspends revocations.
        """
        if leader is None or leader.member is None or leader.member.alarms.has(CORRUPT):
            return False
        raft = leader.member.raft
        term, index = self._last_entry
        self._last_entry = (raft.term, raft.last_index)
        network = self._world.network
        has_good_links = self._has_good_links or network.is_healed
        # Renewals whose clients have given up may still come from a paused member or stalled connection.
        is_any_paused = any(server.process and server.process.is_paused for server in self._world.servers)
        is_any_stalled = any(
            network.has_control_fault(peer, leader.member_id) for peer in raft.replication.followers
        )
        is_applying = raft.term == term and raft.applied >= index and raft.transfer is None
        return is_applying and has_good_links and not is_any_paused and not is_any_stalled

    def _is_working_leader(self, server: SimServer) -> bool:
        if server.member is None or not self._follows(server, server):
            return False
        raft = server.member.raft
        servers = self._world.all_servers
        return raft.is_quorum(
            [voter for voter in raft.config.voters if self._follows(servers[voter], server)]
        )

    def _follows(self, server: SimServer, leader: SimServer) -> bool:
        process = server.process
        if process is None or process.is_paused or process.member.raft.leader != leader.member_id:
            return False
        if self._world.network.has_control_fault(server.member_id, leader.member_id):
            return False
        urls = process.connections.peers.get(leader.member_id, ())
        return server is leader or bool(self._world.network.reach(server.member_id, leader.member_id, urls))
