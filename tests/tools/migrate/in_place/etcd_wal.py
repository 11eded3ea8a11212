"""A writer of etcd's write-ahead log."""

import json
import struct

from google_crc32c import extend

from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.pb import rpc_pb2 as pb

PUT = etcd.Request(put=pb.PutRequest(key=b"k", value=b"v" * 700).SerializeToString()).SerializeToString()


class Wal:
    """Writes segments as etcd does."""

    def __init__(self):
        self.segments, self._crc = [], 0
        self.cut().marker(0, 0)

    def cut(self, member_id=1):
        self.segments.append(b"")
        self._record(4, b"")
        return self._record(1, etcd.Owner(member_id=member_id, cluster_id=9).SerializeToString())

    def entries(self, term, first, last, data=PUT, kind=0):
        for index in range(first, last + 1):
            self._record(2, etcd.Entry(kind=kind, term=term, index=index, data=data).SerializeToString())
        return self

    def add(self, term, index, member_id, kind=etcd.Change.ADD_VOTER, **fields):
        member = json.dumps({"id": member_id, "peerURLs": [f"http://m{member_id}"], **fields}).encode()
        change = etcd.Change(kind=kind, member_id=member_id, member=member)
        return self.entries(term, index, index, change.SerializeToString(), kind=1)

    def state(self, term, commit, vote=0):
        return self._record(3, etcd.HardState(term=term, vote=vote, commit=commit).SerializeToString())

    def marker(self, index, term, **configuration):
        return self._record(
            5, etcd.Marker(index=index, term=term, configuration=configuration).SerializeToString()
        )

    def _record(self, kind, data):
        self._crc = extend(self._crc, data)
        record = etcd.Record(kind=kind, crc=self._crc, data=data).SerializeToString()
        padding = -len(record) % 8
        word = len(record) | ((0x80 + padding) << 56 if padding else 0)
        self.segments[-1] += struct.pack("<Q", word) + record + bytes(padding)
        return self
