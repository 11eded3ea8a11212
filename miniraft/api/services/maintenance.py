"""The Maintenance service: status, hashes, alarms, defragmentation, snapshots, leadership, downgrades."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.current_rules import confirm_root
from miniraft.api.operation import replicated, stream, unary
from miniraft.api.responses.memory import STALL_MS
from miniraft.common.version import SERVER_VERSION, STORAGE_VERSION, check_downgrade
from miniraft.common.wire import varint
from miniraft.errors import Code, EtcdError, KnownError, NoLeader, NoOlderVersion, UnknownMethod
from miniraft.member.commands import RequestKind
from miniraft.member.effects import AlarmChanged
from miniraft.member.maintenance.hash_questions import hash_keyspace
from miniraft.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.api.call import Call, StreamCall
    from miniraft.member.apply import StateMachine
    from miniraft.member.maintenance.alarms import Alarm

_MAINTENANCE = "/etcdserverpb.Maintenance/"
_BLOB = b"\x1a"  # the tag of a SnapshotResponse's blob
MAX_BACKUPS = 4  # being sent, for each listener; each takes descriptors and a copy of the data on disk
_BACKUP_POLL_MS = 100


class _BackupNotRead(KnownError):
    code = Code.UNAVAILABLE
    message = "the snapshot was not read while other snapshots waited: read it without a pause"


class _NotCurrent(KnownError):
    code = Code.FAILED_PRECONDITION  # after UNAVAILABLE, etcdctl would try again without printing this
    message = (
        "this member cannot confirm that its data is current: save from a member that has quorum. "
        "To copy this member as it is, run: etcdctl-py snapshot save --consistency=s FILE"
    )


@unary(_MAINTENANCE + "Status", json="maintenance/status", on_learner=True)
async def status(call: Call, _request: rpc.StatusRequest) -> rpc.StatusResponse:
    """Returns the member's status. Also works without a leader, which is then reported in `errors`."""
    await call.require_user()
    member = call.service.member
    found = member.status()
    errors = list(found.errors)
    if not found.leader and NoLeader.message not in errors:
        errors.append(NoLeader.message)
    return rpc.StatusResponse(
        header=call.header(),
        version=SERVER_VERSION,
        dbSize=found.db_size_bytes,
        leader=found.leader,
        raftIndex=found.commit_index,
        raftTerm=found.term,
        raftAppliedIndex=found.applied_index,
        errors=errors,
        dbSizeInUse=found.db_size_in_use_bytes,
        isLearner=found.is_learner,
        storageVersion=STORAGE_VERSION,
        dbSizeQuota=member.limits.effective_quota_bytes,
        downgradeInfo=rpc.DowngradeInfo(),
    )


# Hashes ---------------------------------------------------------------------------------------
@unary(_MAINTENANCE + "HashKV", json="maintenance/hashkv")
async def hash_kv(call: Call, request: rpc.HashKVRequest) -> rpc.HashKVResponse:
    """Hashes the keyspace at a revision, to compare it between members."""
    await call.require_root()
    # As in a range, a negative revision means the current one. etcd hashes nothing, so all members agree.
    revision = max(request.revision, 0)
    hashed = await hash_keyspace(call.service, revision, is_for_client=True)
    return rpc.HashKVResponse(
        # Clients before 3.6 have no `hash_revision`, and take the header's for the one that was hashed.
        header=call.header(None if revision else hashed.revision),
        hash=hashed.hash,
        compact_revision=hashed.compact_revision,
        hash_revision=hashed.revision,
    )


@unary(_MAINTENANCE + "Hash", json="maintenance/hash")
async def hash_(call: Call, _request: rpc.HashRequest) -> rpc.HashResponse:
    """Hashes the whole store; comparable only between members of the same version."""
    await call.require_root()
    header = call.header()  # writes continue while the store is hashed, and are not part of the hash
    return rpc.HashResponse(header=header, hash=await call.service.host.hash_store())


# Alarms ---------------------------------------------------------------------------------------
async def _serve_alarm(call: Call, request: rpc.AlarmRequest) -> rpc.AlarmResponse:
    """Lists the alarms, or raises or disarms one. The list ignores the request's member id."""
    service = call.service
    if request.action == rpc.AlarmRequest.GET:
        await call.require_user()
        await service.read_index()
        await call.require_user()
        found = service.member.alarms.all(request.alarm)
    elif request.action in (rpc.AlarmRequest.ACTIVATE, rpc.AlarmRequest.DEACTIVATE):
        await confirm_root(call)
        found = await call.propose(RequestKind.ALARM, call.raw, header=b"")
    else:  # an empty list would read as "there are no alarms"
        text = f"unknown alarm action {request.action}: give GET, ACTIVATE or DEACTIVATE"
        raise EtcdError(Code.INVALID_ARGUMENT, text)
    alarms = [
        rpc.AlarmMember(memberID=member_id, alarm=alarm)  # type: ignore[arg-type]  # an AlarmType's number
        for member_id, alarm in found
    ]
    return rpc.AlarmResponse(header=call.header(), alarms=alarms)


