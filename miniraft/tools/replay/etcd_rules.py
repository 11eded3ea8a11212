"""Makes a replay follow etcd where it applies an entry differently from miniraft's state machine.

- Patch releases have added checks of transactions, and no file names the patch release. If that matters for
  an entry, the user is asked for it.
- Before 3.6, a member checks no permissions during an alarm, unless it has restarted since the alarm began.
  The replay does the same, and says that the entry is in doubt.
- Before 3.7, a transaction that reads a compacted revision fails only on the member that received it. The
  replay refuses it, and says that it is in doubt.
- A backup of 3.4 may contain grants and disarms that come after its index. The replay undoes the disarms if
  the log shows the alarm, and otherwise says what is in doubt.
"""

from __future__ import annotations

from copy import deepcopy
from dataclasses import replace
from typing import TYPE_CHECKING

from miniraft.api.operations import COMMANDS
from miniraft.errors import (
    AuthRevisionOld,
    Compacted,
    EtcdError,
    FutureRevision,
    LeaseExists,
    NoSpace,
    PermissionDenied,
    UserNameEmpty,
    UserNotFound,
)
from miniraft.etcd_files import FilesError
from miniraft.member.commands import RequestKind
from miniraft.member.proposals import split_proposal
from miniraft.member.validation import txn_cost
from miniraft.pb.log_pb2 import PublishMember
from miniraft.pb.rpc_pb2 import AlarmRequest, TxnRequest

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.etcd_files.versions import Release
    from miniraft.member.apply import Applied, StateMachine
    from miniraft.member.auth.authorization import Authorization
    from miniraft.member.auth.users import AuthenticatedUser
    from miniraft.member.commands import Command
    from miniraft.raft.entry import Entry
    from miniraft.tools.replay.replay import Replay

_OLDEST: Release = (4, 0)
_CHECKS_DURING_ALARMS: Release = (6, 0)
_AGREES_ON_READS: Release = (7, 0)
_DENIALS = (AuthRevisionOld, PermissionDenied, UserNameEmpty, UserNotFound)
# The first patch release with each check, by minor version; 3.4 never got the last one
_NESTED_PERMISSIONS = {4: 42, 5: 28, 6: 9, 7: 0}
_LEASE_PERMISSIONS = {4: 44, 5: 30, 6: 11, 7: 0}  # and that to read, for a put that returns the previous pair
_NESTED_COST = {5: 33, 6: 14, 7: 1}


