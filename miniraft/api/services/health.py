"""The standard gRPC health service. Only the overall server status is registered, under the empty name."""

from __future__ import annotations

from typing import TYPE_CHECKING

from miniraft.api.operation import stream, unary
from miniraft.errors import Code, EtcdError
from miniraft.pb.health_pb2 import (
    HealthCheckRequest,
    HealthCheckResponse,
    HealthListRequest,
    HealthListResponse,
)

if TYPE_CHECKING:
    from miniraft.api.call import Call, StreamCall

_HEALTH = "/grpc.health.v1.Health/"
# The status is constant: while a member accepts client connections, it is serving.
_SERVING = HealthCheckResponse(status=HealthCheckResponse.SERVING)
_SERVICE_UNKNOWN = HealthCheckResponse(status=HealthCheckResponse.SERVICE_UNKNOWN)


@unary(_HEALTH + "Check")
async def check(_call: Call, request: HealthCheckRequest) -> HealthCheckResponse:
    """Returns SERVING for the empty name. Raises NOT_FOUND for any other."""
    if request.service:
        raise EtcdError(Code.NOT_FOUND, "unknown service")
    return _SERVING


@unary(_HEALTH + "List")
async def list_(_call: Call, _request: HealthListRequest) -> HealthListResponse:
    """Returns the status of all registered services."""
    return HealthListResponse(statuses={"": _SERVING})


@stream(_HEALTH + "Watch")
async def watch(call: StreamCall) -> None:
    """Sends the current status, then waits: the status never changes while the member is serving."""
    request = await call.receive(HealthCheckRequest) or HealthCheckRequest()
    await call.send(_SERVICE_UNKNOWN if request.service else _SERVING)
    await call.wait_until_disconnected()
