"""A client that calls a member's API without a connection."""

from miniraft.api.context import Context
from miniraft.api.direct import DirectStreamCall, DirectUnaryCall
from miniraft.api.operations import OPERATIONS
from miniraft.pb.rpc_pb2 import (
    PutRequest,
    PutResponse,
    WatchRequest,
    WatchResponse,
)
from tests.support.memory_service import MemoryService, VirtualHost

PUT, RANGE, LOCK = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/v3lockpb.Lock/Lock"
WATCH, OBSERVE = "/etcdserverpb.Watch/Watch", "/v3electionpb.Election/Observe"
BY_NAME = {operation.path.rpartition(".")[2]: operation for operation in OPERATIONS}


class Client:
    """Calls the API and records responses and errors."""

    def __init__(self):
        self.host = VirtualHost()
        self.service = MemoryService(host=self.host)
        self.context = Context(self.service, OPERATIONS, progress_interval_ms=600_000)
        self.errors = []

    def call(self, path, request, **options):
        """Returns the call and the list that its response goes to."""
        responses = []

        def answered(response, error):
            if error is None:
                responses.append(response)
            else:
                self.errors.append(error)

        return DirectUnaryCall(
            self.context, path, request.SerializeToString(), answered, **options
        ), responses

    def watch(self, key):
        """Returns a stream and the list of its responses."""
        return self.stream(WATCH, WatchRequest(create_request={"key": key}), WatchResponse)

    def stream(self, path, request, response_class, **options):
        """Returns a stream and the list of its responses."""
        responses = []
        stream = DirectStreamCall(
            self.context,
            path,
            lambda response: responses.append(response_class.FromString(response)),
            self.errors.append,
            **options,
        )
        stream.add_request(request.SerializeToString())
        return stream, responses

    def put(self, key, value=b""):
        _, (response,) = self.call(PUT, PutRequest(key=key, value=value))
        return PutResponse.FromString(response).header.revision
