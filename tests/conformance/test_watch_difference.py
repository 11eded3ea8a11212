"""The same watches on the same history give the same events and responses on etcd and miniraft.

Each example has four streams, gRPC and JSON on each server, and runs in phases. Within a phase a watch may
lag, and each server decides when it catches up. At the end of a phase all watches have caught up, and what
they received must be the same.
"""

import contextlib
import queue
import time
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from miniraft.pb import rpc_pb2 as rpc
from tests.conformance.examples import examples
from tests.conformance.requests import mixed
from tests.conformance.server import (
    GRPC,
    JSON,
    JSON_ALTERNATE,
    PROTOCOLS,
    anonymize,
    both_running,
    protocols,
    same,
)
from tests.storage.keyspace.helpers import delete_operation, put_operation
from tests.support.patience import PATIENCE_SECONDS

pytestmark = pytest.mark.programs

KEYS = [b"a", b"b", b"ba", b"c", b"d"]
RANGES = [
    *((key, b"") for key in KEYS),
    (b"a", b"c"),
    (b"b", b"bb"),
    (b"b", b"\0"),
    (b"\0", b"\0"),
    (b"", b""),
    (b"", b"\0"),
    (b"c", b"b"),
    (b"c", b"c"),
]
MARKER_KEY = b"own"  # every stream watches it: a stream without watches gets no progress response
_FLAGS = (
    *("--max-request-bytes", "65536"),  # responses may be half a megabyte larger, or come in fragments
    *("--experimental-watch-progress-notify-interval", "100ms"),
)


# Generated actions ----------------------------------------------------------------------------
class Create(NamedTuple):
    """A watch that starts at revision `start`, or at `offset` from the current revision."""

    options: dict
    start: int
    offset: int | None


class Phase(NamedTuple):
    compact_back: int | None  # how many revisions before the current one
    cancelled: list
    changes: list  # of (request, protocol) and Create


_filters = [rpc.WatchCreateRequest.NOPUT, rpc.WatchCreateRequest.NODELETE]
_options = st.builds(
    lambda keys, **options: dict(zip(("key", "range_end"), keys, strict=True), **options),
    st.sampled_from(RANGES),
    prev_kv=st.booleans(),
    fragment=st.booleans(),
    progress_notify=st.booleans(),
    watch_id=st.sampled_from([0, 0, 0, 1, 2, 7, -3]),
    filters=st.sampled_from([[], [], [], _filters[:1], _filters[1:], _filters]),
)
_creates = mixed(
    (3, st.builds(Create, _options, st.just(0), st.none())),
    (3, st.builds(Create, _options, st.just(0), st.integers(-40, 4))),
    (1, st.builds(Create, _options, st.sampled_from([1, -1, -9]), st.none())),
)
_values = st.binary(max_size=3)
_writes = mixed(
    (6, st.builds(rpc.PutRequest, key=st.sampled_from(KEYS), value=_values)),
    (
        3,
        st.builds(rpc.DeleteRangeRequest, key=st.sampled_from(KEYS), range_end=st.sampled_from([b"", b"c"])),
    ),
    (
        2,
        st.builds(
            lambda value: rpc.TxnRequest(
                success=[put_operation(b"a", value), delete_operation(b"b", b"c"), put_operation(b"d", value)]
            ),
            _values,
        ),
    ),
)
_phases = st.builds(
    Phase,
    compact_back=mixed((2, st.none()), (1, st.integers(-1, 20))),
    cancelled=st.lists(st.sampled_from([1, 2, 3, 4, 7, -3, 99]), max_size=2),
    changes=st.lists(mixed((1, _creates), (3, st.tuples(_writes, protocols))), min_size=5, max_size=30),
)


