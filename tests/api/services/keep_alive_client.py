"""A client that renews leases through a stream."""

from miniraft.api.direct import DirectStreamCall
from miniraft.pb.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse


class Client:
    """A keep-alive stream and its responses."""

    def __init__(self, context, *lease_ids, max_unread=16, metadata=None):
        self.ttls = []  # (lease, its TTL)
        self.ends = []
        self.call = DirectStreamCall(
            context,
            "/etcdserverpb.Lease/LeaseKeepAlive",
            self._responded,
            self.ends.append,
            metadata or {},
            max_unread=max_unread,
        )
        self.send(*lease_ids)

    def _responded(self, response):
        answer = LeaseKeepAliveResponse.FromString(response)
        self.ttls.append((answer.ID, answer.TTL))

    def send(self, *lease_ids):
        for lease_id in lease_ids:
            self.call.add_request(LeaseKeepAliveRequest(ID=lease_id).SerializeToString())
