"""The order in which a member's effects are carried out. The server and the simulator both run this code."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from miniraft.member.host import Host

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from miniraft.member.backpressure import Backpressure
    from miniraft.member.effects import Effects, Persist, Reply
    from miniraft.member.member import Member
    from miniraft.member.service import Service
    from miniraft.raft.message import Message
    from miniraft.raft.state import SnapshotMetadata


class Driver(Host, ABC):
    """Passes ticks and syncs to a member, and carries out its `Effects`. A subclass does the I/O."""

    member: Member
    service: Service
    _backpressure: Backpressure

    def _drain_and_carry_out(self) -> None:
        effects = self.member.drain()
        has_events = effects.observations or effects.notes
        if has_events:  # first, so that no viewer gets a state without the events that led to it
            self.service.history.record(effects, self.member.raft.term)
        if not self._begin(effects):
            return
        if effects.persist is None and effects.replies:
            # There is nothing to replicate, so clients are answered before followers learn of the commit.
            self._reply(effects.replies)
            effects.replies = ()
        if has_events:
            self._report(effects)  # before the messages, so that no other member logs the consequences first
        if effects.messages:
            self._send(effects.messages)
        if effects.persist is not None:
            self._write_log(effects.persist)  # after `_send`: the followers write concurrently
        if effects.replies:
            self._reply(effects.replies)
        if effects.compacted_snapshot is not None:
            self._compact_log(effects.compacted_snapshot)
        if effects.membership_changed:
            self._update_peers()
        self._finish(effects)
        if effects.is_unfinished:
            # Apply further entries immediately while the disk is writing.
            proceed = self.wake if effects.persist is None else self._drain_and_carry_out
            proceed()

    def _send(self, messages: list[Message]) -> None:
        self._transmit(self._backpressure.filter(messages))

    def _tick_member(self, receiving_from: Iterable[int]) -> None:
        """Handles a tick. `receiving_from`: the peers from which a part of a large message has arrived."""
        for sender in receiving_from:
            self.member.report_receiving(sender)
        self.member.tick(self.now_ms())
        self._backpressure.tick()
        self._send([])  # releases an acknowledgement that has waited long enough
        self.service.tick(self.member.raft.settings.election_ticks)
        self.wake()

    def log_durable(self, sequence: int) -> None:
        """Reports that all log writes up to `sequence` are durable."""
        if messages := self.member.persisted(sequence):
            self._send(messages)
        self._drain_and_carry_out()

    def store_committed(self, applied_index: int) -> None:
        """Reports that the keyspace is durable up to `applied_index`."""
        self.member.store_committed(applied_index)
        self._send([])  # releases an acknowledgement that has waited for this commit
        self.wake()

    # The I/O, in the order of its use ---------------------------------------------------------
    @abstractmethod
    def _begin(self, effects: Effects) -> bool:
        """Starts to install a snapshot, if there is one. Returns False if the member has failed."""

    @abstractmethod
    def _reply(self, replies: Sequence[Reply]) -> None:
        """Resolves the futures of pending requests."""

    @abstractmethod
    def _report(self, effects: Effects) -> None:
        """Logs the observations and notes."""

    @abstractmethod
    def _transmit(self, messages: list[Message]) -> None:
        """Sends messages to peers."""

    @abstractmethod
    def _write_log(self, persist: Persist) -> None:
        """Starts a write to the log, which ends with `log_durable`."""

    @abstractmethod
    def _compact_log(self, snapshot: SnapshotMetadata) -> None:
        """Appends a snapshot record, and then purges the log up to it."""

    @abstractmethod
    def _update_peers(self) -> None:
        """Adjusts the connections to the member list."""

    @abstractmethod
    def _finish(self, effects: Effects) -> None:
        """Stops the member if there is a `stop_reason`."""