class EtcdRules:
    """Applies the translated entries of an etcd's log as that etcd did."""

    def __init__(self, replay: Replay, release: Release | None, *, is_backup_of_3_4: bool) -> None:
        """Wraps `replay`, which must have been created with `commands_of(release)`.

        `release` is the etcd that wrote the log, or None if unknown. `is_backup_of_3_4`: etcd 3.4 wrote the
        backup that the replay starts from.
        """
        self.doubts: dict[str, str] = {}  # the first of each kind
        self._replay = replay
        self._release = release
        self._is_backup_of_3_4 = is_backup_of_3_4
        self._raised: set[tuple[int, int]] = set()  # (alarm, member), as far as the log shows
        self._has_restarted = False  # since the last alarm began

    def see_in_backup(self, entry: Entry, member_id: int) -> None:
        """Tracks alarms and restarts in an entry that the backup already contains.

        `member_id` is the member that wrote the log.
        """
        if self._follow_alarms(entry, member_id) == RequestKind.ALARM and self._is_backup_of_3_4:
            self._replay.apply(entry)

    def apply(self, entry: Entry, member_id: int) -> None:
        """Applies an entry that comes after the backup.

        Raises FilesError if the result depends on etcd's release and that is unknown; also ApplyError.
        `member_id` is the member that wrote the log.
        """
        replay = self._replay
        applied = replay.apply(entry)
        if applied.error is not None:
            self._reconsider(entry, applied)
        elif applied.command in ("Alarm", "ClusterMemberAttrSet"):
            self._follow_alarms(entry, member_id)
        is_repeat = isinstance(applied.error, LeaseExists) or (
            applied.command == "Alarm" and not applied.result
        )
        if is_repeat and self._is_backup_of_3_4 and replay.keyspace.revision > replay.backup_revision:
            self.doubts.setdefault(
                "repeat",
                f"etcd 3.4 may have stored the lease or alarm of entry {entry.index} ahead of the backup's "
                "position, so a write that was refused before it may be applied here",
            )

    def _follow_alarms(self, entry: Entry, member_id: int) -> int:
        """Tracks the raised alarms, and whether the member has restarted since; returns the entry's kind.

        A restart shows in the log because a member publishes itself at each start.
        """
        _, kind, _, raw = split_proposal(entry.data)
        if kind == RequestKind.PUBLISH_MEMBER:
            self._has_restarted |= PublishMember.FromString(raw).member_id == member_id
        elif kind == RequestKind.ALARM:
            request = AlarmRequest.FromString(raw)
            if request.action == AlarmRequest.ACTIVATE:
                self._has_restarted &= any(alarm == request.alarm for alarm, _ in self._raised)
                self._raised.add((request.alarm, request.memberID))
            else:
                self._raised.discard((request.alarm, request.memberID))
        return kind

    def _reconsider(self, entry: Entry, refused: Applied) -> None:
        machine = self._replay.machine
        release = self._release or _OLDEST
        error = refused.error
        is_txn = refused.command == "Txn"
        is_unchecked = isinstance(error, _DENIALS) and machine.alarms.any and not self._has_restarted
        if self._release is None and (
            is_unchecked
            or (is_txn and isinstance(error, (NoSpace, *_DENIALS)) and _was_allowed(machine, entry))
        ):
            raise FilesError(
                f"newer releases of etcd refuse the request in entry {entry.index}, but older ones apply it",
                "Name the one that wrote this log, as in --etcd-version 3.5.21",
            )
        if is_unchecked and release < _CHECKS_DURING_ALARMS:
            machine.authorization.enabled = False
            error = self._replay.apply(entry).error
            machine.authorization.enabled = machine.authorization.users.enabled
            self.doubts.setdefault(
                "alarm",
                f"entry {entry.index} lacked a permission, which this etcd did not check during an alarm. "
                "It is applied here, but a member that had restarted refused it",
            )
        if is_txn and isinstance(error, Compacted | FutureRevision) and release < _AGREES_ON_READS:
            self.doubts.setdefault(
                "read",
                f"the transaction in entry {entry.index} read a compacted or future revision. It fails here "
                "as it did for its client, but etcd's other members may have applied it",
            )


def commands_of(release: Release | None) -> Sequence[Command]:
    """Returns the state machine's commands, with the transaction checks of the given etcd release.

    For None they are miniraft's own, which match the newest etcd.
    """
    if release is None:
        return COMMANDS
    return [_txn_command(release) if command.kind == RequestKind.TXN else command for command in COMMANDS]


def _was_allowed(machine: StateMachine, entry: Entry) -> bool:
    """Whether the transaction that was just refused passes the checks of the oldest release."""
    oldest, request = _txn_command(_OLDEST), TxnRequest.FromString(split_proposal(entry.data)[3])
    try:
        if oldest.authorize is not None:
            oldest.authorize(machine.authorization, machine.caller, request)
    except EtcdError:
        return False
    return machine.alarms.refusal(oldest, request) is None


def _txn_command(release: Release) -> Command:
    """Returns the command for transactions, with only the checks that this release makes."""

    def has(check: dict[int, int]) -> bool:
        return release[0] in check and release[1] >= check[release[0]]

    def authorize(authorization: Authorization, caller: AuthenticatedUser, request: TxnRequest) -> None:
        checked = deepcopy(request) if has(_NESTED_PERMISSIONS) else _without_nested(request)
        if not has(_LEASE_PERMISSIONS):
            _make_puts_plain(checked)
        authorization.check_txn(caller, checked)

    def cost(request: TxnRequest) -> int:
        return txn_cost(request if has(_NESTED_COST) else _without_nested(request))

    (newest,) = (command for command in COMMANDS if command.kind == RequestKind.TXN)
    return replace(newest, authorize=authorize, cost=cost)


def _without_nested(request: TxnRequest) -> TxnRequest:
    copy = deepcopy(request)
    for operation in (*copy.success, *copy.failure):
        operation.ClearField("request_txn")
    return copy


def _make_puts_plain(request: TxnRequest) -> None:
    for operation in (*request.success, *request.failure):
        if operation.HasField("request_put"):
            operation.request_put.lease = 0
            operation.request_put.prev_kv = False
        elif operation.HasField("request_txn"):
            _make_puts_plain(operation.request_txn)
