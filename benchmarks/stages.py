"""`python -m benchmarks.stages`: the CPU time of a request by stage, without sockets and disks.

Three complete members run in this process. The leader receives HTTP/2 input and produces responses, messages
between members are encoded and decoded as between servers, and log records are encoded but not written. Each
stage is timed separately. The result is the fastest of many short runs, because the slower ones are distorted
by other programs.
"""

from __future__ import annotations

import gc
import time
from collections import defaultdict
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from benchmarks import objects
from benchmarks.http2_client import framed, header_block
from miniraft.api.application import ClientApi
from miniraft.api.metrics.counters import Metrics
from miniraft.api.operations import COMMANDS
from miniraft.http.exchange import RemoteAddress
from miniraft.http.http2 import Http2Settings
from miniraft.http.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, frame_head
from miniraft.http.http2.server import Http2Server
from miniraft.member.config import MemberConfig
from miniraft.member.service import Service
from miniraft.member.start.bootstrap import new_cluster, seed_store
from miniraft.member.start.restore import restore_member
from miniraft.pb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest
from miniraft.raft.entry import encode_entries
from miniraft.raft.state import HardState, RaftConfig
from miniraft.server.peers.codec import MessageEncoder, decode_batch
from miniraft.storage.log.records import RecordKind, WalMetadata, encode_record
from miniraft.storage.log.recovery import RecoveredLog
from miniraft.storage.memory_store import MemoryStore

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from miniraft.member.effects import Effects

NAMES = ("n1", "n2", "n3")
KEY, VALUE, OBJECT = b"key", objects.value(0, 100), objects.value(0, 512)
RUNS = 40
WINDOW_UPDATE = 8
PLENTY = frame_head(4, WINDOW_UPDATE, 0, 0) + (2**30).to_bytes(4)


class Times:
    """The time of each stage, as the minimum of all runs."""

    def __init__(self) -> None:
        self.least: dict[str, float] = {}
        self._run: defaultdict[str, float] = defaultdict(float)
        self._since = 0.0

    def begin(self) -> None:
        """Starts a run."""
        self._run.clear()
        self._since = time.perf_counter()

    def end(self, part: str) -> None:
        """Adds the time since the last call to stage `part`."""
        now = time.perf_counter()
        self._run[part] += now - self._since
        self._since = time.perf_counter()

    def take(self, requests: int) -> None:
        """Ends a run of `requests` requests, and updates each stage's lowest time per request."""
        for part, seconds in self._run.items():
            self.least[part] = min(seconds / requests, self.least.get(part, float("inf")))


class Member:
    """One member with a minimal host."""

    def __init__(self, name: str, number: int) -> None:
        first = new_cluster({name: (f"http://{name}:2380",) for name in NAMES}, name, "stages")
        config = MemberConfig(
            first.cluster_id, RaftConfig(first.member_id), name, ("http://c",), commands=COMMANDS
        )
        store = MemoryStore()
        seed_store(store, first)
        metadata = WalMetadata(first.cluster_id, first.member_id)
        log = RecoveredLog(metadata, HardState(1, 0, 1), first.snapshot, [])
        self.random = Random(number)
        self.due: list[Callable[[], None]] = []
        self.member = restore_member(config, log, store, self.random, number << 48, 0)
        self.api = ClientApi(Service(self.member, self), Metrics())  # type: ignore[arg-type]  # partial
        self.encoder = MessageEncoder()

    def now_ms(self) -> int:
        """See Host."""
        return 0

    def wake(self) -> None:
        """See Host. Does nothing, because Trio drains all members."""

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        """See Host. The clock stands still, so only callbacks without a delay are called."""
        if not delay_ms:
            self.due.append(callback)


