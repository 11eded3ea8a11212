"""The Lock service. A lock is a key that is deleted when its owner's lease expires.

An owner can lose its lock without noticing, because the lease expires if it is not renewed in time. Writes to
other systems should therefore include the create revision of the lock's key as a fencing token, and these
systems should reject writes with a lower revision than the highest they have seen.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.operation import unary
from miniraft.api.services.key_queue import KeyQueue, errors_as_unknown
from miniraft.errors import LockSessionExpired
from miniraft.member.commands import RequestKind
from miniraft.member.validation import check_delete_range
from miniraft.pb.lock_pb2 import LockRequest, LockResponse, UnlockRequest
from miniraft.pb.rpc_pb2 import DeleteRangeRequest

if TYPE_CHECKING:
    from miniraft.api.call import Call

_LOCK = "/v3lockpb.Lock/"


@unary(_LOCK + "Lock", json="lock/lock", is_long=True)
async def lock(call: Call, request: LockRequest) -> LockResponse:
    """Waits for the lock. Returns at once if the lease already holds it."""
    queue = KeyQueue(call, request.name)
    with errors_as_unknown():
        lease_id = await queue.lease_or_new(request.lease)
        async with queue.entered(lease_id, b"") as place:
            revision = await queue.wait_for_turn(place)
        if revision is None:
            raise LockSessionExpired
    return LockResponse(header=call.header(revision), key=place.key)


@unary(_LOCK + "Unlock", json="lock/unlock")
async def unlock(call: Call, request: UnlockRequest) -> bytes:
    """Deletes the lock's key. Succeeds even if the key does not exist."""
    deletion = DeleteRangeRequest(key=request.key)
    with errors_as_unknown():
        check_delete_range(deletion)
        result = await call.propose(RequestKind.DELETE_RANGE, deletion.SerializeToString())
    return call.header_field(result.revision)
