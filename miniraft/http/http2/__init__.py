"""HTTP/2 (RFC 9113) without I/O, optimised for many small requests.

    connection.py   received frames                server.py, client.py   headers, and the roles
    sending.py      flow control and scheduling    stream.py              one request and its response
    receiving.py    flow control of the other end  requests.py            parsing and caching headers
    frames.py, field_blocks.py, huffman.py         encodings

`http/grpc.py` implements gRPC on these streams.

The maintained libraries, `h2` and `hpack`, take many times as long (docs/reference/measurements.md). Here a
repeated field block is recognised by its bytes, and maps to the same `RequestHead`, on which the application
caches the route. A unary response is its message between two constants.

Data that cannot be sent yet stays queued in its stream without being copied: ten thousand watchers share one
copy of an event. Streams take turns, one frame each. Long-running streams leave the last part of the
connection's window to unary responses, so a stream that its client does not read cannot stall other calls.
The limits apply to the work that a client can cause, not to the number of calls it cancels.
"""

from miniraft.http.http2.connection import Http2Connection, Http2Settings
from miniraft.http.http2.stream import Http2Exchange, Http2Stream

__all__ = ["Http2Connection", "Http2Exchange", "Http2Settings", "Http2Stream"]
