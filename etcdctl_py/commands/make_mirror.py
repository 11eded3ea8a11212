"""`make-mirror`: copies keys to another cluster, and keeps the copy up to date."""

from __future__ import annotations

import sys
from itertools import groupby
from threading import Event as Signal
from threading import Thread
from typing import TYPE_CHECKING

from etcdctl_py.commands.watch import receive_each
from etcdctl_py.mirror_destination import Destination
from miniraft.cli.cluster import connect
from miniraft.cli.command import command
from miniraft.cli.console import to_bytes
from miniraft.cli.failure import CommandError, bad_arguments
from miniraft.cli.flags import number, string, switch, unsigned
from miniraft.client import messages as pb
from miniraft.client import prefix, rpcs

if TYPE_CHECKING:
    from collections.abc import Sequence

    from miniraft.cli.cluster import Cluster
    from miniraft.cli.invocation import Invocation
    from miniraft.client import Event

_PAGE = 1000
_REPORT_INTERVAL_SECONDS = 30.0


class Mirror:
    """Copies the keys with a prefix from one cluster to another, under a new prefix."""

    def __init__(self, call: Invocation, target: Cluster) -> None:
        self._call = call
        self._destination = Destination(target, call.console)
        self._prefix = to_bytes(call.flags["prefix"])
        self._target_prefix = to_bytes(call.flags["dest-prefix"]) or self._prefix
        if call.flags["no-dest-prefix"]:
            self._target_prefix = b""
        self._max_operations = call.flags["max-txn-ops"] or sys.maxsize
        self._keys = prefix(self._prefix)
        self.copied = 0

    def target_key(self, key: bytes) -> bytes:
        """Returns the name of a key in the other cluster."""
        return self._target_prefix + key.removeprefix(self._prefix)

    def copy_all(self) -> int:
        """Copies all keys with the prefix to the other cluster; returns the revision that it has read."""
        request = pb.RangeRequest(key=self._keys.start, range_end=self._keys.end, limit=_PAGE)
        while True:
            answer = self._read(request)
            request.revision = request.revision or answer.header.revision
            for pair in answer.kvs:
                put = pb.PutRequest(key=self.target_key(pair.key), value=pair.value)
                self._write([pb.RequestOp(request_put=put)], revision=None)
            if not answer.more:
                return request.revision
            request.key = answer.kvs[-1].key + b"\0"

    def _read(self, request: pb.RangeRequest) -> pb.RangeResponse:
        """Reads from the source, retrying through outages once a key has been copied.

        Before that it fails at once, because the address is probably wrong.
        """
        if self.copied:
            return self._call.cluster.send_patiently(rpcs.RANGE, request)
        return self._call.cluster.send(rpcs.RANGE, request, limited=False)

    def follow(self, revision: int) -> None:
        """Applies every change from a revision on. Changes of one revision are sent together.

        Raises CommandError if the server cancels the watch, for example because the history was compacted.
        """
        watch = self._call.cluster.client.watch(self._keys, start=revision)
        for events in receive_each(self._call, watch, watch.read):
            for changed_at, same in groupby(events, lambda event: event.revision):
                operations = [self._operation(event) for event in same]
                for first in range(0, len(operations), self._max_operations):
                    self._write(operations[first : first + self._max_operations], changed_at)

    def _write(self, operations: Sequence[pb.RequestOp], revision: int | None) -> None:
        """Applies changes that the source made at `revision`, which is None during the first copy."""
        try:
            self._destination.write(operations, is_patient=bool(self.copied or revision))
        except CommandError as error:
            if error.is_outcome_unknown:
                error.notes += _how_to_resume(revision)
            raise
        self.copied += len(operations)

    def _operation(self, event: Event) -> pb.RequestOp:
        key = self.target_key(event.key)
        if event.deleted:
            return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
        return pb.RequestOp(request_put=pb.PutRequest(key=key, value=event.value))


def _how_to_resume(revision: int | None) -> tuple[str, ...]:
    wait = "To resume, wait until all members of the destination are healthy."
    if revision is None:
        return (
            wait,
            "Then run this command again. It copies all keys, but does not delete those",
            "that the source has deleted meanwhile.",
        )
    return wait, f"Then run this command again with --rev={revision}."


@command(
    "make-mirror [options] <destination>",
    string("prefix", "copy only keys with this prefix"),
    number("rev", "follow changes from this revision on, without copying first (0: copy)"),
    unsigned("max-txn-ops", "maximum number of changes per transaction (0: no limit)", 128),
    string("dest-prefix", "replace the prefix with this one at the destination"),
    switch("no-dest-prefix", "drop the prefix at the destination"),
    string("dest-cert", "client certificate file for the destination"),
    string("dest-key", "key file of that certificate"),
    string("dest-cacert", "CA certificate file to verify the destination's certificates"),
    switch(
        "dest-insecure-transport", "use no TLS for a destination that is given without a scheme", default=True
    ),
    string("dest-user", "name[:password] at the destination"),
    string("dest-password", "password at the destination; --dest-user is then the name only"),
)
def make_mirror(call: Invocation) -> None:
    """Copy keys to another cluster, and keep the copy up to date."""
    call.take(1, "make-mirror takes one destination argument")
    if call.flags["no-dest-prefix"] and call.flags["dest-prefix"]:
        raise bad_arguments(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one"
        )
    output, stopped = call.output, Signal()
    target = connect(
        call.options.for_other(call.arguments[0], call.flags, "dest-"),
        call.console,
        prompt="Destination Password: ",
    )
    mirror = Mirror(call, target)

    def report() -> None:
        while not stopped.wait(_REPORT_INTERVAL_SECONDS):
            output.line(str(mirror.copied))
            call.console.flush()

    Thread(target=report, daemon=True).start()
    try:
        revision = call.flags["rev"]
        if revision <= 1:  # there is no earlier history to skip: copy the current state
            revision = mirror.copy_all() + 1
        mirror.follow(revision)
    finally:
        stopped.set()
        target.client.close()
