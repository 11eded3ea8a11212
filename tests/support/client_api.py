"""The client API served by its real listener, in a thread with an event loop of its own."""

import asyncio
import contextlib
import functools
import socket
import threading

import grpc
import pytest
import uvloop

from miniraft.api.application import ClientApi
from miniraft.api.metrics.counters import Metrics
from miniraft.api.operations import OPERATIONS
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.rpc_pb2 import PutRequest, RangeRequest
from miniraft.server.network.listener import Listener, ListenerOptions
from tests.support import http_client
from tests.support.patience import PATIENCE_SECONDS


class LoopThread:
    """A running event loop; `run` runs a coroutine on it and returns its result."""

    def __init__(self):
        self.loop = uvloop.new_event_loop()
        self.problems = []
        self.loop.set_exception_handler(lambda loop, context: self.problems.append(context))
        self._thread = threading.Thread(target=self.loop.run_forever, daemon=True)

    def __enter__(self):
        self._thread.start()
        return self

    def run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result(PATIENCE_SECONDS)

    def call(self, function, *arguments):
        """Calls a plain function on the loop's thread."""

        async def call():
            return function(*arguments)

        return self.run(call())

    def __exit__(self, *_):
        self.run(self._cancel_rest())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(PATIENCE_SECONDS)
        self.loop.close()

    async def _cancel_rest(self):
        rest = asyncio.all_tasks() - {asyncio.current_task()}
        for task in rest:
            task.cancel()
        await asyncio.gather(*rest, return_exceptions=True)


class ServedApi:
    """A running API: methods to call it, and to inspect the member that serves it."""

    def __init__(self, thread, listener, application, service, metrics):
        self.thread = thread
        self.listener = listener
        self.application = application
        self.service = service
        self.metrics = metrics
        self.url = listener.urls[0]
        self.address = self.url.partition("://")[2]
        self._paths = {path.rpartition(".")[2]: path for path in application.context.endpoints}

    # Over gRPC; operations are named like `KV/Put`
    def channel(self, **options):
        """Returns a new channel, which may still share its connection with others."""
        return grpc.insecure_channel(self.address, options=list(options.items()))

    @functools.cached_property
    def own_channel(self):
        """The channel that `begin`, `call` and `responses` use."""
        return self.channel(**{"grpc.max_receive_message_length": -1})

    def begin(self, name, request, timeout=PATIENCE_SECONDS, metadata=()):
        """Starts a unary call; returns its future."""
        path = self._paths[name]
        response = self.application.context.endpoints[path].operation.response
        method = self.own_channel.unary_unary(path, type(request).SerializeToString, response.FromString)
        return method.future(request, timeout=timeout, metadata=metadata)

    def call(self, name, request, **options):
        """Returns the response to a unary call."""
        return self.begin(name, request, **options).result()

    def failure(self, name, request, **options):
        """Returns (code name, message) of a unary call that must fail."""
        return failure_of(self.begin(name, request, **options))

    def responses(self, name, *requests, timeout=PATIENCE_SECONDS):
        """Sends requests on a stream; returns the call, which yields the responses."""
        path = self._paths[name]
        response = self.application.context.endpoints[path].operation.response
        method = self.own_channel.stream_stream(path, response_deserializer=response.FromString)
        return method((request.SerializeToString() for request in requests), timeout=timeout)

    # Over HTTP/1.1
    def connect(self):
        """Returns a connected socket, for tests that act as a misbehaving client."""
        host, _, port = self.address.rpartition(":")
        return socket.create_connection((host.strip("[]"), int(port)), PATIENCE_SECONDS)

    def fetch(self, method, path, body=None, headers=None):
        """Returns the Answer to a request."""
        return http_client.fetch(self.address, method, path, body, headers)

    def get(self, path, **headers):
        """Returns the Answer to a GET."""
        return self.fetch("GET", path, headers=headers)

    def post(self, path, value=None, headers=None):
        """POSTs a JSON value, or raw bytes."""
        return http_client.post(self.address, path, value, headers)

    def enable_users(self, *names):
        """Enables authentication; returns tokens of root and of these users, who have no role."""
        for name in ("root", *names):
            self.post("/v3/auth/user/add", {"name": name, "password": "secret"})
        self.post("/v3/auth/role/add", {"name": "root"})
        self.post("/v3/auth/user/grant", {"user": "root", "role": "root"})
        assert self.post("/v3/auth/enable").status == 200
        logins = [{"name": name, "password": "secret"} for name in ("root", *names)]
        return [self.post("/v3/auth/authenticate", login).json["token"] for login in logins]

    # Direct access to the member
    def do(self, function, *arguments):
        """Calls a function on the API's thread, between two requests."""
        return self.thread.call(function, *arguments)

    def put(self, key, value=b"", count=1):
        """Writes a key `count` times, without a request."""
        keyspace = self.service.member.keyspace
        self.do(lambda: [keyspace.put(PutRequest(key=key, value=value)) for _ in range(count)])

    def keys(self):
        """Returns all keys."""
        every = RangeRequest(key=b"\0", range_end=b"\0")
        result = self.do(self.service.member.keyspace.range, every)
        return [KeyValue.FromString(pair).key for pair in result.kvs]

    def watches(self, attribute):
        """Returns a counter of the watch hub, such as `stream_count`."""
        return self.do(getattr, self.service.member.watches, attribute)

    def waiting_count(self):
        """Returns the number of calls that are currently waiting."""
        return self.do(lambda: len(self.application.context.waiting))

    def close(self):
        if "own_channel" in self.__dict__:
            self.own_channel.close()


def failure_of(future):
    """Returns (code name, message) of a call that must fail."""
    with pytest.raises(grpc.RpcError) as raised:
        future.result()
    return raised.value.code().name, raised.value.details()


@contextlib.contextmanager
def served(
    service,
    *,
    urls=("http://127.0.0.1:0",),
    tls=None,
    api=None,
    metrics=None,
    operations=OPERATIONS,
    **listener_options,
):
    """Serves `service`; yields a ServedApi. Stops the listener at the end.

    The test fails if there was an unhandled exception on the event loop.
    """
    metrics = metrics or Metrics()
    application = ClientApi(service, metrics, api, operations)
    with LoopThread() as thread:
        listener = thread.call(Listener, application, urls, tls, ListenerOptions(**listener_options))
        thread.run(listener.start())
        served_api = ServedApi(thread, listener, application, service, metrics)
        try:
            yield served_api
        finally:
            served_api.close()
            thread.run(listener.stop(grace_seconds=2.0))
        assert thread.problems == []