# Received responses ---------------------------------------------------------------------------
class Stream:
    """The responses of one stream, grouped by watch."""

    def __init__(self, client):
        self._client = client
        self.created = []
        self.ended = {}
        self.events = {}
        self._open = set()
        self._compacted = set()
        self._progress = 0
        self.create(key=MARKER_KEY)

    def create(self, **options):
        """Creates a watch and waits for the response."""
        count = len(self.created)
        self._client.ask(**options)
        while len(self.created) == count:
            self._record(self._client.next())

    def cancel(self, watch_id):
        """Cancels a watch and waits for the response, which comes only if the watch exists."""
        self._client.cancel(watch_id)
        while watch_id in self._open:
            self._record(self._client.next())

    def settle(self, revision):
        """Waits until all watches have caught up: only then is a progress request answered."""
        self._client.send(rpc.WatchRequest())  # an empty request gets no response
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self._progress < revision:
            assert time.monotonic() < deadline
            self._client.request_progress()
            with contextlib.suppress(queue.Empty):
                while self._progress < revision:
                    self._record(self._client.next(0.02))
        assert self._progress == revision

    def _record(self, response):
        anonymize(response)
        if response.created:
            self.created.append(response)
            if not response.canceled:
                self._open.add(response.watch_id)
                self._compacted.discard(response.watch_id)
        elif response.canceled:
            self._record_end(response)
        elif response.events:
            # How many revisions come in one response while catching up is the server's choice.
            assert response.header.revision >= response.events[-1].kv.mod_revision
            self.events.setdefault(response.watch_id, []).extend(response.events)
        elif response.watch_id == -1:
            self._progress = response.header.revision

    def _record_end(self, response):
        """etcd answers no progress request until the client cancels a compacted watch."""
        if response.compact_revision:
            self._client.cancel(response.watch_id)
            self._compacted.add(response.watch_id)
        elif response.watch_id in self._compacted:
            self._compacted.remove(response.watch_id)  # only etcd responds to that cancel
            return
        self._open.remove(response.watch_id)
        self.ended.setdefault(response.watch_id, []).append(response)


@contextlib.contextmanager
def streams(servers, protocol):
    """Opens a stream on each server."""
    with contextlib.ExitStack() as stack:
        yield [Stream(stack.enter_context(server.watch(protocol))) for server in servers]


class Example:
    """Both servers, which stay at the same revision, and their streams."""

    def __init__(self, servers, pairs):
        self._servers = servers
        self._pairs = pairs
        self._furthest_start = 0
        self._revision = self._write(rpc.PutRequest(key=MARKER_KEY))
        self._compacted_to = self._revision  # an upper bound: earlier examples may have compacted

    def run(self, phase):
        if phase.compact_back is not None:
            revision = max(1, self._revision - phase.compact_back)
            same(self._servers, rpc.CompactionRequest(revision=revision, physical=True))
            self._compacted_to = max(revision, self._compacted_to)
        for pair in self._pairs:
            for stream in pair:
                for watch_id in phase.cancelled:
                    stream.cancel(watch_id)
        for change in phase.changes:
            if isinstance(change, Create):
                self._create(change)
            else:
                self._revision = self._write(*change)
        self._settle()
        for real, ours in self._pairs:
            assert ours.created == real.created
            assert ours.ended == real.ended
            assert ours.events == real.events

    def _write(self, request, protocol=GRPC):
        return same(self._servers, request, protocol).header.revision

    def _create(self, creation):
        start = creation.start if creation.offset is None else max(1, self._revision + creation.offset)
        self._furthest_start = max(self._furthest_start, start)
        for pair in self._pairs:
            for stream in pair:
                stream.create(**creation.options, start_revision=start)
        if 0 < start <= self._compacted_to:
            self._settle()  # or its id would be free again on one server earlier than on the other

    def _settle(self):
        """Advances the revision past every watch's start, then waits for all streams to catch up."""
        self._revision = self._write(rpc.PutRequest(key=MARKER_KEY))
        while self._revision <= self._furthest_start:
            self._revision = self._write(rpc.PutRequest(key=MARKER_KEY))
        for pair in self._pairs:
            for stream in pair:
                stream.settle(self._revision)


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with both_running(tmp_path_factory.mktemp("watch"), *_FLAGS) as pair:
        yield pair


@pytest.fixture
def aligned(servers):
    return at_one_revision(servers)


def at_one_revision(servers):
    """Brings both to one revision, wherever a failed example has left them."""
    put = rpc.PutRequest(key=MARKER_KEY)
    revisions = [server.call(put).header.revision for server in servers]
    while revisions[0] != revisions[1]:
        behind = revisions.index(min(revisions))
        revisions[behind] = servers[behind].call(put).header.revision
    return servers


def test_the_same_events(servers):
    @examples(18)
    @given(st.lists(_phases, min_size=2, max_size=6), st.sampled_from([JSON, JSON_ALTERNATE]))
    def run(phases, json):
        at_one_revision(servers)
        with streams(servers, GRPC) as by_grpc, streams(servers, json) as by_json:
            example = Example(servers, [by_grpc, by_json])
            for phase in phases:
                example.run(phase)

    run()


