"""One call of an operation, from request to response: the pipeline shared by gRPC and JSON.

    request --> admit --> operation.serve --+--> response
                                            |
                                            +--> wait for an event --> resume --> response

A call that does not have to wait is answered immediately, without a task, a future or a timer. One that
waits is ended early if its client disconnects, its deadline passes, or the server stops. In an overload, it
also waits for its turn to start and to resume: see `admission/`.

A call is a single object, which saves allocations for each request. Its class combines a transport with a
shape. This is a unary gRPC call; each class inherits from those above it:

    Http2Stream       frames and flow control      Holder       the memory of its response
    (http/http2/stream.py)                         (api/responses/memory.py)
        |                                            |
    GrpcStream        gRPC's messages              Call         what an operation may ask for: `propose`,
        |                                          (base.py)    permissions, headers; the deadline
    GrpcServerCall    status and trailers            |
    (http/grpc.py)                                   +-------+
        |                                            |       |
    _GrpcCall ---------------------------------------+     UnaryCall    `begin`: admit, serve, answer
    (api/grpc.py)     joins the two sides                  (unary.py)
        |                                                    |
    GrpcUnaryCall -------------------------------------------+
    (api/grpc.py)     assembles the request, and sends the response

The other combinations are built in the same way. An operation sees only `Call` or `StreamCall`.

    transport                       with UnaryCall     with StreamCall
    gRPC (api/grpc.py)              GrpcUnaryCall      GrpcStreamCall
    JSON (api/web/gateway.py)       JsonUnaryCall      JsonStreamCall
    in process (api/direct.py)      DirectUnaryCall    DirectStreamCall
"""

from miniraft.api.call.base import Call, ClientGone, UnexpectedError, client_error
from miniraft.api.call.route import Route
from miniraft.api.call.stream import StreamCall
from miniraft.api.call.unary import UnaryCall

__all__ = ["Call", "ClientGone", "Route", "StreamCall", "UnaryCall", "UnexpectedError", "client_error"]
