"""Network metrics: client calls over all listeners of a member, and the traffic with its peers.

Peers are labelled with their ids in hexadecimal.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from miniraft.api.metrics.families import counter, gauge, histogram
from miniraft.common.histogram import BatchedHistogram, Histogram
from miniraft.errors import Code

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from miniraft.api.admission.scheduler import Scheduler
    from miniraft.api.context import Context, Endpoint
    from miniraft.api.metrics.counters import PeerStatistics
    from miniraft.api.metrics.families import Labels, Metric
    from miniraft.api.responses.memory import ResponseMemory

_STREAMS = {"/etcdserverpb.Watch/Watch": "watch", "/etcdserverpb.Lease/LeaseKeepAlive": "lease-keepalive"}


# Clients --------------------------------------------------------------------------------------
def client_families(apis: Sequence[Context]) -> Iterable[Metric]:
    """Yields the metrics of the client APIs."""
    received, sent = sum(api.received_bytes for api in apis), sum(api.sent_bytes for api in apis)
    yield counter(
        "etcd_network_client_grpc_received_bytes_total", "Bytes received from gRPC clients.", received
    )
    yield counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients.", sent)
    yield counter(
        "etcd_server_client_requests_total", "Calls by the client's API version.", _client_requests(apis)
    )
    yield from _calls(_methods(apis))
    yield from _durations(apis)
    yield from _stream_failures(apis)
    if apis:
        yield from _response_memory(apis[0].memory)
        yield from _admission(apis[0].scheduler)


def _durations(apis: Sequence[Context]) -> Iterable[Metric]:
    requests = [
        ({"type": _request_type(endpoint, is_read=bool(is_read))}, pair)
        for api in apis
        for endpoint in api.endpoints.values()
        for is_read, pair in enumerate(endpoint.request_seconds)
    ]
    yield histogram(
        "etcd_server_request_duration_seconds", "Time to serve requests, by type.", _by_success(requests)
    )
    yield histogram(
        "etcd_server_range_duration_seconds",
        "Time to read a range, without the wait for the leader.",
        _by_success(({}, api.range_seconds) for api in apis),
    )


def _request_type(endpoint: Endpoint, *, is_read: bool) -> str:
    name: str = endpoint.operation.request.DESCRIPTOR.name.removesuffix("Request")
    return "ReadonlyTxn" if is_read and name == "Txn" else name


def _by_success(pairs: Iterable[tuple[Labels, Sequence[BatchedHistogram]]]) -> list[tuple[Labels, Histogram]]:
    """Adds up the histograms (failed, succeeded) that have the same labels; leaves out empty ones."""
    totals: dict[tuple[tuple[str, str], ...], Histogram] = {}
    for labels, pair in pairs:
        for success, seconds in zip(
            ("false", "true"), (statistics.settle() for statistics in pair), strict=True
        ):
            if seconds.count:
                totals.setdefault((*labels.items(), ("success", success)), Histogram(seconds.bounds)).add(
                    seconds
                )
    return [(dict(labels), seconds) for labels, seconds in totals.items()]


def _stream_failures(apis: Sequence[Context]) -> Iterable[Metric]:
    failures: Counter[tuple[str, str]] = Counter()
    for api in apis:
        for endpoint in api.endpoints.values():
            if name := _STREAMS.get(endpoint.operation.path):
                failures["receive", name] += endpoint.receive_failures
                failures["send", name] += endpoint.send_failures
    yield counter(
        "etcd_network_server_stream_failures_total",
        "Streams that ended because a request could not be read, or the client read no responses.",
        [({"Type": kind, "API": name}, count) for (kind, name), count in failures.items() if count],
    )


def _response_memory(memory: ResponseMemory) -> Iterable[Metric]:
    prefix = "miniraft_response_memory_"
    yield gauge(prefix + "bytes", "Memory of the responses being built or sent.", memory.used_bytes)
    yield gauge(prefix + "limit_bytes", "The value of --max-response-memory-bytes.", memory.limit_bytes)
    yield gauge(prefix + "waiting_calls", "Calls that wait for response memory.", memory.waiting_count)
    yield counter(
        prefix + "cut_off_total", "Responses ended because they were not read.", memory.cut_off_count
    )


def _admission(scheduler: Scheduler) -> Iterable[Metric]:
    prefix, monitor = "miniraft_admission_", scheduler.monitor
    yield gauge(prefix + "queued_requests", "Requests that wait for their turn.", scheduler.queued_count)
    yield histogram(
        prefix + "wait_seconds",
        "Waits of requests for their turn. A request that is served at once is not counted.",
        [({}, monitor.wait_seconds.settle())],
    )
    yield counter(prefix + "refused_total", "Requests refused because of overload.", monitor.refused_count)
    yield gauge(
        "miniraft_request_memory_bytes",
        "Memory of the requests being received or served.",
        scheduler.memory.used_bytes,
    )


def _calls(methods: Sequence[tuple[Labels, list[Endpoint]]]) -> Iterable[Metric]:
    def total(count: Callable[[Endpoint], int]) -> list[tuple[Labels, float]]:
        return [(labels, sum(map(count, same))) for labels, same in methods]

    yield counter("grpc_server_started_total", "Calls started.", total(lambda method: method.started))
    yield counter(
        "grpc_server_msg_received_total", "Messages received.", total(lambda method: method.messages_received)
    )
    yield counter("grpc_server_msg_sent_total", "Messages sent.", total(lambda method: method.messages_sent))
    handled = [
        ({**labels, "grpc_code": code.go_name}, sum(endpoint.handled[code] for endpoint in same))
        for labels, same in methods
        for code in Code
    ]
    yield counter("grpc_server_handled_total", "Calls completed.", handled)
    timed = [
        (labels, seconds)
        for labels, same in methods
        # At most one listener serves the RPC by gRPC; another one may serve it by JSON.
        if (seconds := same[0].handling_seconds) is not None
    ]
    if timed:
        yield histogram("grpc_server_handling_seconds", "Time from the start of a call to its end.", timed)


def _methods(apis: Sequence[Context]) -> list[tuple[Labels, list[Endpoint]]]:
    """Returns the labels of each RPC, and its endpoints in all client APIs of this member."""
    tables = [api.endpoints for api in apis]
    if not tables:
        return []
    return [
        (
            {
                "grpc_service": endpoint.operation.service,
                "grpc_method": endpoint.operation.method,
                "grpc_type": endpoint.grpc_type,
            },
            [table[path] for table in tables],
        )
        for path, endpoint in tables[0].items()
    ]


def _client_requests(apis: Sequence[Context]) -> list[tuple[Labels, float]]:
    totals: Counter[tuple[str, str]] = Counter()
    for api in apis:
        for version, (unary, stream) in api.calls_by_version().items():
            totals["unary", version] += unary
            totals["stream", version] += stream
    return [
        ({"type": kind, "client_api_version": version}, count)
        for (kind, version), count in totals.items()
        if count
    ]


# Members --------------------------------------------------------------------------------------
# Name, help, the peer's label, attribute of PeerStatistics
_COUNTERS = (
    ("etcd_network_peer_sent_bytes_total", "Bytes sent to peers.", "To", "sent_bytes"),
    ("etcd_network_peer_sent_failures_total", "Sends to peers that failed.", "To", "sent_failures"),
    ("etcd_network_peer_received_bytes_total", "Bytes received from peers.", "From", "received_bytes"),
    (
        "etcd_network_peer_received_failures_total",
        "Receives from peers that failed.",
        "From",
        "received_failures",
    ),
    ("etcd_network_snapshot_send_success", "Snapshots sent to peers.", "To", "snapshots_sent"),
    (
        "etcd_network_snapshot_send_failures",
        "Snapshots that could not be sent.",
        "To",
        "snapshots_send_failed",
    ),
    ("etcd_network_snapshot_receive_success", "Snapshots received.", "From", "snapshots_received"),
    (
        "etcd_network_snapshot_receive_failures",
        "Snapshots that could not be received.",
        "From",
        "snapshots_receive_failed",
    ),
)
_GAUGES = (
    ("etcd_network_snapshot_send_inflights_total", "Snapshots being sent.", "To", "snapshots_sending"),
    (
        "etcd_network_snapshot_receive_inflights_total",
        "Snapshots being received.",
        "From",
        "snapshots_receiving",
    ),
)
_TIMES = (
    ("etcd_network_peer_round_trip_time_seconds", "Round-trip time to peers.", "To", "round_trip_seconds"),
    (
        "etcd_network_snapshot_send_total_duration_seconds",
        "Time to send a snapshot.",
        "To",
        "snapshot_send_seconds",
    ),
    (
        "etcd_network_snapshot_receive_total_duration_seconds",
        "Time to receive a snapshot.",
        "From",
        "snapshot_receive_seconds",
    ),
)


def peer_families(own_id: str, peers: Mapping[int, PeerStatistics]) -> Iterable[Metric]:
    """Yields the metrics of all peers seen so far."""
    named = [(f"{member_id:x}", statistics) for member_id, statistics in peers.items()]
    for make, table in ((counter, _COUNTERS), (gauge, _GAUGES)):
        for name, help_text, label, attribute in table:
            values = [({label: peer}, getattr(statistics, attribute)) for peer, statistics in named]
            yield make(name, help_text, values)
    for name, help_text, label, attribute in _TIMES:
        times = [({label: peer}, getattr(statistics, attribute)) for peer, statistics in named]
        yield histogram(name, help_text, [labelled for labelled in times if labelled[1].count])
    pairs = [({"Local": own_id, "Remote": peer}, statistics) for peer, statistics in named]
    yield gauge(
        "etcd_network_active_peers",
        "Peers that this member is connected to.",
        [(labels, statistics.is_connected) for labels, statistics in pairs],
    )
    yield counter(
        "etcd_network_disconnected_peers_total",
        "Connections to peers that were lost.",
        [(labels, statistics.disconnections) for labels, statistics in pairs],
    )
