"""A piece of a log without a backup: `history` shows what it knows, and `revert` brings that back."""

import grpc
import pytest

from miniraft.member.commands import RequestKind
from miniraft.member.proposals import encode_proposal
from miniraft.pb import etcd_files_pb2 as etcd
from miniraft.pb import rpc_pb2 as pb
from miniraft.pb.kv_pb2 import KeyValue
from miniraft.pb.log_pb2 import ProposalHeader
from miniraft.storage.keyspace.encoding import is_tombstone, main_of
from miniraft.storage.memory_store import MemoryStore
from miniraft.storage.store import Bucket
from miniraft.tools.open.partial import PartialHistory
from tests.support.etcdctl import run_ours
from tests.support.member_processes import Processes, initial_cluster
from tests.tools.migrate.in_place.etcd_wal import Wal
from tests.tools.migrate.in_place.etcds import Session, start_miniraft
from tests.tools.open.opened import Opened, save_snapshot


def put(key, value, **fields):
    return pb.PutRequest(key=key, value=value, **fields)


def update(then, otherwise=()):
    return pb.TxnRequest(
        compare=[{"key": then.key, "target": "MOD", "mod_revision": 7}],
        success=[{"request_put": then}],
        failure=[{"request_put": put} for put in otherwise],
    )


def test_each_kind_of_write_and_whether_it_is_sure():
    store = MemoryStore()
    history = PartialHistory(store)
    for kind, request in [
        (RequestKind.PUT, put(b"a", b"1")),
        (RequestKind.TXN, update(put(b"b", b"then"), [put(b"b", b"else")])),
        (RequestKind.PUT, put(b"a", b"", ignore_value=True, lease=5)),
        (RequestKind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=5)),
        (RequestKind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"a", range_end=b"\0")),
    ]:
        history.add(encode_proposal(1, kind, request.SerializeToString()), is_committed=True)
    history.add(
        encode_proposal(1, RequestKind.PUT, put(b"c", b"last").SerializeToString()), is_committed=False
    )
    history.add(
        encode_proposal(1, RequestKind.PUT, put(b"d", b"1", lease=6).SerializeToString()), is_committed=True
    )
    revocation, user = pb.LeaseRevokeRequest(ID=6), ProposalHeader(username="may be denied")
    data = encode_proposal(
        1, RequestKind.LEASE_REVOKE, revocation.SerializeToString(), user.SerializeToString()
    )
    history.add(data, is_committed=True)
    changes = [
        (
            pair.key
            + (b" deleted" if is_tombstone(place) else b"=" + pair.value)
            + b"?" * (main_of(place) % 2)
        ).decode()
        for place, pair in ((place, KeyValue.FromString(stored)) for place, stored in store.scan(Bucket.KEY))
    ]
    assert changes[:-2] == ["a=1", "b=else?", "b=then?", "a=1?", "a deleted", "b deleted", "c=last?"]
    assert changes[-2:] == ["d=1?", "d deleted?"]


@pytest.mark.real_time
def test_a_deleted_value_comes_back_from_a_purged_log(tmp_path):
    deletion = pb.DeleteRangeRequest(key=b"/app/", range_end=b"/app0")
    requests = [
        {"put": put(b"/app/a", b"sure")},
        {"txn": update(put(b"/app/b", b"likely"))},
        {"delete_range": deletion},
    ]
    wal = Wal().cut()
    for index, request in enumerate(requests, 900):
        fields = {name: message.SerializeToString() for name, message in request.items()}
        wal.entries(2, index, index, etcd.Request(**fields).SerializeToString())
    (tmp_path / "wal").mkdir()
    (tmp_path / "wal" / f"{1:016x}-{900:016x}.wal").write_bytes(wal.state(2, 902).segments[1])
    with Processes(tmp_path) as processes:
        member = processes.new("n1")
        start_miniraft(member, initial_cluster(member))
        with Opened("--log", tmp_path / "wal") as opened:
            Session(member).put(b"/app/older", b"unknown to the log")

            def ask(*words):
                return run_ours(
                    "--endpoints", member.client, *words, "/app/", "--prefix", "--from", opened.url
                )

            assert "only the writes that this log still has" in opened.said("PARTIAL")
            shown = ask("history")
            assert '/app/a  "sure"\n' in shown.out.decode()
            assert '/app/b  "likely"  (may have failed)\n' in shown.out.decode()
            assert "This history is partial" in shown.error_text
            assert "--to-rev 3 " in shown.error_text
            done = ask("revert", "--to-rev", "3", "--yes")
            assert '+ /app/b  "likely"  (this write may have failed)' in done.out.decode()
            assert member.keys() == {
                b"/app/a": b"sure",
                b"/app/b": b"likely",
                b"/app/older": b"unknown to the log",
            }
            with pytest.raises(grpc.RpcError, match="a partial history is no backup"):
                save_snapshot(opened.channel, tmp_path / "none.db")
