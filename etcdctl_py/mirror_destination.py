"""Writes to the destination of `make-mirror`, such that a late attempt cannot undo a later change.

An attempt without a response can be applied at any later time. So each write has a guard: the condition that
a key which this mirror has put still has that `mod_revision`. A key never has the same revision again.

For example, the mirror has put `a` at revision 7, and "if a is at 7, put b" gets no response. It then sends a
fence, "if a is at 7, put a again, unchanged", until that is answered. Now `a` is past 7, so the attempt can
no longer succeed, and the mirror puts `b` with a new guard.

Comparing the written key itself would not do: "b is missing" holds again once `b` is deleted.

A write has no guard if it is the mirror's first, if it is at the size limit, if the user may not read, or if
the mirror remembers no key. The mirror forgets a key that is deleted, or that another client or an unanswered
write has changed. If a write without a guard gets no response, the mirror exits.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.client import OutcomeUnknownError, PermissionDeniedError, RequestTooLargeError, rpcs
from miniraft.client import messages as pb

if TYPE_CHECKING:
    from collections.abc import Sequence

    from google.protobuf.message import Message

    from miniraft.cli.cluster import Cluster
    from miniraft.cli.console import Console
    from miniraft.client.connection import Answer
    from miniraft.client.rpcs import Rpc

_MAX_GUARD_KEYS = 256
_RETRY_DELAY_SECONDS = 0.2


class Destination:
    """The cluster that a mirror writes to."""

    def __init__(self, cluster: Cluster, console: Console) -> None:
        self._cluster = cluster
        self._console = console
        # The revisions of keys that this mirror has put.
        self._revisions: dict[bytes, int] = {}
        self._may_compare = True

    def write(self, operations: Sequence[pb.RequestOp], *, is_patient: bool) -> None:
        """Applies the operations atomically. Once it has returned, no attempt can be applied any more.

        `is_patient`: it waits while the destination is unreachable. Raises CommandError, also
        if a write without a guard gets no response.
        """
        with self._cluster.explaining():
            revision = self._write_with_guard(operations)
            if revision is None:
                revision = self._write_once(operations, is_patient=is_patient)
        for operation in operations:
            if operation.HasField("request_delete_range"):
                self._revisions.pop(operation.request_delete_range.key, None)
            else:
                self._remember(operation.request_put.key, revision)

    def _remember(self, key: bytes, revision: int) -> None:
        """Keeps the oldest keys, which tend to last, and the newest one, which a queue deletes last."""
        if key not in self._revisions and len(self._revisions) == _MAX_GUARD_KEYS:
            self._revisions.popitem()
        self._revisions[key] = revision

    def _write_with_guard(self, operations: Sequence[pb.RequestOp]) -> int | None:
        """Returns the revision of the write, or None if it has to be sent without a guard."""
        while self._may_compare and self._revisions:
            key, revision = next(iter(self._revisions.items()))
            guard = pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=revision)
            try:
                answer = self._send(rpcs.TXN, pb.TxnRequest(compare=[guard], success=operations))
            except PermissionDeniedError:  # a comparison needs the permission to read
                self._may_compare = False
            except RequestTooLargeError:
                return None
            except OutcomeUnknownError as error:
                self._console.error_line(f"No response from the destination ({error.message}); retrying.")
                self._cluster.sleep(_RETRY_DELAY_SECONDS)
                self._fence(guard)
            else:
                if answer.succeeded:
                    return answer.header.revision
                del self._revisions[key]  # another client has changed it
        return None

    def _fence(self, guard: pb.Compare) -> None:
        """Makes a guard false permanently. The request has the same guard, so it is safe to send again."""
        touch = pb.PutRequest(key=guard.key, ignore_value=True, ignore_lease=True)
        request = pb.TxnRequest(compare=[guard], success=[pb.RequestOp(request_put=touch)])
        try:
            answer = self._send(rpcs.TXN._replace(repeatable=True), request)
        except PermissionDeniedError:  # the attempt with this guard is denied too
            return
        if answer.succeeded:
            self._revisions[guard.key] = answer.header.revision
        else:
            del self._revisions[guard.key]

    def _write_once(self, operations: Sequence[pb.RequestOp], *, is_patient: bool) -> int:
        first, *others = operations
        if first.HasField("request_put") and not others:  # as a transaction, it might exceed the size limit
            return self._send(rpcs.PUT, first.request_put, is_patient=is_patient).header.revision
        return self._send(rpcs.TXN, pb.TxnRequest(success=operations), is_patient=is_patient).header.revision

    def _send(self, rpc: Rpc[Answer], request: Message, *, is_patient: bool = True) -> Answer:
        if is_patient:
            return self._cluster.call_patiently(rpc, request)
        return self._cluster.send(rpc, request, limited=False)