@replicated(
    _MAINTENANCE + "Alarm", RequestKind.ALARM, json="maintenance/alarm", authorize=None, serve=_serve_alarm
)
def alarm(state: StateMachine, request: rpc.AlarmRequest) -> Sequence[Alarm]:
    """Raises or disarms an alarm; returns the affected alarms."""
    before = set(state.alarms.all())
    answer = state.alarms.apply(state.store, request)
    for changed in sorted(before ^ set(state.alarms.all())):
        state.notes.append(AlarmChanged(changed, is_raised=changed not in before))
    return answer


# The store ------------------------------------------------------------------------------------
@unary(_MAINTENANCE + "Defragment", json="maintenance/defragment")
async def defragment(call: Call, _request: rpc.DefragmentRequest) -> rpc.DefragmentResponse:
    """Returns unused space to the file system. As in etcd, the response has no header."""
    await call.require_root()
    await call.service.host.defragment()
    return rpc.DefragmentResponse()


@stream(_MAINTENANCE + "Snapshot", json="maintenance/snapshot", on_learner=True, is_finite=True)
async def snapshot(call: StreamCall) -> None:
    """Sends all data in etcd's file format, in pieces. As in etcd, the responses have no header."""
    await call.receive(rpc.SnapshotRequest)
    await call.require_root()
    if call.route.metadata.get(b"miniraft-serializable") != b"true":
        await _catch_up(call)
    await _wait_for_other_backups(call)
    host, backups = call.service.host, call.context.backups
    file = host.open_snapshot()
    backups[call] = host.now_ms()
    try:
        while (piece := await file.next()) is not None:
            backups[call] = host.now_ms()
            blob, remaining_bytes = piece
            others = rpc.SnapshotResponse(remaining_bytes=remaining_bytes, version=STORAGE_VERSION)
            # Appending the blob to the serialized message copies it only once.
            await call.send(b"".join((others.SerializeToString(), _BLOB, varint(len(blob)), blob)))
    finally:
        del backups[call]
        file.close()


async def _catch_up(call: StreamCall) -> None:
    """Waits until this member has every acknowledged write. Raises _NotCurrent if it cannot know that.

    The member decides this, because etcd's etcdctl would replace a good backup with whatever it is sent.
    """
    try:
        await call.service.read_index()
    except EtcdError:
        raise _NotCurrent from None
    await call.require_root()  # the user may have lost the role meanwhile


async def _wait_for_other_backups(call: StreamCall) -> None:
    """Waits until fewer than MAX_BACKUPS are being sent. Ends one whose client has stopped reading."""
    host, backups = call.service.host, call.context.backups
    while len(backups) >= MAX_BACKUPS:
        stalled_since_ms = host.now_ms() - STALL_MS
        stalled = [
            other for other in backups if backups[other] <= stalled_since_ms and other.waits_for_client
        ]
        if stalled:
            stalled[0].cut_off(_BackupNotRead())
        await host.sleep(_BACKUP_POLL_MS)
        await call.require_root()  # the snapshot will have what is written meanwhile


# Leadership and versions ------------------------------------------------------------------------
@unary(_MAINTENANCE + "MoveLeader", json="maintenance/transfer-leadership")
async def move_leader(call: Call, request: rpc.MoveLeaderRequest) -> rpc.MoveLeaderResponse:
    """Transfers leadership to another member. As in etcd, the response has no header."""
    await call.require_root()
    await call.service.transfer_leadership(request.targetID)
    return rpc.MoveLeaderResponse()


@unary(_MAINTENANCE + "Downgrade", json="maintenance/downgrade")
async def downgrade(call: Call, request: rpc.DowngradeRequest) -> rpc.DowngradeResponse:
    """Refuses downgrades, which are not supported: see docs/reference/differences.md.

    Invalid requests get etcd's errors, and cancelling a downgrade succeeds as in etcd.
    """
    await call.require_root()
    service = call.service
    if request.action in (rpc.DowngradeRequest.VALIDATE, rpc.DowngradeRequest.ENABLE):
        await service.read_index()
        check_downgrade(request.version, service.member.cluster.version)
        raise NoOlderVersion
    if request.action != rpc.DowngradeRequest.CANCEL:
        raise UnknownMethod
    version = service.member.cluster.version.rpartition(".")[0]
    return rpc.DowngradeResponse(header=call.header(), version=version)
