"""The peer API is standard gRPC: grpcio can act as a member by following peer.proto."""

import asyncio
import hashlib

import grpc
import pytest

from miniraft.pb import peer_pb2
from miniraft.raft.message import Heartbeat, HeartbeatReply
from miniraft.server.peers.codec import decode_batch
from miniraft.server.peers.handshake import PROTOCOL
from tests.support.peer_ends import CLUSTER_ID, End, connected, member
from tests.support.waiting import eventually

pytestmark = pytest.mark.real_time


PEER = "/miniraft.peer.Peer/"
KEY = b"an arbitrary key for this call"


class GrpcioMember(grpc.GenericRpcHandler):
    """The server side of member 2."""

    def __init__(self):
        self.batches = []

    def service(self, details):
        if details.method == f"{PEER}Confirm":
            return grpc.unary_unary_rpc_method_handler(
                self.confirm,
                peer_pb2.ConfirmRequest.FromString,
                peer_pb2.ConfirmReply.SerializeToString,
            )
        return grpc.stream_stream_rpc_method_handler(
            self.receive_messages,
            None,
            peer_pb2.MessageStreamReply.SerializeToString,
        )

    async def confirm(self, request, _call):
        return peer_pb2.ConfirmReply(is_own=request.call_key == KEY)

    async def receive_messages(self, batches, call):
        async for batch in batches:
            if not self.batches:
                assert peer_pb2.Batch.FromString(batch).hello.receiver_id == 2
                await call.write(peer_pb2.MessageStreamReply(hello=hello()))
            self.batches.append(batch)


def hello():
    return peer_pb2.Hello(cluster_id=CLUSTER_ID, member_id=2, receiver_id=1, call_key=KEY, protocol=PROTOCOL)


def test_grpcio_as_a_member(tmp_path):
    async def scenario():
        server, grpcio_member = grpc.aio.server(), GrpcioMember()
        server.add_generic_rpc_handlers((grpcio_member,))
        url = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        await server.start()
        async with (
            End(tmp_path / "1", 1) as one,
            grpc.aio.insecure_channel(one.url.removeprefix("http://")) as channel,
        ):
            one.transport.set_members([member(2, url)])
            await eventually(lambda: one.transport.connected_since_ms(2) is not None)
            heartbeat = Heartbeat(1, 2, 3, 0)
            one.transport.send([heartbeat])
            await eventually(
                lambda: [heartbeat] in [decode_batch(batch, 1, 2)[0] for batch in grpcio_member.batches[1:]]
            )

            stream = channel.stream_stream(
                f"{PEER}Raft",
                None,
                peer_pb2.MessageStreamReply.FromString,
            )()
            await stream.write(peer_pb2.Batch(hello=hello()).SerializeToString())
            assert (await stream.read()).hello.member_id == 1
            answer = HeartbeatReply(2, 1, 3)
            batch = peer_pb2.Batch(messages=[{"heartbeat_reply": {"term": 3}}], sent_at_ns=77)
            await stream.write(batch.SerializeToString())
            assert (await stream.read()).echo_sent_at_ns == 77
            assert one.messages == [answer]

            assert await channel.unary_unary(f"{PEER}HashKeyspace")(b"question") == b"noitseuq"

            await install_snapshot(channel, b"data" * 1000)
            ((message, path),) = one.snapshots
            assert message.snapshot.index == 100
            assert path.read_bytes() == b"data" * 1000
        await server.stop(None)

    asyncio.run(scenario())


async def install_snapshot(channel, data):
    call = channel.stream_stream(
        f"{PEER}InstallSnapshot",
        peer_pb2.SnapshotChunk.SerializeToString,
        peer_pb2.InstallSnapshotReply.FromString,
    )()
    snapshot = peer_pb2.SnapshotMetadata(index=100, term=3)
    first = peer_pb2.SnapshotChunk(hello=hello(), term=3, snapshot=snapshot, total_bytes=len(data))
    await call.write(first)
    await call.read()
    await call.write(peer_pb2.SnapshotChunk(data=data))
    await call.write(peer_pb2.SnapshotChunk(sha256=hashlib.sha256(data).digest()))
    await call.done_writing()
    assert (await call.read()).is_durable


def test_a_non_member_may_only_call_describe(tmp_path):
    async def scenario():
        async with End(tmp_path / "1", 1) as one, End(tmp_path / "2", 2) as two:
            address = one.url.removeprefix("http://")
            async with grpc.aio.insecure_channel(address) as channel:
                for method, code in (("HashKeyspace", "FAILED_PRECONDITION"), ("Nothing", "UNIMPLEMENTED")):
                    with pytest.raises(grpc.aio.AioRpcError) as refused:
                        await channel.unary_unary(PEER + method)(b"")
                    assert refused.value.code().name == code
                described = await channel.unary_unary(f"{PEER}Describe")(b"")
                assert peer_pb2.DescribeReply.FromString(described).member_name == "m1"
            assert not connected(one, two)

    asyncio.run(scenario())