class Trio:
    """Three members; the first one is the leader, with a client connection."""

    def __init__(self) -> None:
        members = [Member(name, number) for number, name in enumerate(NAMES, 1)]
        self.members = {node.member.member_id: node for node in members}
        self.leader = members[0]
        self.times = Times()
        self.leader.member.raft.campaign()
        self._settle()
        for _ in range(3):
            for started in members:
                started.member.tick(0)
            self._settle()
        self._connect()

    def _connect(self) -> None:
        api, client = self.leader.api, RemoteAddress("127.0.0.1", 1, False)
        self._http = Http2Server(api.open_stream, lambda _: None, client, Http2Settings(), 1 << 21)
        self._http.receive(PREFACE + frame_head(6, SETTINGS, 0, 0) + b"\0\4" + (2**30).to_bytes(4) + PLENTY)
        self._http.take_output()
        self._stream_ids = iter(range(1, 2**31, 2))

    def call(self, path: str, requests: list[bytes]) -> None:
        """Sends all requests together, and waits for the responses."""
        block = header_block(1, path)
        pieces: list[bytes] = []
        for request in requests:
            stream_id, message = next(self._stream_ids), framed(request)
            pieces += (frame_head(len(block), HEADERS, END_HEADERS, stream_id), block)
            pieces += (frame_head(len(message), DATA, END_STREAM, stream_id), message)
        data = b"".join(pieces)
        self.times.begin()
        self._http.receive(data)
        self.times.end("leader: HTTP, validation, proposal or read")
        self._settle()
        answers = self._http.take_output()
        self.times.end("leader: responses")
        self.times.take(len(requests))
        if answers.count(b"grpc-status") != len(requests):
            raise RuntimeError(f"not all of {len(requests)} calls of {path} succeeded: {answers[:300]!r}")

    def _settle(self) -> None:
        """Drains all members until none has anything left to do."""
        is_busy = True
        while is_busy:
            is_busy = False
            for node in self.members.values():
                is_busy |= self._drain(node)

    def _drain(self, node: Member) -> bool:
        who = "leader" if node is self.leader else "follower"
        end = self.times.end
        due, node.due = node.due, []
        for callback in due:
            callback()
        effects = node.member.drain()
        end(f"{who}: Raft and the state machine")
        for reply in effects.replies:
            reply.deliver()
        if effects.replies:
            end("leader: responses")
        if effects.persist is not None:
            if effects.persist.entries:
                encode_record(RecordKind.ENTRIES, encode_entries(effects.persist.entries), 0, 0, 0)
            end(f"{who}: log record")
            effects.messages += node.member.persisted(effects.persist.sequence)
        self._send(node, effects, who)
        return bool(effects.persist or effects.messages or effects.replies or node.due)

    def _send(self, sender: Member, effects: Effects, who: str) -> None:
        pieces: dict[int, list[bytes]] = {}
        for message in effects.messages:
            pieces.setdefault(message.receiver, []).append(sender.encoder.encode(message))
        batches = {receiver: b"".join(batch) for receiver, batch in pieces.items()}
        self.times.end(f"{who}: messages out")
        for receiver, batch in batches.items():
            other = self.members[receiver]
            other.member.receive(decode_batch(batch, sender.member.member_id, receiver)[0])
            who = "leader" if other is self.leader else "follower"
            self.times.end(f"{who}: messages in")


def _requests(trio: Trio) -> Iterator[tuple[str, str, Callable[[], bytes]]]:
    """Yields the name, the path and a factory for each kind of request."""
    put = PutRequest(key=KEY, value=VALUE).SerializeToString()
    yield "put", "/etcdserverpb.KV/Put", lambda: put
    node = b"/registry/leases/node-1"
    update = RequestOp(request_put=PutRequest(key=node, value=OBJECT))
    get = RequestOp(request_range=RangeRequest(key=node))
    seen = Compare(target=Compare.CREATE, result=Compare.GREATER, key=node, create_revision=-1)
    txn = TxnRequest(compare=[seen], success=[update], failure=[get]).SerializeToString()
    yield "transaction", "/etcdserverpb.KV/Txn", lambda: txn
    for name, is_serializable in (("linearizable range", False), ("serializable range", True)):
        request = RangeRequest(key=KEY, serializable=is_serializable).SerializeToString()
        yield name, "/etcdserverpb.KV/Range", partial(bytes, request)
    del trio


def measure(path: str, request: Callable[[], bytes], trio: Trio, at_once: int) -> dict[str, float]:
    """Returns the microseconds of each stage per request, with `at_once` concurrent requests."""
    trio.times.least.clear()
    for _ in range(RUNS * max(1, 50 // at_once)):
        trio.call(path, [request() for _ in range(at_once)])
    return {part: seconds * 1e6 for part, seconds in trio.times.least.items()}


def main() -> None:
    """Prints a table for each kind of request."""
    gc.disable()
    trio = Trio()
    for name, path, request in _requests(trio):
        alone, many = (measure(path, request, trio, at_once) for at_once in (1, 100))
        print(f"\n{name:44} {'single':>7} {'of 100':>7}   µs per request")
        for part in many:
            print(f"  {part:42} {alone.get(part, 0):7.1f} {many[part]:7.1f}")
        print(f"  {'':42} {sum(alone.values()):7.1f} {sum(many.values()):7.1f}")


if __name__ == "__main__":
    main()
