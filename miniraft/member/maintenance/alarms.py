"""The cluster's active alarms, as of the last applied entry.

An alarm has a member and a type. While any member has a NOSPACE alarm, requests that take space are
refused; under a CORRUPT alarm most requests are. Alarms are stored as in etcd: in bucket `alarm`, with the
serialized AlarmMember as key and an empty value.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from google.protobuf.message import DecodeError

from miniraft.errors import CorruptCluster, NoSpace
from miniraft.pb.rpc_pb2 import AlarmMember, AlarmRequest, AlarmType
from miniraft.storage.store import Bucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from miniraft.errors import EtcdError
    from miniraft.member.commands import Command
    from miniraft.storage.store import Store

NOSPACE = int(AlarmType.NOSPACE)
CORRUPT = int(AlarmType.CORRUPT)


class Alarm(NamedTuple):
    """An active alarm."""

    member_id: int
    type: int  # AlarmType


class Alarms:
    """The active alarms. Reads are served from memory; changes are also written to the store."""

    def __init__(self, store: Store) -> None:
        """Loads the active alarms from the store. Raises ValueError if one is malformed."""
        self.on_change: Callable[[], None] | None = None
        self._keep(_decode(key) for key, _ in store.scan(Bucket.ALARM))

    def all(self, alarm: int = 0) -> Sequence[Alarm]:
        """Returns the alarms of a type, or all if it is 0, sorted by member and type."""
        return tuple(raised for raised in self._raised if alarm in (0, raised.type))

    def is_raised(self, member_id: int, alarm: int) -> bool:
        """Whether this alarm is active for this member."""
        return Alarm(member_id, alarm) in self._raised

    def has(self, alarm: int) -> bool:
        """Whether this alarm is active for any member."""
        return any(raised.type == alarm for raised in self._raised)

    def apply(self, store: Store, request: AlarmRequest) -> Sequence[Alarm]:
        """Raises or disarms an alarm; returns the affected alarms, for etcd's response.

        Raising NONE and disarming an alarm that is not active do nothing and return no alarms.
        """
        alarm = Alarm(request.memberID, request.alarm)
        if request.action == AlarmRequest.ACTIVATE:
            if alarm.type == AlarmType.NONE:
                return []
            store.put(Bucket.ALARM, _encode(alarm), b"")
            self._keep({*self._raised, alarm})
        elif alarm not in self._raised:
            return []
        else:
            store.delete(Bucket.ALARM, _encode(alarm))
            self._keep(raised for raised in self._raised if raised != alarm)
        return [alarm]

    def refusal(self, command: Command, request: Any) -> EtcdError | None:
        """Returns the error if an active alarm forbids this request, CORRUPT before NOSPACE; else None."""
        if self._corrupt and command.is_refused_when_corrupt:
            return CorruptCluster()
        if self._no_space and command.cost is not None and command.cost(request):
            return NoSpace()
        return None

    def _keep(self, raised: Iterable[Alarm]) -> None:
        self._raised = tuple(sorted(raised))
        self.any = bool(self._raised)
        self._no_space = self.has(NOSPACE)
        self._corrupt = self.has(CORRUPT)
        if self.on_change is not None:
            self.on_change()


def alarm_name(alarm: int) -> str:
    """Returns an alarm type's name, or its number if it has none."""
    value = AlarmType.DESCRIPTOR.values_by_number.get(alarm)
    return str(alarm) if value is None else value.name


def alarm_request(member_id: int, alarm: int) -> bytes:
    """Returns the serialized request that raises an alarm."""
    message = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member_id)
    message.alarm = alarm  # type: ignore[assignment]  # an AlarmType's number
    return message.SerializeToString()


def _encode(alarm: Alarm) -> bytes:
    message = AlarmMember(memberID=alarm.member_id)
    message.alarm = alarm.type  # type: ignore[assignment]  # an AlarmType's number
    return message.SerializeToString(deterministic=True)


def _decode(key: bytes) -> Alarm:
    try:
        message = AlarmMember.FromString(key)
    except DecodeError as error:
        raise ValueError(f"an alarm in the store cannot be read ({error}): {key[:64]!r}") from error
    return Alarm(message.memberID, message.alarm)
