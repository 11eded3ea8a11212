"""What holds up or refuses a member's requests. All of it is logged; failures are also in its status.

A part that holds something back calls `Stalls.note` for as long as it does. `note_stalls` does so for Raft,
which reports nothing by itself. A text names no duration, so that it stays the same while its cause lasts.

A refusal is logged at once, and a wait when it has lasted two election timeouts. The log's field `cause` has
one of these values. The status leaves out those of the last three items, where the member is only busy.

- `no-majority-acknowledges`: The leader cannot commit. The text says what each follower waits for.
- `entries-do-not-arrive`: Only heartbeats get through to this follower, or from it. If only a minority has
  that problem, the leader stays, and their clients must use another member.
- `forwarded-writes-time-out`, `lease-requests-fail`: This follower has a leader, but its requests to it time
  out. A proxy between members must pass on gRPC metadata.
- `wal-sync-stalled`: A sync of the WAL does not end. A leader transfers its leadership if the others can
  commit.
- `keyspace-commit-stalled`: More than 16 MiB wait for a commit of the keyspace. A follower accepts only 8 to
  16 MiB more in each election timeout. At 512 MiB the member stops.
- `long-apply`: A long write is being applied.
- `too-much-uncommitted`: The leader has nearly 256 MiB of uncommitted entries, and further writes wait.
- `too-much-pending`, `too-much-unstored`, `too-much-unapplied`: Writes fail with `too many requests`: 256 MiB
  are unanswered, 256 MiB wait for the keyspace's disk, or 5,000 entries are not applied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from miniraft.raft import liveness
from miniraft.raft.progress import ProgressState
from miniraft.raft.state import Role

if TYPE_CHECKING:
    from collections.abc import Callable

    from miniraft.raft.progress import Progress
    from miniraft.raft.raft import Raft

_SHOWN_TICKS = 3  # after a cause was last noted
_QUIET_TICKS = 600  # between two warnings with the same cause: a minute by default
_NEARLY_FULL_SHARE = 0.9
_CHECK_NETWORK = "check the network between them with large packets (MTU), and any proxy"
# A member with these causes is only busy. Cluster API and k3s take any error in its status for a failure.
_ONLY_LOGGED = frozenset(
    {"long-apply", "too-much-uncommitted", "too-much-pending", "too-much-unstored", "too-much-unapplied"}
)


class StallLine(NamedTuple):
    """A line for the log."""

    level: str
    message: str
    cause: str


class Stalls:
    """The current reasons why a member delays or refuses requests, each with a stable cause id."""

    def __init__(self) -> None:
        self.lines: list[StallLine] = []  # to log after the last tick
        self._ticks = 0
        # Maps the cause of each current stall to its text, and to the tick at which it was last noted.
        self._current: dict[str, tuple[str, int]] = {}
        # Maps a cause to the tick before which it is not logged again.
        self._quiet_until: dict[str, int] = {}
        self._logged: set[str] = set()  # the current causes that were logged

    def note(self, cause: str, text: str) -> None:
        """Records that something holds up or refuses requests now.

        `cause` is a stable id for the log, and `text` the message for the operator.
        """
        self._current[cause] = (text, self._ticks)

    @property
    def texts(self) -> list[str]:
        """The texts of the current stalls, for the errors in the member's status."""
        return [text for cause, (text, _) in self._current.items() if cause not in _ONLY_LOGGED]

    def tick(self) -> None:
        """Forgets the causes that have ended, and sets `lines` to the messages that should be logged now."""
        self._ticks += 1
        lines = self.lines = []
        for cause, (text, noted_at) in [*self._current.items()]:
            if self._ticks - noted_at > _SHOWN_TICKS:
                del self._current[cause]
                if cause in self._logged:
                    self._logged.remove(cause)
                    lines.append(StallLine("info", f"no longer: {text.partition(':')[0]}", cause))
            elif self._ticks >= self._quiet_until.get(cause, 0):
                self._quiet_until[cause] = self._ticks + _QUIET_TICKS
                self._logged.add(cause)
                lines.append(StallLine("warn", text, cause))


def note_stalls(stalls: Stalls, raft: Raft, name_of: Callable[[int], str]) -> None:
    """Notes what keeps Raft from committing on this member."""
    if raft.durability.stalled_ticks >= liveness.stall_ticks(raft):
        stalls.note(
            "wal-sync-stalled", "a sync of the WAL does not end, and writes wait for it: check its disk"
        )
    if raft.role == Role.LEADER:
        _note_leader(stalls, raft, name_of)
    elif raft.leader and raft.ticks < raft.liveness.starved_until:
        text = f"heartbeats of the leader {name_of(raft.leader)} arrive, but its entries do not"
        stalls.note("entries-do-not-arrive", f"{text}: {_CHECK_NETWORK}")
    elif raft.leader and raft.ticks < raft.liveness.blocked_until:
        text = f"heartbeats get through, but writes forwarded to the leader {name_of(raft.leader)} do not"
        stalls.note("entries-do-not-arrive", f"{text}: {_CHECK_NETWORK}")


def _note_leader(stalls: Stalls, raft: Raft, name_of: Callable[[int], str]) -> None:
    stalled = [voter for voter in liveness.other_voters(raft) if not liveness.is_progressing(raft, voter)]
    if stalled and not liveness.can_commit(raft):
        reasons = ", ".join(f"{name_of(voter.member_id)} {_reason(raft, voter)}" for voter in stalled)
        stalls.note("no-majority-acknowledges", f"writes wait for a majority: {reasons}")
    log = raft.log
    if (
        log.size_bytes(log.committed, log.last_index)
        > _NEARLY_FULL_SHARE * raft.settings.max_uncommitted_bytes
    ):
        stalls.note(
            "too-much-uncommitted",
            "writes wait because too many are uncommitted: write less, or check the network and disks",
        )


def _reason(raft: Raft, follower: Progress) -> str:
    if not liveness.is_alive(raft, follower):
        return "does not answer"
    if follower.contact.has_missed_snapshot:
        return "needs a snapshot, whose transfer has failed (see the log)"
    if follower.state is ProgressState.SNAPSHOT:
        return "is being sent a snapshot"
    if follower.contact.starved_ticks:
        return "receives heartbeats but no entries (check the MTU)"
    return "waits for its disk" if follower.contact.is_storing else "acknowledges no entries"
