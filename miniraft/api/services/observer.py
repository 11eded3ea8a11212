"""The Observer service, which etcd does not have: what a member observes, its traffic, and partitions.

Observe: a member keeps its last 256 events. Each viewer's call polls it every 50 ms and builds its own
response, so a write does no work for viewers. A listener serves 16 viewers, and sends nothing to one that
does not read. Until a member has caught up, it answers only connections that a viewer has marked with an
HTTP/2 setting: clients would take any answer for a sign that it works.

Sample: adds a tally to the member's APIs for as long as the call lasts. Without one, no request is looked at.

Cut: closes the links to the named peers, and refuses their calls before the identity rule sees them. The peer
takes this neither for an error nor for the end of the process, so Raft sees on both sides what a broken
network shows it. Only `Describe`, which names no caller, still passes: a member that starts empty finds its
cluster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.metrics.traffic import Tally
from miniraft.api.operation import stream, unary
from miniraft.common.tasks import Cancelled, InlineTask
from miniraft.errors import Code, EtcdError, KnownError
from miniraft.member.monitoring.report import Report
from miniraft.pb import observer_pb2 as pb

if TYPE_CHECKING:
    from miniraft.api.call import Call, StreamCall

_OBSERVER = "/miniraft.observer.Observer/"
MAX_VIEWERS = 16  # for each listener
_POLL_MS = 50  # a viewer polls the member, so that a write does nothing for viewers
_MAX_SILENCE_MS = 200
MAX_SAMPLES = 4  # at once; each slows every request a little
_MAX_SAMPLE_MS = 60_000
_MAX_DEPTH = 100


class _TooManyViewers(KnownError):
    code = Code.RESOURCE_EXHAUSTED
    message = f"this member has {MAX_VIEWERS} viewers already: close one, or open the web UI that one serves"


class _TooManySamples(KnownError):
    code = Code.RESOURCE_EXHAUSTED
    message = f"this member takes {MAX_SAMPLES} samples already: end another 'miniraft top'"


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
        stalled = next((other for other in viewers if not other.has_capacity), None)
        if stalled is None:
            raise _TooManyViewers
        stalled.cut_off(_NotRead())
    viewers[call] = None
    report = Report(service)
    try:
        while True:
            due_ms = host.now_ms() + _MAX_SILENCE_MS
            await _send_next(call, report)
            await host.sleep(_POLL_MS)
            while not report.has_news and host.now_ms() < due_ms:
                await host.sleep(_POLL_MS)
    except Cancelled:
        if call.context.is_stopping and call.has_capacity and report.has_news:
            # A leader has handed over since the last poll. Send that, unless it means waiting.
            InlineTask(_send_next(call, report), lambda _result, _error: None).cancel()
        raise
    finally:
        del viewers[call]


async def _send_next(call: StreamCall, report: Report) -> None:
    """Sends the member's state and new events, unless the state is ahead of the recorded events."""
    await call.require_root()  # authentication may have been enabled, or the role revoked
    if call.service.member.raft.outbox.observations:
        return  # the next drain records them, and the next poll finds them
    response = report.next()
    if not call.context.is_ready:
        for entry in response.state.log:  # the viewer was admitted by rules that may be old
            entry.ClearField("key")
    await call.send(response)


@unary(_OBSERVER + "Cut", json="observer/cut", on_learner=True, before_ready=True)
async def cut(call: Call, request: pb.CutRequest) -> pb.CutResponse:
    """Cuts the links to the given members and restores all others. Needs --allow-partitions."""
    await call.require_root()
    call.service.cut(request.members)
    return pb.CutResponse()


@unary(_OBSERVER + "Sample", json="observer/sample", on_learner=True, is_long=True)
async def sample(call: Call, request: pb.SampleRequest) -> pb.SampleResponse:
    """Counts the member's requests for a while, by client and by prefix, and then its watches."""
    await call.require_root()
    if request.duration_ms > _MAX_SAMPLE_MS or request.depth > _MAX_DEPTH:
        text = f"duration_ms must be at most {_MAX_SAMPLE_MS}, and depth at most {_MAX_DEPTH}"
        raise EtcdError(Code.INVALID_ARGUMENT, text)
    service = call.service
    apis = call.context.all_apis
    tally = Tally(request.depth)
    response = pb.SampleResponse(cluster_id=service.member.cluster_id, member_id=service.member.member_id)
    if request.duration_ms:
        if len(call.context.tallies) >= MAX_SAMPLES:
            raise _TooManySamples
        began_ms = service.host.now_ms()
        for api in apis:
            api.count_in((*api.tallies, tally))
        try:
            await service.host.sleep(request.duration_ms)
        finally:
            for api in apis:
                api.count_in(other for other in api.tallies if other is not tally)
        response.duration_ms = service.host.now_ms() - began_ms
        await service.in_turns(
            tally.add_watches([pair for api in apis for pair in api.watch_streams.items()])
        )
        await call.require_root()  # authentication may have been enabled, or the role revoked
        tally.report(response)
    for known in service.member.cluster.members():
        response.members.add(id=known.id, name=known.name, client_urls=known.client_urls)
    return response
