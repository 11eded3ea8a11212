"""A Raft follower made of only grpcio and the stubs that protoc generates from proto/.

    grpcio_peer.py OWN_ADDRESS MEMBER_ADDRESS CA_FILE CERT_FILE KEY_FILE

It is the second voter of a cluster of two, stores nothing, and prints what it does.
"""

import queue
import secrets
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from miniraft.pb import peer_pb2, peer_pb2_grpc, raft_pb2

DIRECTORY_ID = 1 << 63 | 7
PROTOCOL = 1  # of `handshake.py`, which this peer cannot import


class Follower(peer_pb2_grpc.PeerServicer):
    def __init__(self):
        self.call_key = secrets.token_bytes(16)
        self.hellos = queue.Queue()
        self.replies = queue.Queue()
        self.term = 0

    def Describe(self, _request, _context):
        return peer_pb2.DescribeReply(bootstrapped=False)

    def Confirm(self, request, _context):
        return peer_pb2.ConfirmReply(is_own=request.call_key == self.call_key)

    def Raft(self, batches, _context):
        caller = next(batches).hello
        ids = {"cluster_id": caller.cluster_id, "member_id": caller.receiver_id}
        introduction = peer_pb2.Introduction(**ids, directory_id=DIRECTORY_ID)
        hello = peer_pb2.Hello(
            **ids, receiver_id=caller.member_id, introduction=introduction, protocol=PROTOCOL
        )
        yield peer_pb2.MessageStreamReply(hello=hello)
        self.hellos.put(hello)
        for batch in batches:
            for message in batch.messages:
                kind = message.WhichOneof("kind")
                if handle := getattr(self, kind, None):
                    self.replies.put(handle(getattr(message, kind)))

    def request_vote(self, request):
        if not request.pre_vote:
            self.term = request.term
            print("voted in term", self.term, flush=True)
        reply = raft_pb2.RequestVoteReply(
            term=self.term,
            vote_granted=True,
            campaign_term=request.term,
            pre_vote=request.pre_vote,
            start_id=request.start_id,
        )
        return raft_pb2.Message(request_vote_reply=reply)

    def heartbeat(self, request):
        reply = raft_pb2.HeartbeatReply(term=self.term, read_round=request.read_round)
        return raft_pb2.Message(heartbeat_reply=reply)

    def append_entries(self, request):
        index = request.prev_log_index
        for entries in request.entries:
            for data in entries.data:
                index += 1
                print("entry", index, "of term", entries.term, data.hex(), flush=True)
        reply = raft_pb2.AppendEntriesReply(term=self.term, match_index=index)
        return raft_pb2.Message(append_entries_reply=reply)

    def batches(self, hello):
        hello.call_key = self.call_key
        yield peer_pb2.Batch(hello=hello)
        while True:
            yield peer_pb2.Batch(messages=[self.replies.get()])


def main(own_address, member_address, *files):
    assert Path(peer_pb2.__file__).is_relative_to(Path.cwd()), "these are not the generated modules"
    ca, certificate, key = (Path(file).read_bytes() for file in files)
    follower, server = Follower(), grpc.server(ThreadPoolExecutor(8))
    peer_pb2_grpc.add_PeerServicer_to_server(follower, server)
    server.add_secure_port(
        own_address, grpc.ssl_server_credentials([(key, certificate)], ca, require_client_auth=True)
    )
    server.start()
    hello = follower.hellos.get(timeout=120)
    credentials = grpc.ssl_channel_credentials(ca, key, certificate)
    with grpc.secure_channel(member_address, credentials, [("grpc.enable_http_proxy", 0)]) as channel:
        stub = peer_pb2_grpc.PeerStub(channel)
        print("joins", stub.Describe(peer_pb2.DescribeRequest(), timeout=120).member_name, flush=True)
        for _ in stub.Raft(follower.batches(hello), timeout=300):
            pass


if __name__ == "__main__":
    main(*sys.argv[1:])
