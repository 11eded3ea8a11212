"""The Observer service, which etcd does not have: what a member observes, and partitions on request."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.operation import stream, unary
from miniraft.errors import Code, KnownError
from miniraft.member.report import Report
from miniraft.pb import observer_pb2 as pb

if TYPE_CHECKING:
    from miniraft.api.call import Call, StreamCall

_OBSERVER = "/miniraft.observer.Observer/"
MAX_VIEWERS = 16  # for each listener
_POLL_MS = 50  # a viewer polls the member, so that a write does nothing for viewers
_MAX_SILENCE_MS = 200


class _TooManyViewers(KnownError):
    code = Code.RESOURCE_EXHAUSTED
    message = f"this member has {MAX_VIEWERS} viewers already: close one, or open the page that one serves"


class _NotRead(KnownError):
    code = Code.UNAVAILABLE
    message = "the observations were not read while another viewer needed the place: read without a pause"


@stream(_OBSERVER + "Observe", json="observer/observe", on_learner=True, before_ready=True)
async def observe(call: StreamCall) -> None:
    """Sends the member's state and events, whenever they change and at least four times a second."""
    await call.receive(pb.ObserveRequest)
    await call.require_root()
    service = call.service
    host, viewers = service.host, call.context.viewers
    if len(viewers) >= MAX_VIEWERS:
        stalled = next((other for other in viewers if not other.has_room), None)
        if stalled is None:
            raise _TooManyViewers
        stalled.cut_off(_NotRead())
    viewers[call] = None
    report = Report(service)
    try:
        while True:
            due_ms = host.now_ms() + _MAX_SILENCE_MS
            response = report.next()
            if not call.context.is_ready:
                for entry in response.state.log:  # the viewer was admitted by rules that may be old
                    entry.ClearField("key")
            await call.send(response)
            await host.sleep(_POLL_MS)
            while not report.has_news and host.now_ms() < due_ms:
                await host.sleep(_POLL_MS)
            await call.require_root()  # authentication may have been enabled, or the role revoked
    finally:
        del viewers[call]


@unary(_OBSERVER + "Cut", json="observer/cut", on_learner=True, before_ready=True)
async def cut(call: Call, request: pb.CutRequest) -> pb.CutResponse:
    """Cuts the links to the given members and heals all others. Needs --allow-partitions."""
    await call.require_root()
    call.service.cut(request.members)
    return pb.CutResponse()