# Responses one by one -------------------------------------------------------------------------
def test_live_responses_are_the_same_one_by_one(aligned):
    """A synced watch gets one response per revision, with the event's revision in the header."""

    @contextlib.contextmanager
    def watching(protocol):
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(server.watch(protocol)) for server in aligned]
            for client in clients:
                client.create(b"\0", b"\0", prev_kv=True)
                client.create(b"a", b"b", filters=[rpc.WatchCreateRequest.NODELETE])
            yield clients

    def until_marker(client):
        """Sorts the responses, because watches are notified of one revision in any order."""
        responses = []
        while not responses or responses[-1].events[-1].kv.key != MARKER_KEY:
            responses.append(anonymize(client.next()))
        return sorted(responses, key=lambda response: (response.header.revision, response.watch_id))

    @examples(100)
    @given(_writes, protocols)
    def run(write, protocol):
        same(aligned, write, protocol)
        same(aligned, rpc.PutRequest(key=MARKER_KEY))
        for real, ours in pairs:
            assert until_marker(ours) == until_marker(real)

    with watching(GRPC) as by_grpc, watching(JSON) as by_json:
        pairs = [by_grpc, by_json]
        run()


@pytest.mark.parametrize("protocol", PROTOCOLS[1:])
def test_a_stream_by_post(aligned, protocol):
    """All requests are sent in one body; each response is a line."""
    create = rpc.WatchCreateRequest(key=b"post", watch_id=5, prev_kv=True)
    requests = [
        rpc.WatchRequest(create_request=create),
        rpc.WatchRequest(create_request=create),
        rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"b", range_end=b"a")),
        rpc.WatchRequest(),
        rpc.WatchRequest(create_request=rpc.WatchCreateRequest(start_revision=-1)),
        rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"post", range_end=b"\0")),
        rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=99)),
        rpc.WatchRequest(cancel_request=rpc.WatchCancelRequest(watch_id=0)),
    ]
    with contextlib.ExitStack() as stack:
        streams = [
            stack.enter_context(contextlib.closing(server.responses(requests, protocol)))
            for server in aligned
        ]

        def next_of_both():
            real, ours = (anonymize(next(stream)) for stream in streams)
            assert ours == real
            return ours

        answers = [next_of_both() for _ in range(6)]
        assert [answer.watch_id for answer in answers] == [5, -1, -1, -1, 0, 0]
        for value in (b"old", b"new"):
            same(aligned, rpc.PutRequest(key=b"post", value=value), protocol)
            assert next_of_both().events[0].kv.value == value


@pytest.mark.parametrize("fragment", [True, False])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_responses_that_are_too_large(aligned, protocol, fragment):
    """Several revisions while catching up, or one: they come in fragments if the client allows it."""
    keys = [b"large%x" % number for number in range(12)]
    revisions = [same(aligned, rpc.PutRequest(key=key, value=b"x" * 60_000)).header.revision for key in keys]
    received = []
    for server in aligned:
        with server.watch(protocol) as client:
            large = {"key": b"large", "range_end": b"largf"}
            client.create(**large, start_revision=revisions[0], prev_kv=True, fragment=fragment)
            responses = [client.next() for _ in range(1 + fragment)]
            server.call(rpc.DeleteRangeRequest(**large))
            responses += [client.next() for _ in range(1 + fragment)]
            received.append(anonymize(responses))
    real, ours = received
    assert [response.fragment for response in ours] == 2 * ([True, False] if fragment else [False])
    assert sum(len(response.events) for response in ours) == 2 * len(keys)
    assert ours == real


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_requested_progress(aligned, protocol):
    """Progress is reported if the stream has watches and none of them waits for a future revision."""
    revision = same(aligned, rpc.PutRequest(key=MARKER_KEY)).header.revision
    received = []
    for server in aligned:
        with server.watch(protocol) as client:
            client.request_progress()
            responses = [client.create(b"quiet")]
            client.request_progress()
            responses.append(client.next())
            responses.append(client.create(b"quiet", start_revision=revision + 2))
            for _ in range(2):
                client.request_progress()
                responses.append(client.create(b"quiet"))
                server.call(rpc.PutRequest(key=MARKER_KEY))
            client.request_progress()
            responses.append(client.next())
            received.append(anonymize(responses))
    real, ours = received
    assert [response.watch_id for response in ours] == [0, -1, 1, 2, 3, -1]
    assert ours == real


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_progress_of_quiet_watches(aligned, protocol):
    """Watches with progress_notify get periodic notifications."""
    received = []
    for server in aligned:
        with server.watch(protocol) as client:
            client.create(b"quiet", progress_notify=True, watch_id=3)
            client.create(b"quiet")
            received.append([anonymize(client.next()) for _ in range(3)])
    real, ours = received
    assert [response.watch_id for response in ours] == [3, 3, 3]
    assert ours == real
