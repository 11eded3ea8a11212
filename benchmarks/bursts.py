"""A grpcio client with many watches of one prefix, to which it writes in bursts.

    python -m benchmarks.bursts PORT SECONDS

Prints what `generator.py` prints. It counts events; the latency is that of a whole burst.
"""

from __future__ import annotations

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import grpc

from benchmarks.loads import PUT, VALUE, Outcome, percentile
from miniraft.pb.rpc_pb2 import PutRequest, WatchRequest, WatchResponse

PUTS, WRITERS = 2000, 16
STREAMS, WATCHES_ON_EACH = 5, 100


def _watch(channel: grpc.Channel) -> Any:
    request = WatchRequest(create_request={"key": b"burst/", "range_end": b"burst0"}).SerializeToString()
    call: Any = channel.stream_stream("/etcdserverpb.Watch/Watch")
    responses = call(iter([request] * WATCHES_ON_EACH))
    for _ in range(WATCHES_ON_EACH):
        next(responses)
    return responses


def _receive(responses: Any) -> int:
    """Waits for the events of one burst; returns the number of messages."""
    events = messages = 0
    while events < PUTS * WATCHES_ON_EACH:
        response = WatchResponse.FromString(next(responses))
        if response.canceled:
            raise ConnectionError(f"the server cancelled a watch: {response.cancel_reason}")
        events, messages = events + len(response.events), messages + 1
    return messages


def main(port: str, seconds: str) -> None:
    """Runs bursts for at least `seconds`."""
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]
    puts = [PutRequest(key=b"burst/%04d" % n, value=VALUE).SerializeToString() for n in range(PUTS)]
    with ExitStack() as stack:
        readers, writers = (stack.enter_context(ThreadPoolExecutor(size)) for size in (STREAMS, WRITERS))
        writer, *watching = (
            stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{port}", options))
            for _ in range(1 + STREAMS)
        )
        put: Any = writer.unary_unary(PUT)
        streams = [_watch(channel) for channel in watching]
        print("begin", flush=True)
        times: list[float] = []
        while sum(times) < float(seconds):
            began = time.perf_counter()
            received = readers.map(_receive, streams)
            list(writers.map(put, puts))
            print(f"{sum(received)} messages")
            times.append(time.perf_counter() - began)
        print("end", flush=True)
    events = len(times) * PUTS * STREAMS * WATCHES_ON_EACH
    p50, p99 = (percentile(sorted(times), fraction) * 1000 for fraction in (0.5, 0.99))
    print(json.dumps(Outcome(events / sum(times), events, 0, p50, p99)._asdict()))


if __name__ == "__main__":
    main(*sys.argv[1:])
