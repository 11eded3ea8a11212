"""A relay that cuts a client off at one of its writes, and can deliver that write at any later time."""

import contextlib
import socket

import grpc
import hpack
from hyperframe.frame import DataFrame, Frame, HeadersFrame

from miniraft.client import messages as pb
from miniraft.client import rpcs
from tests.client.relay import Relay
from tests.support.patience import PATIENCE_SECONDS

LOST, LATE = "lost", "late"
_PREFACE_BYTES, _FRAME_HEADER_BYTES, _GRPC_HEADER_BYTES = 24, 9, 5


def _is_write(path, request):
    if path == rpcs.TXN.path:
        operations = pb.TxnRequest.FromString(request).success
        return any(not operation.HasField("request_range") for operation in operations)
    if path == rpcs.ALARM.path:
        return pb.AlarmRequest.FromString(request).action != pb.AlarmRequest.GET
    return path in {rpc.path for rpc in (rpcs.PUT, rpcs.DELETE_RANGE, rpcs.LEASE_GRANT, rpcs.LEASE_REVOKE)}


class WriteRelay(Relay):
    """Takes the write with this `number`, counted from 1, and closes its connection.

    With the fault LOST, the write is applied first, and `after_loss` is called. With LATE, it is kept.
    """

    def __init__(self, target, number, fault):
        self.taken = None
        self.after_loss = lambda: None
        self._member = target
        self._writes_left = number
        self._fault = fault
        super().__init__(target)

    @property
    def has_passed_last_write(self):
        """Whether the client's latest write was not the one that the relay took."""
        return self._writes_left != 0

    def deliver_late(self):
        """Delivers the kept write, if any. It must be harmless at every moment, so each call delivers it."""
        if self.taken and self._fault == LATE:
            self._deliver()

    def _deliver(self):
        headers, request = self.taken
        metadata = [("token", headers["token"])] if "token" in headers else []
        with grpc.insecure_channel(self._member) as channel:
            try:
                channel.unary_unary(headers[":path"])(request, PATIENCE_SECONDS, metadata)
            except grpc.RpcError as error:
                if not error.details().startswith("etcdserver:"):
                    raise

    def _pass_requests(self, near, far):
        if near.recv(3, socket.MSG_PEEK) != b"PRI":  # etcdctl-py diagnoses a failure over HTTP/1.1
            super()._pass_requests(near, far)
            return
        with contextlib.suppress(OSError), near.makefile("rb") as source:
            far.sendall(source.read(_PREFACE_BYTES))
            for frame_bytes, call in _frames(source):
                if call and self._take(*call):
                    break
                far.sendall(frame_bytes)
        far.shutdown(socket.SHUT_RDWR)

    def _take(self, headers, request):
        if not _is_write(headers[":path"], request):
            return False
        self._writes_left -= 1
        if self._writes_left:
            return False
        self.taken = headers, request
        if self._fault == LOST:
            self._deliver()
            self.after_loss()
        return True


def _frames(source):
    """Yields the bytes of each HTTP/2 frame, with the headers and the request that it completes, if any."""
    decoder, headers, bodies = hpack.Decoder(), {}, {}
    while head := source.read(_FRAME_HEADER_BYTES):
        frame, length = Frame.parse_frame_header(memoryview(head))
        payload = source.read(length)
        frame.parse_body(memoryview(payload))
        call = None
        if isinstance(frame, HeadersFrame):
            headers[frame.stream_id] = dict(decoder.decode(frame.data))
            bodies[frame.stream_id] = b""
        elif isinstance(frame, DataFrame):
            bodies[frame.stream_id] += frame.data
            body = bodies[frame.stream_id]
            request = body[_GRPC_HEADER_BYTES:]
            # A server does not wait for the end of the stream.
            if frame.data and len(request) == int.from_bytes(body[1:_GRPC_HEADER_BYTES]):
                call = headers[frame.stream_id], request
        yield head + payload, call
