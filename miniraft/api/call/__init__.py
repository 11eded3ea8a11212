"""One call of an operation, from request to response: the pipeline shared by gRPC and JSON.

    request --> admit --> operation.serve --+--> response
                                            |
                                            +--> wait for an event --> resume --> response

A call that does not have to wait is answered immediately, without a task, a future or a timer. One that
waits is ended early if its client disconnects, its deadline passes, or the server stops. In an overload, it
also waits for its turn to start and to resume: see `admission/`.
"""

from miniraft.api.call.base import Call, ClientGone, UnexpectedError, client_error
from miniraft.api.call.route import Route
from miniraft.api.call.stream import StreamCall
from miniraft.api.call.unary import UnaryCall

__all__ = ["Call", "ClientGone", "Route", "StreamCall", "UnaryCall", "UnexpectedError", "client_error"]
